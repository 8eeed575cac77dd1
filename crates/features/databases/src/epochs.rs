//! Finds the latest epoch that the nodes have seen of a database. They ignore an owner that does not exceed it, and
//! neither a new SQLite file nor a node that has just started knows it.

use std::sync::Arc;
use std::time::Duration;

use posthouse_database::schema::Dialect;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::requests::relay::{BRIEF_TIME, Command};
use posthouse_vhosts::database::Database;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct LatestEpoch {
    group: u16,
}

impl Command for LatestEpoch {
    const NAME: &str = "latest_database_epoch";
    const PATIENCE: Duration = BRIEF_TIME;
    const IS_BULKY: bool = false;
    type Output = u32;
}

impl LatestEpoch {
    fn run(&self, broker: &Broker) -> u32 {
        broker.shards.get().and_then(|shards| shards.group(self.group)).map_or(0, |shard| shard.latest_term())
    }
}

/// Returns the latest epoch that this node has seen or, for an SQLite file, any node that answers.
pub(super) fn latest_epoch(database: &Database, broker: &Broker) -> u32 {
    let command = LatestEpoch { group: database.group.get() };
    let others = match database.login.address.dialect() {
        Dialect::Sqlite => Inquiry::of_others(broker, &command).answers(),
        // A failover must not wait for the node that has failed.
        Dialect::Postgres => Vec::new(),
    };
    others.into_iter().map(|(_, epoch)| epoch).fold(command.run(broker), u32::max)
}

/// Registers the handler of this module's command.
pub fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: LatestEpoch| Ok(command.run(broker)));
}
