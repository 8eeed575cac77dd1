//! Replaces a queue of one node by a replicated queue, while it is in use.
//!
//! One change of the definitions gives name and bindings to the *successor* (`shared/conversions.rs`). Each node keeps
//! what it had under that name, the queue or its proxy, as a hidden *remainder*, and moves its messages to the
//! successor (`features/upkeep/src/filling.rs`). Until a remainder is empty, the node's publishers go on using it, so
//! that they overtake no earlier message.
//!
//! A queue of a removed node is replaced in the same way (`shared/inheriting.rs`), and so is an imported one that has
//! lost a concurrent declaration.
//!
//! An emptied remainder stays until the node stops, or the successor is deleted: clients may still hold deliveries from
//! it, and a dead letter may be on its way there.

pub mod consumers;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use posthouse_model::ids::QueueId;
use posthouse_model::sync::Mutex;
use posthouse_vhosts::connection::waker::SessionWaker;
use posthouse_vhosts::queue::handle::{Intake, QueueHandle};
use posthouse_vhosts::vhost::Inner;

use crate::broker::Broker;
pub use consumers::keeps_consumers_apart;

/// The remainders of this node.
#[derive(Default)]
pub struct Remainders {
    /// Each under its own id, and that of its successor.
    pub by_id: Mutex<HashMap<QueueId, Remainder>>,
    /// Those that the thread does not know yet.
    pub new: Mutex<Vec<Remainder>>,
    replacements: AtomicU64,
    /// Wakes the thread.
    pub waker: Arc<SessionWaker>,
}

/// A queue that is about to be replaced.
#[derive(Clone)]
pub struct Former {
    /// The queue that has the messages.
    pub queue: Arc<QueueHandle>,
    /// Whether an earlier start of this node may have begun to move its messages.
    pub is_resumed: bool,
}

/// A replaced queue whose messages have yet to reach its successor.
#[derive(Clone)]
pub struct Remainder {
    /// The replaced queue.
    pub former: Former,
    /// The queue that now has its name.
    pub successor: Arc<QueueHandle>,
    /// The replacements before this one.
    number: u64,
}

impl Broker {
    /// Gives a queue's name and bindings to its successor. Returns false if the queue was deleted meanwhile.
    pub(crate) fn replace_queue(
        &self,
        inner: &mut Inner,
        former: Former,
        successor: &Arc<QueueHandle>,
    ) -> bool {
        let id = former.queue.id;
        let Some(remainders) = self.remainders.get().filter(|_| inner.queues.contains_key(&id)) else {
            return false;
        };
        assert_ne!(id, successor.id, "a queue that succeeded itself would move its messages forever");
        inner.topology.replace_queue(id, successor.id);
        inner.remainders.insert(id);
        // Its clients have the successor's promise from now on.
        former.queue.set_persists_all(successor.persists_all());
        let mut state = former.queue.lock();
        // Consumers get no further messages.
        (state.intake, state.setup.paused) = (Intake::Draining, true);
        drop(state);
        successor.lock().converting = true;
        let number = remainders.replacements.fetch_add(1, Ordering::AcqRel);
        let remainder = Remainder { former, successor: successor.clone(), number };
        remainders.by_id.lock().extend([id, successor.id].map(|id| (id, remainder.clone())));
        remainders.new.lock().push(remainder);
        remainders.waker.resume();
        true
    }

    /// Returns the queue that has replaced this one, if any.
    #[inline]
    pub fn successor_of(&self, queue: &QueueHandle) -> Option<Arc<QueueHandle>> {
        let by_id = self.remainders.get()?.by_id.lock();
        by_id.get(&queue.id).map(|remainder| remainder.successor.clone()).filter(|next| next.id != queue.id)
    }

    /// Whether a queue was replaced by a replicated one, which gets copies of the deliveries that are not settled in
    /// time. The queue must not be locked.
    #[inline]
    pub fn copies_deliveries_of(&self, queue: &QueueHandle) -> bool {
        let is_replaced = queue.lock().is_replaced();
        is_replaced && self.successor_of(queue).is_none_or(|successor| successor.definition.group.is_some())
    }

    /// Counts the unsettled deliveries that stayed on this node when a classic queue moved to another.
    pub fn deliveries_left_by(&self, queue: &QueueHandle) -> u64 {
        let remainder = self.remainders.get().and_then(|all| all.by_id.lock().get(&queue.id).cloned());
        remainder
            .filter(|it| it.successor.id == queue.id && queue.definition.group.is_none())
            .map_or(0, |it| it.former.queue.lock().machine.unacked())
    }

    /// Counts the queues that were replaced since this node's start.
    #[inline]
    pub(crate) fn replacements(&self) -> u64 {
        self.remainders.get().map_or(0, |remainders| remainders.replacements.load(Ordering::Acquire))
    }

    /// Whether one of these queues has replaced another after so many [replacements](Self::replacements).
    pub(crate) fn has_replaced_since(&self, queues: &[QueueId], replacements: u64) -> bool {
        let Some(remainders) = self.remainders.get() else { return false };
        let by_id = remainders.by_id.lock();
        queues.iter().filter_map(|id| by_id.get(id)).any(|remainder| remainder.number >= replacements)
    }

    /// Whether this node still has ready or delayed messages to move to a successor that `is_meant`.
    pub(crate) fn has_remainder_for(&self, is_meant: impl Fn(QueueId) -> bool) -> bool {
        let Some(remainders) = self.remainders.get() else { return false };
        let all: Vec<_> = remainders.by_id.lock().values().cloned().collect();
        all.iter().filter(|remainder| is_meant(remainder.successor.id)).any(|remainder| {
            let state = remainder.former.queue.lock();
            state.machine.ready() + state.machine.delayed() > 0
        })
    }

    /// Whether one of these queues is a remainder that passes messages on through a lane, which no record of this
    /// node's log covers. That cannot change while the caller has the log's staging lock.
    pub(crate) fn passes_on_any(&self, queues: &BTreeSet<QueueId>) -> bool {
        let former = |id: &QueueId| Some(self.remainders.get()?.by_id.lock().get(id)?.former.queue.clone());
        queues
            .iter()
            .any(|id| former(id).is_some_and(|it| it.id == *id && it.lock().has_intake(Intake::Closed)))
    }

    /// Returns where this node's publishers put messages for a queue, and the id under which these keep their order.
    #[inline]
    pub(crate) fn entrance_of(&self, queue: Arc<QueueHandle>) -> (QueueId, Arc<QueueHandle>) {
        let remainders = self.remainders.get();
        let former = remainders.and_then(|all| Some(all.by_id.lock().get(&queue.id)?.former.queue.clone()));
        match former {
            Some(former) if former.lock().has_intake(Intake::Closed) => (former.id, queue),
            Some(former) => (former.id, former),
            None if queue.definition.group.is_some() => (queue.lasting_id(), queue),
            None => (queue.id, queue),
        }
    }
}
