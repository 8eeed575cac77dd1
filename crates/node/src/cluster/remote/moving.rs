//! Sends messages that are confirmed already to the leaders of their next queues. They stay in their present queue
//! until the leaders have answered.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use posthouse_model::message::chunk::ChunkBuilder;
use posthouse_vhosts::connection::waker::SessionWaker;
use posthouse_vhosts::queue::handle::QueueHandle;

use super::{Outgoing, Shard};

/// How often a thread that waits for a leader checks whether it should give up.
const INTERVAL: Duration = Duration::from_millis(50);

impl Outgoing {
    /// Messages that enter a queue even if it is full.
    pub fn moved_to(queue: Arc<QueueHandle>, records: &ChunkBuilder) -> Self {
        Self {
            queues: vec![queue],
            is_numbered: false,
            must_enter: true,
            failures: 0,
            source: None,
            connected_at: 0,
            count: records.count(),
            records: Bytes::copy_from_slice(records.bytes()),
            origins: Vec::new(),
        }
    }
}

/// The moves that one thread waits for.
#[derive(Default)]
pub struct Moves {
    /// Gets the answers.
    pub session: Arc<SessionWaker>,
}

impl Moves {
    /// Sends messages, and returns the number of their answer.
    pub fn send(&self, shard: &Shard, messages: Outgoing) -> u64 {
        let number = shard.publish(messages, &self.session);
        shard.waker().resume();
        number
    }

    /// Blocks until all are answered. Returns false if the caller `gives_up` before.
    pub fn wait(&self, gives_up: impl Fn() -> bool) -> bool {
        while self.session.has_open_batches() {
            if !self.session.wait_at_most(INTERVAL) && gives_up() {
                return false;
            }
        }
        true
    }
}
