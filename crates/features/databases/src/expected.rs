//! Remembers that an SQLite file has queues, so that an empty database does not silently take its place.
//!
//! The mark is a global parameter, which outlives the node with the file. The owner sets the mark after the file has
//! its first queue and before any message is confirmed, so a crash during the first use leaves nothing to wait for.

use posthouse_database::address::Address;
use posthouse_database::error::{Error, Result};
use posthouse_node::broker::Broker;
use posthouse_vhosts::database::{Database, group_of};

/// The name of the mark is this and the name of the database.
const PREFIX: &str = "expected_database.";

/// Returns the name of the database if a global parameter is such a mark.
pub fn expected_by(parameter: &str) -> Option<&str> {
    parameter.strip_prefix(PREFIX)
}

/// Stores or removes the mark of an SQLite file, unless the mark is right.
pub(super) fn expect_file(database: &Database, broker: &Broker, has_queues: bool) -> Result<()> {
    let Address::Sqlite(_) = database.login.address else { return Ok(()) };
    let (parameters, mark) = (broker.parameters(), format!("{PREFIX}{}", database.name));
    if !has_queues {
        parameters.remove(broker.store(), broker.events(), &mark);
    } else if parameters.look(&mark, |_| ()).is_none() {
        parameters.put(broker.store(), broker.events(), &mark, true.into());
        broker.store().meta().flush().map_err(Error::unavailable)?;
    }
    Ok(())
}

/// Returns why a database that no broker has used must be refused, if queues rely on an earlier file.
///
/// # Errors
/// Queues rely on a file, and there is none. A new file would be in the way of the one that an operator brings.
pub(super) fn check_expected_file(database: &Database, broker: &Broker) -> Result<Option<String>> {
    let Address::Sqlite(file) = &database.login.address else { return Ok(None) };
    let mark = format!("{PREFIX}{}", database.name);
    if !is_expected(broker, &database.name) {
        return Ok(None);
    }
    let refusal = format!(
        "the file with the messages of its queues is not at {} on node {}: stop the node and put the file there \
         with its -wal file, or give the messages up with posthouse ctl clear_global_parameter {mark}",
        file.display(),
        broker.settings().node_name
    );
    match file.try_exists() {
        Ok(false) => Err(Error::unavailable(refusal)),
        _ => Ok(Some(refusal)),
    }
}

/// Whether the named database must have an SQLite file, because that file has stored queues which still exist.
pub fn is_expected(broker: &Broker, database: &str) -> bool {
    broker.parameters().look(&format!("{PREFIX}{database}"), |_| ()).is_some()
        && broker.queues_of(group_of(database).get()).next().is_some()
}
