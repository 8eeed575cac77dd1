//! Adds consumers to queues, takes messages from them, settles, returns and removes them.

use std::borrow::Cow;
use std::sync::Arc;

use posthouse_model::args::selection::Selection;
use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::ids::Seq;
use posthouse_model::message::headers::amendment::Amendment;
use posthouse_model::queue_kind::QueueKind;
use posthouse_model::queue_record::attempts::Return;
use posthouse_queue::delivery::consumers::ConsumerId;
use posthouse_queue::delivery::retries::Requeue;
use posthouse_queue::delivery::run::{Limits, Run, TakeEnd};
use posthouse_queue::queue::Queue;
use posthouse_queue::removal::removed::Reason;
use posthouse_storage::segment::Location;

use crate::clock::now_ms;
use crate::connection::waker::{ConsumerWaker, SessionWaker};
use crate::queue::handle::{QueueHandle, QueueState};
use crate::queue::services::Services;
pub use crate::queue::update::Ranges;
use crate::queue::update::{Effects, update, update_current};
use crate::queue::{expiry, paging, streams, unpacking};

/// The result of [`take`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Taken {
    /// The reason.
    pub end: TakeEnd,
    /// The queue's time limit for acknowledgements in milliseconds, if any.
    pub timeout_ms: Option<u64>,
}

/// Adds a consumer to a queue.
#[inline]
pub fn add_consumer(
    queue: &QueueHandle,
    consumer: ConsumerId,
    waker: ConsumerWaker,
    priority: i64,
    exclusive: bool,
) -> Result<(), BrokerError> {
    let mut state = queue.lock();
    admit_consumer(queue, &mut state, exclusive, None)?.consumers.add(consumer, waker, priority, exclusive);
    Ok(())
}

/// Returns the machine of a locked queue, unless it refuses a new consumer. No other consumer keeps a browser out.
pub(super) fn admit_consumer<'a>(
    queue: &QueueHandle,
    state: &'a mut QueueState,
    exclusive: bool,
    selection: Option<&Selection>,
) -> Result<&'a mut Queue<Location, ConsumerWaker>, BrokerError> {
    let definition = &queue.definition;
    let Some(machine) = state.machine.queue().filter(|_| !state.deleted) else {
        return Err(BrokerError::no_queue(&definition.vhost, &definition.name));
    };
    let consumers = &machine.consumers;
    let alone = consumers.is_empty() && !consumers.is_single_active();
    let resource = || Resource::queue(&definition.vhost, &definition.name).into();
    if !selection.is_some_and(Selection::browses) && (consumers.has_exclusive() || (exclusive && !alone)) {
        return Err(BrokerError::InExclusiveUse(resource()));
    }
    if queue.role.is_subscription() && machine.conflicts_with(selection) {
        return Err(BrokerError::SubscriptionInUse(resource()));
    }
    Ok(machine)
}

/// Takes messages for a consumer, appending to `runs`; `no_ack` settles them at once.
pub fn take(
    services: &Services,
    queue: &Arc<QueueHandle>,
    consumer: ConsumerId,
    limits: Limits,
    no_ack: bool,
    runs: &mut Vec<Run>,
) -> Taken {
    if queue.has_stream_here {
        return read(services, queue, consumer, limits, runs);
    }
    let from = runs.len();
    let taken = update_current(services, queue, |state, effects| {
        let browses = state.machine.is_browser(consumer);
        if state.withholds_deliveries() && !browses {
            // The consumer is woken when the queue is resumed; until then limits count as if it were not there.
            state.machine.block(consumer, &mut effects.consumers);
            return PARKED;
        }
        let Some(machine) = state.machine.queue() else { return PARKED };
        let (end, settled) = machine.take(consumer, limits, no_ack, runs, &mut effects.consumers);
        machine.prepare(runs, from);
        after_take(services, queue, state, end, if browses { &[] } else { &runs[from..] });
        if no_ack && settled.count > 0 {
            state.counters.delivered_without_ack += settled.count;
        }
        if no_ack && settled.persistent {
            effects.removed(queue, ranges_of(&runs[from..]));
        }
        Taken { end, timeout_ms: state.machine.consumer_timeout_ms() }
    });
    taken.unwrap_or(PARKED)
}

const PARKED: Taken = Taken { end: TakeEnd::Parked, timeout_ms: None };

