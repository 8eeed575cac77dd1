//! Fetches the other nodes' parts of a live stream. Nothing blocks, and a silent node delays only its own part.

use std::collections::HashMap;
use std::sync::Arc;
use std::task::Waker;

use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::PendingAnswer;
use posthouse_node::cluster::requests::relay::Command;

/// At most one open command for each other node, by its number.
pub(crate) struct Polling<C: Command> {
    broker: Arc<Broker>,
    open: HashMap<u16, PendingAnswer<C::Output>>,
}

impl<C: Command> Polling<C> {
    pub(crate) fn new(broker: &Arc<Broker>) -> Self {
        Self { broker: broker.clone(), open: HashMap::new() }
    }

    /// Takes the answers that have arrived.
    pub(crate) fn take(&mut self) -> Vec<C::Output> {
        let mut answers = Vec::new();
        self.open
            .retain(|_, pending| pending.take(Waker::noop()).map(|answer| answers.extend(answer)).is_none());
        answers
    }

    /// Sends a command to the nodes that have answered the last one, or have failed to.
    #[inline]
    pub(crate) fn ask(&mut self, command: &C) {
        let nodes = self.broker.nodes();
        for (number, name) in nodes.names.iter().filter(|(number, _)| *number != nodes.own) {
            self.open.entry(number.0).or_insert_with(|| PendingAnswer::to(&self.broker, name, command));
        }
    }
}
