//! Notifies a connection's task: a small inbox and one notification per batch of events.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Wake, Waker};
use std::thread::Thread;
use std::time::{Duration, Instant};

use futures_util::task::AtomicWaker;
use posthouse_model::errors::BrokerError;
use posthouse_model::ids::Lsn;
use posthouse_model::support::rare::Rare;
use posthouse_model::sync::Mutex;
use posthouse_storage::meta::{MetaPos, MetaWaiter};

use crate::connection::in_flight_batches::InFlightBatches;
use crate::connection::positions::Positions;
use crate::connection::reports::ReportRequest;
use crate::connection::sender::{Origin, Sender};

/// Events since the task last took them.
#[derive(Debug, Default)]
pub struct Inbox {
    /// Consumers (by the session's own slot number) whose queue may have messages for them.
    pub ready: Vec<u32>,
    /// Consumers whose queue was deleted.
    pub cancelled: Rare<Vec<u32>>,
    /// The log or the metadata store has advanced; positions are read from them.
    pub positions_passed: bool,
    /// Queues may have capacity for a throttled publisher, or a requested message is in memory.
    pub resumed: bool,
    /// A message of which the session published a duplicate may be decided.
    pub decided: bool,
    /// A memory or disk alarm was raised or cleared.
    pub alarms_changed: bool,
    /// Deliveries may not have been acknowledged in time.
    pub overdue: bool,
    /// The connection is to be closed by the broker.
    pub close: Option<Box<BrokerError>>,
    /// Listings that ask for the session's state.
    pub asked: Rare<Vec<ReportRequest>>,
}

/// Wakes one connection's task. Every event sets a bit or adds to a short list, then notifies; the task takes
/// everything at once. Only one task or thread may wait at a time.
#[derive(Debug, Default)]
pub struct SessionWaker {
    is_notified: AtomicBool,
    waiter: AtomicWaker,
    inbox: Mutex<Inbox>,
    /// Absent until the session has published to a replication group.
    handed: OnceLock<Box<InFlightBatches>>,
}

/// An operation that a session waits for; it completes when this is dropped.
#[derive(Debug)]
pub struct Pending {
    session: Arc<SessionWaker>,
    number: u64,
}

impl Pending {
    /// Makes the session wait. Returns the positions that must pass; the session is woken then.
    pub fn new(session: &Arc<SessionWaker>) -> (Self, Positions) {
        let handed = session.handed().begin();
        let pending = Self { session: session.clone(), number: handed };
        (pending, Positions { handed, ..Positions::default() })
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.session.handed().end(self.number, []);
        self.session.position_passed();
    }
}

impl SessionWaker {
    /// Waits until something is in the inbox. Cancel-safe.
    pub async fn notified(&self) {
        poll_fn(|context| self.poll_notified(context.waker())).await;
    }

    /// Like [`Self::notified`], with a waker that wakes the caller's task in its own way.
    pub fn notified_through(&self, waker: &Waker) -> impl Future<Output = ()> {
        poll_fn(|_| self.poll_notified(waker))
    }