/// Like [`take`], from a stream. A consumer whose next message cannot be unpacked is cancelled.
#[inline(never)]
fn read(
    services: &Services,
    queue: &Arc<QueueHandle>,
    consumer: ConsumerId,
    limits: Limits,
    runs: &mut Vec<Run>,
) -> Taken {
    let (from, mut is_repeated) = (runs.len(), false);
    let taken = unpacking::take(services, queue, consumer, |state, effects| {
        let Some(stream) = state.machine.stream() else { return PARKED };
        if state.setup.paused {
            stream.block(consumer);
            return PARKED;
        }
        let mut end = streams::take(services, stream, consumer, limits, runs, effects);
        // A filter that matches nothing must not keep the session from everything else.
        if end == TakeEnd::Limit
            && runs.len() == from
            && (is_repeated || stream.unpacking_for(consumer).is_none())
        {
            effects.consumers.extend(stream.consumers.waker(consumer).cloned());
            end = TakeEnd::Searching;
        }
        is_repeated = true;
        if end == TakeEnd::NeedsPageIn && stream.failure_of(consumer).is_some() {
            effects.cancelled.extend(stream.consumers.waker(consumer).cloned());
        }
        after_take(services, queue, state, end, &runs[from..]);
        Taken { end, timeout_ms: state.machine.consumer_timeout_ms() }
    });
    taken.unwrap_or(PARKED)
}

/// Takes one message for `basic.get`. Returns also the number of ready messages after it. The run is `None` for an
/// empty queue, and with `NeedsPageIn` while the message is read from disk or not committed by its replication group:
/// `waker` is then resumed.
pub fn get(
    services: &Services,
    queue: &Arc<QueueHandle>,
    no_ack: bool,
    waker: &Arc<SessionWaker>,
) -> (TakeEnd, Option<Run>, u64) {
    let got = update_current(services, queue, |state, effects| {
        let mut runs = Vec::new();
        state.renew_lease();
        if state.withholds_deliveries() {
            return Some((TakeEnd::Parked, None, 0));
        }
        // RabbitMQ hands a message to an idle consumer as it arrives. An MQTT session gets beside its own consumer.
        if state.machine.ready() > 0
            && state.machine.consumers().await_all(state.machine.ready())
            && !queue.role.needs_no_consumer()
        {
            state.counters.got_nothing += 1;
            return Some((TakeEnd::Parked, None, 0));
        }
        let machine = state.machine.queue()?;
        let (end, settled) = machine.take_any(Limits { messages: 1, bytes: usize::MAX }, no_ack, &mut runs);
        machine.prepare(&mut runs, 0);
        let left = machine.ready();
        let is_entering = runs.is_empty() && machine.entering() > 0;
        let end = if runs.is_empty() { end } else { TakeEnd::Limit };
        after_take(services, queue, state, end, &runs);
        let end = if is_entering { TakeEnd::NeedsPageIn } else { end };
        match end {
            TakeEnd::NeedsPageIn => state.getting.push(waker.clone()),
            _ if runs.is_empty() => state.counters.got_nothing += 1,
            _ if no_ack => state.counters.got_without_ack += 1,
            _ => state.counters.got += 1,
        }
        if no_ack && settled.persistent {
            effects.removed(queue, ranges_of(&runs));
        }
        Some((end, runs.pop(), left))
    });
    got.flatten().unwrap_or((TakeEnd::Parked, None, 0))
}

/// Counts the taken messages, and requests the next ones from disk if they are needed.
fn after_take(
    services: &Services,
    queue: &Arc<QueueHandle>,
    state: &mut QueueState,
    end: TakeEnd,
    runs: &[Run],
) {
    for run in runs {
        state.counters.delivered += u64::from(run.count);
        if run.redelivered {
            state.counters.redelivered += u64::from(run.count);
        }
    }
    if end == TakeEnd::NeedsPageIn && !queue.has_stream_here {
        // Consumers are notified when that is done; notified earlier, a `basic.get` would retry in a busy loop.
        paging::request_page_in(services, queue, state);
    }
}

fn ranges_of(runs: &[Run]) -> Vec<(Seq, Seq)> {
    runs.iter().map(|run| (run.first_seq, run.last_seq())).collect()
}

/// Settles messages that a consumer acknowledged.
#[inline]
pub fn settle(services: &Services, queue: &Arc<QueueHandle>, ranges: &Ranges) {
    update(services, queue, |state, effects| {
        let ranges = state.seized.give_up(ranges);
        settle_locked(queue, state, ranges, effects);
    });
}

/// Like [`settle`], in a locked queue.
#[inline]
pub fn settle_locked<'a>(
    queue: &QueueHandle,
    state: &mut QueueState,
    ranges: Cow<'a, Ranges>,
    effects: &mut Effects<'a>,
) {
    let mut persistent = false;
    for &(first, last) in &*ranges {
        let settled = state.machine.settle(first, last);
        state.counters.acknowledged += settled.count;
        persistent |= settled.persistent;
    }
    if persistent {
        effects.removed(queue, ranges);
    }
}

