//! Counts what an operator's action would lose, for its dry run. Nothing here changes the broker.
//!
//! A function fails if the action would be refused for a missing object or an unmet condition. It blocks while it asks
//! other nodes, and reports what a silent node has as [uncounted](Loss::uncounted).

pub mod clients;
mod contents;
pub mod definitions;
mod leftovers;
pub mod lost_nodes;
pub mod policies;
pub mod queues;
pub mod restart;
pub mod routes;
pub mod scheduled;

use std::sync::Arc;

use posthouse_node::broker::Broker;
use serde::{Deserialize, Serialize};

/// Things of one kind that an action would lose.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Loss {
    /// Their number, or none if it cannot be known now.
    pub count: Option<u64>,
    /// Their kind, as a plural noun such as `ready messages`.
    pub what: String,
    /// What they belong to, such as `queue 'jobs' in vhost '/'`.
    pub of: String,
}

impl Loss {
    /// Describes a known number of things.
    pub fn new(count: u64, what: impl Into<String>, of: impl Into<String>) -> Self {
        Self { count: Some(count), what: what.into(), of: of.into() }
    }

    /// Describes things whose number is unknown, for example because their node is down.
    pub fn uncounted(what: impl Into<String>, of: impl Into<String>) -> Self {
        Self { count: None, what: what.into(), of: of.into() }
    }

    /// Returns whether the number is known to be zero.
    pub fn is_nothing(&self) -> bool {
        self.count == Some(0)
    }
}

/// Names an object of a virtual host, for [`Loss::of`].
pub fn named(kind: &str, name: &str, vhost: &str) -> String {
    format!("{kind} '{name}' in vhost '{vhost}'")
}

/// Registers the handlers of this module's commands.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    clients::serve_commands(broker);
    contents::serve_commands(broker);
    scheduled::serve_commands(broker);
}
