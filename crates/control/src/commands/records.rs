//! Reading and sending the records of a topic.

use std::sync::Arc;
use std::time::Instant;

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
    let began = Instant::now();
    match command {
        Command::SendRecord { vhost, name, record } => {
            Ok(rows(records::send(&caller.client(broker, &vhost)?, &name, *record)?))
        }
        Command::BrowseTopic { vhost, name, query } => loop {
            let step = records::read(&caller.client(broker, &vhost)?, &name, &query)?;
            let Some(pause) = query.pause_after(&step, began.elapsed()) else { return Ok(rows(step)) };
            std::thread::sleep(pause);
        },
    }
}