/// Removes messages that a consumer rejected without returning them.
///
/// Dead-lettering starts here: a queue with a dead-letter exchange marks them as moving, and `update` requests their
/// move from the thread of `node/src/transfer/dead_letters/mod.rs`. They stay in the queue until the move is on disk.
#[inline]
pub fn reject(services: &Services, queue: &Arc<QueueHandle>, ranges: &Ranges, reason: Reason) {
    update(services, queue, |state, _| {
        let ranges = state.seized.give_up(ranges);
        ranges.iter().for_each(|&(first, last)| state.machine.reject(first, last, reason));
    });
}

/// Sets headers of delivered messages, for their later deliveries and their dead letters. A transient message stays as
/// it is, because a note in the log could outlast its number.
#[inline]
pub fn amend(services: &Services, queue: &Arc<QueueHandle>, ranges: &Ranges, amendment: &Amendment) {
    update(services, queue, |state, _| {
        let Some(machine) = state.machine.queue() else { return };
        let is_uniform = queue.kind() == QueueKind::Quorum || services.wal().is_none();
        for &(first, last) in ranges {
            if is_uniform || machine.are_persistent(first, last) {
                machine.amend(first, last, amendment);
            }
        }
    });
}

/// Returns messages to their places in the queue.
pub fn requeue(services: &Services, queue: &Arc<QueueHandle>, ranges: &Ranges, why: Return) {
    update(services, queue, |state, effects| {
        let (mut attempts, mut delays) = (Vec::new(), Vec::new());
        // The current, partial millisecond does not count towards the delay.
        let now_ms = if state.machine.delays_retries() { now_ms() + 1 } else { 0 };
        for &(first, last) in &*state.seized.give_up(ranges) {
            state.machine.requeue(first, last, Requeue { why, now_ms }, &mut effects.consumers);
            state.machine.note_attempts(first, last, &mut attempts);
            state.machine.note_delays(first, last, &mut delays);
        }
        effects.returned(queue, attempts, delays);
        expiry::expire_now(services, queue, state);
    });
}

/// Removes all ready and delayed messages. Returns their number.
///
/// # Errors
/// The queue is a stream, which removes messages by retention only.
pub fn purge(services: &Services, queue: &Arc<QueueHandle>) -> Result<u64, BrokerError> {
    if queue.is_stream {
        let stream = Resource::queue(&queue.definition.vhost, &queue.definition.name);
        return Err(BrokerError::NotForStreams { method: "queue.purge", stream: stream.into() });
    }
    let purged = update_current(services, queue, |state, effects| {
        let mut ranges = Vec::new();
        let purged = state.machine.queue().map(|machine| machine.purge(&mut ranges)).unwrap_or_default();
        if purged.persistent {
            effects.removed(queue, ranges);
        }
        purged.count
    });
    Ok(purged.unwrap_or(0))
}

/// Removes the ready messages in these ranges. Returns their number.
#[inline]
pub fn remove(services: &Services, queue: &Arc<QueueHandle>, ranges: &Ranges) -> u64 {
    update(services, queue, |state, effects| remove_locked(queue, state, ranges, effects)).unwrap_or(0)
}

/// Like [`remove`], for a queue that is locked.
pub fn remove_locked(
    queue: &QueueHandle,
    state: &mut QueueState,
    ranges: &Ranges,
    effects: &mut Effects<'_>,
) -> u64 {
    let Some(machine) = state.machine.queue() else { return 0 };
    let mut claimed = Vec::new();
    ranges.iter().for_each(|&(first, last)| machine.claim(first, last, &mut claimed));
    let (mut count, mut persistent) = (0, false);
    for &(first, last) in &claimed {
        let settled = machine.settle_moving(first, last);
        count += settled.count;
        persistent |= settled.persistent;
    }
    if persistent {
        effects.removed(queue, claimed);
    }
    count
}

/// Whether this node leads a queue, and a message of it is neither settled nor moving.
pub fn is_unclaimed(state: &mut QueueState, seq: Seq) -> bool {
    !state.deleted
        && !state.machine.is_following()
        && state.machine.queue().is_some_and(|it| it.locate(seq).is_some())
}

/// Makes the queue skip a consumer until its next [`take`].
#[inline]
pub fn block(services: &Services, queue: &Arc<QueueHandle>, consumer: ConsumerId) {
    update(services, queue, |state, effects| {
        state.machine.block(consumer, &mut effects.consumers);
        expiry::expire_now(services, queue, state);
    });
}
