//! Lists databases, as their owners see them.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_model::args::database_of;
use posthouse_model::support::sort::ColdSort;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::requests::relay::Command;
use posthouse_vhosts::database::Database;
use posthouse_vhosts::replication::ids::GroupId;
use serde::{Deserialize, Serialize};

/// A database. Counts are since the start of its owner.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DatabaseRow {
    /// Its name in `x-database`.
    pub name: String,
    /// `postgres` or `sqlite`; empty without settings.
    pub r#type: String,
    /// Where it is, without a password.
    pub url: String,
    /// The virtual host of its outbox.
    pub vhost: String,
    /// `running`, `loading` while its queues are read, or `down`.
    pub state: String,
    /// The node that owns it, or tries to; empty if there is none.
    pub owner: String,
    /// Why it is down, or else why its outbox or some of its queues wait.
    pub problem: String,
    /// Since when it is down, in milliseconds since the Unix epoch.
    pub down_since: Option<u64>,
    /// Its queues.
    pub queues: u64,
    /// How long the present transaction has taken, in milliseconds.
    pub commit_lag_ms: Option<u64>,
    /// The age of the first row of the outbox in milliseconds, 0 if there is none; unknown unless it runs.
    pub outbox_lag_ms: Option<u64>,
    /// Exchanges and keys whose rows wait for a queue.
    pub outbox_held_keys: u64,
    /// Rows that were published.
    pub outbox_published: u64,
    /// Rows that were moved to `posthouse_rejected`.
    pub outbox_rejected: u64,
    /// When the last of these was, in milliseconds since the Unix epoch.
    pub rejected_at: Option<u64>,
    /// Transactions.
    pub commits: u64,
}

/// Lists the databases that a node owns or should own.
#[derive(Serialize, Deserialize)]
struct ListDatabases {}

impl Command for ListDatabases {
    const NAME: &str = "list_databases";
    const IS_BULKY: bool = false;
    type Output = Vec<DatabaseRow>;
}

/// Lists all databases by name. Blocks while other nodes are asked.
pub fn list(broker: &Broker) -> Vec<DatabaseRow> {
    let mut rows = known(broker);
    if rows.is_empty() {
        return rows;
    }
    for row in Inquiry::of_others(broker, &ListDatabases {}).rows() {
        // A former owner may not know of its successor yet.
        match rows.binary_search_by(|known| known.name.cmp(&row.name)) {
            Ok(at) if rows[at].state != "running" && !rows[at].r#type.is_empty() => rows[at] = row,
            _ => {}
        }
    }
    rows
}

/// The databases that this node owns or should own.
pub fn own(broker: &Broker) -> Vec<DatabaseRow> {
    known(broker).into_iter().filter(|row| !row.owner.is_empty()).collect()
}

/// All databases, as they are if no other node answers.
pub fn known(broker: &Broker) -> Vec<DatabaseRow> {
    let Some(databases) = broker.services().databases().filter(|_| broker.has_lanes()) else {
        return Vec::new();
    };
    let (mut counts, mut unknown) = (BTreeMap::<GroupId, u64>::new(), BTreeMap::<String, u64>::new());
    for queue in broker.vhosts().all_queues().filter(|queue| queue.definition.is_in_database()) {
        let name = || database_of(&queue.lock().setup.arguments).unwrap_or_default().to_owned();
        match broker.database_of(&queue) {
            Some(database) => *counts.entry(database.group).or_default() += 1,
            None => *unknown.entry(name()).or_default() += 1,
        }
    }
    let count = |database: &Database| counts.get(&database.group).copied().unwrap_or(0);
    let mut rows: Vec<_> = databases.used().map(|database| row(broker, database, count(database))).collect();
    rows.extend(unknown.into_iter().map(|(name, queues)| {
        let problem = format!("node {} has no settings [database.{name}]", broker.settings().node_name);
        DatabaseRow { name, queues, problem, state: "down".to_owned(), ..DatabaseRow::default() }
    }));
    rows.cold_sort_by(|one, other| one.name.cmp(&other.name));
    rows
}

fn row(broker: &Broker, database: &Database, queues: u64) -> DatabaseRow {
    let (is_owned, status) = (database.is_owned(), database.status.lock().clone());
    let (problem, down_since) = status.problem.unzip();
    let state = match (status.is_chosen, is_owned, &problem) {
        (_, true, None) => "running",
        (true, false, None) => "loading",
        _ => "down",
    };
    let age = |since: Option<std::time::Instant>| since.map_or(0, |since| since.elapsed().as_millis() as u64);
    DatabaseRow {
        name: database.name.clone(),
        r#type: database.login.address.dialect().name().to_owned(),
        url: database.login.address.to_string(),
        vhost: database.vhost.clone(),
        state: state.to_owned(),
        owner: if status.is_chosen { broker.settings().node_name.clone() } else { String::new() },
        problem: problem.or_else(|| status.warnings.into_iter().flatten().next()).unwrap_or_default(),
        down_since,
        queues,
        commit_lag_ms: is_owned.then(|| age(status.committing_since)),
        outbox_lag_ms: (state == "running").then(|| age(status.oldest_row_at)),
        outbox_held_keys: status.held_keys as u64,
        outbox_published: status.published,
        outbox_rejected: status.rejected,
        rejected_at: status.rejected_at,
        commits: status.commits,
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, ListDatabases {}| Ok(own(broker)));
}
