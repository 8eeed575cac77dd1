//! Finds the reply queues of callers, which only their own nodes know.

use std::sync::Arc;

use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::replies::node_of;
use serde::{Deserialize, Serialize};

use crate::broker::Broker;
use crate::cluster::requests::relay::{BRIEF_TIME, CallError, Command, Reply};

/// Returns whether a node has the queue of a caller, or another one that only it would know.
#[derive(Serialize, Deserialize)]
pub(crate) struct HasCaller {
    pub(super) vhost: String,
    pub(super) queue: String,
}

impl Command for HasCaller {
    const NAME: &str = "has_caller";
    const IS_BULKY: bool = false;
    type Output = bool;
}

impl HasCaller {
    pub(crate) fn run(self, broker: &Broker) -> bool {
        broker.vhost(&self.vhost).is_ok_and(|vhost| vhost.find_queue(&self.queue).is_some())
    }
}

impl Broker {
    /// Whether a caller on any node still waits for replies in this queue. In doubt it does, so that it gets its reply.
    pub fn has_caller(&self, vhost: &VirtualHost, queue: &str) -> Reply<bool> {
        let nodes = self.nodes();
        let Some((_, node)) = nodes.others().find(|(number, _)| Some(*number) == node_of(queue)) else {
            return Reply::ready(vhost.find_queue(queue).is_some());
        };
        let command = HasCaller { vhost: vhost.name().to_string(), queue: queue.to_owned() };
        self.call_within(node, &command, BRIEF_TIME)
            .map(|answer| !matches!(answer, Ok(false) | Err(CallError::Unreachable)))
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: HasCaller| Ok(command.run(broker)));
}