    fn poll_notified(&self, waker: &Waker) -> Poll<()> {
        if self.has_mail() {
            return Poll::Ready(());
        }
        self.waiter.register(waker);
        // A notification between the first check and the registration woke nobody.
        if self.has_mail() { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Like [`Self::notified`], for a thread that may block.
    #[inline]
    pub fn wait(&self) {
        while !self.wait_at_most(Duration::MAX) {}
    }

    /// Like [`Self::wait`], with a timeout. Returns whether something is in the inbox.
    pub fn wait_at_most(&self, time: Duration) -> bool {
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        let begun = Instant::now();
        while self.poll_notified(&waker).is_pending() {
            crate::memory::allocator::release_free_pages();
            match time.checked_sub(begun.elapsed()) {
                Some(left) if !left.is_zero() => std::thread::park_timeout(left),
                _ => return false,
            }
        }
        true
    }

    /// Messages of the session that are in flight to the leaders of replication groups.
    #[inline]
    pub fn handed(&self) -> &InFlightBatches {
        self.handed.get_or_init(Box::default)
    }

    /// See `InFlightBatches::check_stall`.
    pub fn check_stall(&self) -> bool {
        self.handed.get().is_some_and(|handed| handed.check_stall())
    }

    /// See `InFlightBatches::is_stalled`.
    #[inline]
    pub fn is_stalled(&self) -> bool {
        self.handed.get().is_some_and(|handed| handed.is_stalled())
    }

    /// See `InFlightBatches::has_open`.
    #[inline]
    pub fn has_open_batches(&self) -> bool {
        self.handed.get().is_some_and(|handed| handed.has_open())
    }

    /// How many batches of these messages are answered.
    #[inline]
    pub fn answered(&self) -> u64 {
        self.handed.get().map_or(0, |handed| handed.answered())
    }

    /// See `InFlightBatches::answered_for`.
    #[inline]
    pub fn answered_for(&self, sender: Sender) -> Option<u64> {
        self.handed.get()?.answered_for(sender)
    }

    /// See `InFlightBatches::forget`.
    #[inline]
    pub fn forget_sender(&self, sender: Sender) {
        self.handed.get().inspect(|handed| handed.forget(sender));
    }

    /// The publishes that leaders have refused since the last call. It has those of all batches that were answered
    /// before the call.
    #[inline]
    pub fn take_refused(&self) -> Vec<Origin> {
        self.handed.get().map(|handed| handed.take_refused()).unwrap_or_default()
    }

    /// Whether anything is in the inbox, so that [`Self::notified`] need not be waited for. Takes the notification.
    pub fn has_mail(&self) -> bool {
        self.is_notified.load(Ordering::Relaxed) && self.is_notified.swap(false, Ordering::Acquire)
    }

    /// Moves the inbox's contents to `into`, whose lists are emptied first and whose memory is reused.
    pub fn take(&self, into: &mut Inbox) {
        into.ready.clear();
        drop(into.cancelled.take());
        into.positions_passed = false;
        into.resumed = false;
        into.decided = false;
        into.alarms_changed = false;
        into.overdue = false;
        into.close = None;
        drop(into.asked.take());
        std::mem::swap(into, &mut self.inbox.lock());
    }

    /// Signals that a consumer's queue may have messages.
    #[inline]
    pub fn ready(&self, consumer: u32) {
        self.post(|inbox| inbox.ready.push(consumer));
    }

    /// Signals that a consumer's queue was deleted.
    #[inline]
    pub fn cancelled(&self, consumer: u32) {
        self.post(|inbox| inbox.cancelled.push(consumer));
    }

    /// Signals that a position that the session waits for may have been passed.
    #[inline]
    pub fn position_passed(&self) {
        self.post(|inbox| inbox.positions_passed = true);
    }

    /// Signals that queues may have capacity for a throttled publisher, or a requested message is in memory.
    #[inline]
    pub fn resume(&self) {
        self.post(|inbox| inbox.resumed = true);
    }

    /// Signals that a message of which the session published a duplicate may be decided.
    #[inline]
    pub fn decided(&self) {
        self.post(|inbox| inbox.decided = true);
    }

    /// Signals that a memory or disk alarm was raised or cleared.
    #[inline]
    pub fn alarms_changed(&self) {
        self.post(|inbox| inbox.alarms_changed = true);
    }

    /// Signals that deliveries may not have been acknowledged in time.
    #[inline]
    pub fn overdue(&self) {
        self.post(|inbox| inbox.overdue = true);
    }

    /// Asks the session to close its connection.
    #[inline]
    pub fn close(&self, why: BrokerError) {
        self.post(|inbox| {
            inbox.close.get_or_insert_with(|| Box::new(why));
        });
    }

    /// Requests the session's state for a listing.
    #[inline]
    pub fn ask(&self, asker: ReportRequest) {
        self.post(|inbox| inbox.asked.push(asker));
    }

    fn post(&self, change: impl FnOnce(&mut Inbox)) {
        debug_assert!(
            !posthouse_storage::wal::lock_order::is_staging(),
            "woken while the staging lock is held"
        );
        change(&mut self.inbox.lock());
        if !self.is_notified.swap(true, Ordering::Release) {
            self.waiter.wake();
        }
    }
}

impl posthouse_storage::wal::LogWaiter for SessionWaker {
    fn passed(&self, _lsn: Lsn) {
        self.position_passed();
    }
}

/// Wakes a thread that is parked.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Notifies one consumer of a session.
#[derive(Clone, Debug)]
pub struct ConsumerWaker(Arc<Seat>);

#[derive(Debug)]
struct Seat {
    session: Arc<SessionWaker>,
    slot: u32,
    channel: u16,
    tag: Arc<str>,
}

impl posthouse_storage::wal::LogWaiter for Seat {
    fn passed(&self, _lsn: Lsn) {
        self.session.ready(self.slot);
    }
}

impl ConsumerWaker {
    /// The consumer with this number within the session, and its channel and tag.
    pub fn new(session: Arc<SessionWaker>, slot: u32, channel: u16, tag: Arc<str>) -> Self {
        Self(Arc::new(Seat { session, slot, channel, tag }))
    }

    /// Signals that the consumer's queue may have messages.
    #[inline]
    pub fn wake(&self) {
        self.0.session.ready(self.0.slot);
    }

    /// Signals that the consumer's queue was deleted.
    #[inline]
    pub fn cancelled(&self) {
        self.0.session.cancelled(self.0.slot);
    }

    /// Makes it one that the log wakes.
    pub(crate) fn into_log_waiter(self) -> Arc<dyn posthouse_storage::wal::LogWaiter> {
        self.0
    }

    /// The session it belongs to.
    #[inline]
    pub fn session(&self) -> &Arc<SessionWaker> {
        &self.0.session
    }

    /// Its channel.
    #[inline]
    pub fn channel(&self) -> u16 {
        self.0.channel
    }

    /// Its tag.
    pub fn tag(&self) -> &str {
        &self.0.tag
    }
}

impl MetaWaiter for SessionWaker {
    fn committed(&self, _pos: MetaPos) {
        self.position_passed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notification_is_kept_until_it_is_taken_once() {
        let waker = SessionWaker::default();
        assert!(!waker.wait_at_most(Duration::ZERO));
        waker.resume();
        waker.overdue();
        assert!(waker.wait_at_most(Duration::ZERO));
        assert!(!waker.has_mail());
    }

    #[test]
    fn two_threads_that_wake_each_other_miss_no_notification() {
        let (ping, pong) = (SessionWaker::default(), SessionWaker::default());
        let play = |own: &SessionWaker, other: &SessionWaker| {
            for _ in 0..2_000 {
                assert!(own.wait_at_most(Duration::from_secs(60)));
                other.resume();
            }
        };
        ping.resume();
        std::thread::scope(|scope| {
            scope.spawn(|| play(&pong, &ping));
            play(&ping, &pong);
        });
    }
}
