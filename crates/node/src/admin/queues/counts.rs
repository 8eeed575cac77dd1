//! Counts the ready messages and the consumers of a queue for a client of a cluster: only the leader knows them.

use std::thread;
use std::time::{Duration, Instant};

use posthouse_model::errors::BrokerError;
use tokio::sync::Semaphore;

use crate::broker::Broker;
use crate::broker::declare::Declared;
use crate::cluster::nodes::About;
use crate::cluster::remote::Shard;
use crate::queue::handle::QueueHandle;
use crate::session::waker::SessionWaker;

/// How long a client waits for each step towards the counts, which are only informative.
const COUNT_TIME: Duration = Duration::from_secs(3);

/// How long it waits for messages that are buffered for a queue of another node. A full queue does not take them.
const FORWARD_TIME: Duration = Duration::from_secs(1);

/// How long nobody waits for a node after that. Some programs declare before each publish.
const LATE_TIME: Duration = Duration::from_secs(30);

/// Clients that may wait for counts at once; the others get this node's. Each holds one of the runtime's 512 spare
/// threads, without which no session would run.
static WAITING: Semaphore = Semaphore::const_new(128);

/// The pause between two checks meanwhile.
const PAUSE: Duration = Duration::from_millis(1);

impl Broker {
    /// Replaces the counts of a declared queue with its leader's, once that has what the session did before. Those of
    /// this node stay if the queue is new, or its own and not replicated.
    ///
    /// # Errors
    /// The leader does not answer; the counts stay.
    #[inline]
    pub(crate) fn recount(&self, declared: &mut Declared, session: &SessionWaker) -> Result<(), BrokerError> {
        let queue = &*declared.queue;
        let Some(shard) = self.shards.get().and_then(|shards| shards.of(queue)) else { return Ok(()) };
        // The leader does not know a queue that is being declared.
        if queue.defined_at() > self.store().meta().committed().0 {
            return Ok(());
        }
        let Ok(_waiting) = WAITING.try_acquire() else { return Ok(()) };
        let is_led = tokio::task::block_in_place(|| {
            wait_until(COUNT_TIME, || shard.reaches_leader() || !self.can_elect(queue));
            if !shard.reaches_leader() {
                return false;
            }
            match queue.definition.group {
                Some(_) => wait_until(COUNT_TIME, || !session.has_open_batches()),
                None => wait_until_forwarded(queue, &shard),
            }
            shard.wait_until_handled(COUNT_TIME);
            true
        });
        let patience = if is_led { COUNT_TIME } else { Duration::ZERO };
        (declared.messages, declared.consumers) = self.counts_of_leader(queue, patience)?;
        Ok(())
    }

    /// Asks the leader for the ready messages and the consumers of a queue.
    fn counts_of_leader(&self, queue: &QueueHandle, patience: Duration) -> Result<(u64, usize), BrokerError> {
        let (vhost, name) = (queue.definition.vhost.to_string(), queue.definition.name.to_string());
        self.ask_leader(queue, &About::Counts { vhost, queue: name }, patience)
    }
}

/// Waits until the messages that are in a proxy queue now have reached the queue's node.
fn wait_until_forwarded(proxy: &QueueHandle, shard: &Shard) {
    if shard.forwarded_late.lock().is_some_and(|at| at.elapsed() < LATE_TIME) {
        return;
    }
    let published = proxy.lock().counters.published;
    let is_forwarded = || {
        let state = proxy.lock();
        state.machine.ready() + state.machine.unacked() <= state.counters.published - published
    };
    wait_until(FORWARD_TIME, is_forwarded);
    if !is_forwarded() {
        *shard.forwarded_late.lock() = Some(Instant::now());
    }
}

fn wait_until(patience: Duration, is_done: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_done() && begun.elapsed() < patience {
        thread::sleep(PAUSE);
    }
}
