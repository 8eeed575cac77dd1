//! Keeps a node in its cluster while it has an SQLite file that is needed. The next owner would create an empty file.
//!
//! The broker does not move such a file itself, because applications on the node's machine may have it open.

use posthouse_database::address::Address;
use posthouse_node::broker::Broker;
use posthouse_node::broker::databases::owner::is_file_on;
use posthouse_vhosts::database::{DEFAULT, Database};

/// A node cannot leave because of an SQLite file.
#[derive(Debug, thiserror::Error)]
#[error(
    "node {node} has the SQLite file of database '{database}', {reason}: stop the node, move the file with its -wal \
     file to another node, and restart all nodes with that node's name in database.{database}.node"
)]
pub(crate) struct FileStays {
    node: String,
    database: String,
    reason: Reason,
}

/// Why the file is needed.
#[derive(Debug, thiserror::Error)]
enum Reason {
    #[error("which the configuration places there")]
    Configured,
    #[error("which stores queue '{name}' in vhost '{vhost}'")]
    Queue { vhost: String, name: String },
    #[error("which has {0} rows in posthouse_messages, posthouse_outbox and posthouse_rejected")]
    Rows(u64),
    #[error("which is still open")]
    Open,
    #[error("which cannot be read ({0})")]
    Unreadable(posthouse_database::error::Error),
}

/// Checks that the cluster can do without the SQLite files of a node. Only that node also looks into its files.
pub(crate) fn check_files(broker: &Broker, node: &str) -> Result<(), FileStays> {
    for database in broker.services().databases().into_iter().flat_map(|databases| &databases.all) {
        let is_own = node == broker.settings().node_name;
        let reason = match is_own && broker.is_being_removed() {
            // The node gives the file up, so the messages of a queue that is declared now go to the next owner.
            true => (is_file_on(database, broker, node) && database.is_owned()).then_some(Reason::Open),
            false => use_on(database, broker, node),
        };
        if let Some(reason) = reason.or_else(|| is_own.then(|| contents(database))?) {
            return Err(FileStays { node: node.to_owned(), database: database.name.clone(), reason });
        }
    }
    Ok(())
}

/// Returns why the cluster relies on a file on this node, if it does.
fn use_on(database: &Database, broker: &Broker, node: &str) -> Option<Reason> {
    if !is_file_on(database, broker, node) {
        return None;
    }
    if database.name != DEFAULT || database.node.is_some() {
        return Some(Reason::Configured);
    }
    let queue = broker.queues_of(database.group.get()).next()?;
    Some(Reason::Queue { vhost: queue.definition.vhost.to_string(), name: queue.definition.name.to_string() })
}

/// Looks for messages in the file in the data directory, which a former owner may have been left with too.
fn contents(database: &Database) -> Option<Reason> {
    let Address::Sqlite(file) = &database.login.address else { return None };
    if database.name != DEFAULT || !file.exists() {
        return None;
    }
    match posthouse_database::count_kept_in_sqlite(file) {
        Ok(rows) => (rows > 0).then_some(Reason::Rows(rows)),
        Err(problem) => Some(Reason::Unreadable(problem)),
    }
}
