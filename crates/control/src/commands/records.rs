//! Reading and sending the records of a topic.

use std::sync::Arc;

use posthouse_admin::records::{self, NewRecord, Query};
use posthouse_node::broker::Broker;
use serde::Deserialize;
use serde_json::Value;

use super::{Failure, root, rows};
use crate::caller::Caller;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Command {
    BrowseTopic {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        #[serde(default)]
        query: Box<Query>,
    },
    SendRecord {
        #[serde(default = "root")]
        vhost: String,
        name: String,
        #[serde(default)]
        record: Box<NewRecord>,
    },
}

pub(super) fn run(broker: &Arc<Broker>, caller: &Caller, command: Command) -> Result<Value, Failure> {
    match command {
        Command::SendRecord { vhost, name, record } => {
            Ok(rows(records::send(&caller.client(broker, &vhost)?, &name, *record)?))
        }
        // A client that follows pauses by itself. Waiting here would occupy one of the HTTP API's few call slots.
        Command::BrowseTopic { vhost, name, query } => {
            Ok(rows(records::read(&caller.client(broker, &vhost)?, &name, &query)?))
        }
    }
}
