//! Broker events, published to the exchange `amq.rabbitmq.event` of one virtual host, with RabbitMQ's keys and headers.
//!
//! Code that causes an event never waits: it may hold a lock. If anything is bound to the exchange, the event is passed
//! to a thread; events that the thread cannot take are lost, and the loss is logged. The [latest] events are also in
//! memory, where operators see them without the exchange.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use posthouse_model::field::{FieldTable, FieldValue, TableWriter};
use posthouse_model::name::Name;
use posthouse_model::sync::Mutex;
use serde_json::Value;

use crate::clock::now_ms;
use crate::monitoring::events::latest::{Headers, LatestEvents, Stored};

mod changes;
pub mod declarations;
pub mod latest;

/// The exchange that events are published to.
pub const EXCHANGE: &str = "amq.rabbitmq.event";
/// The acting user of operators' commands.
pub const OPERATOR: &str = "rmq-cli";
/// The acting user of the broker's own actions.
const INTERNAL: &str = "rmq-internal";
thread_local! {
    /// The user on whose behalf this thread is acting.
    static ACTOR: RefCell<Option<Name>> = const { RefCell::new(None) };
    /// See [`repeat_other_nodes`].
    static REPEATS: Cell<bool> = const { Cell::new(false) };
}

/// Declares that this thread only repeats the changes of other nodes. It emits no events: operators and the exchange
/// get them from the node that made the change.
pub fn repeat_other_nodes() {
    REPEATS.set(true);
}

/// Runs an action on behalf of a user, whom events will name.
pub fn acting<T>(user: &Name, act: impl FnOnce() -> T) -> T {
    let before = ACTOR.replace(Some(user.clone()));
    let outcome = act();
    ACTOR.set(before);
    outcome
}

/// The user on whose behalf this thread is acting.
pub fn actor() -> Option<Name> {
    ACTOR.with_borrow(Clone::clone)
}

/// Like [`acting`], for a change that this node has made, on a thread that otherwise [repeats](repeat_other_nodes).
pub fn acting_first<T>(user: &Name, act: impl FnOnce() -> T) -> T {
    let before = REPEATS.replace(false);
    let outcome = acting(user, act);
    REPEATS.set(before);
    outcome
}

/// The headers of an event. They are encoded at once: there is an event for every queue and connection, and few are
/// read.
#[derive(Debug, Default)]
pub struct Fields(TableWriter);

impl Fields {
    /// Adds a header of any type.
    #[must_use]
    pub fn with(mut self, name: &str, value: FieldValue) -> Self {
        self.0.put(name, &value);
        self
    }

    /// Adds a string header.
    #[must_use]
    pub fn text(mut self, name: &str, value: &str) -> Self {
        self.0.put_text(name, value);
        self
    }

    /// Adds a table header.
    #[must_use]
    pub fn table(mut self, name: &str, value: &FieldTable) -> Self {
        self.0.put_table(name, value);
        self
    }

    /// Adds a boolean header.
    #[must_use]
    pub fn flag(self, name: &str, value: bool) -> Self {
        self.with(name, FieldValue::Bool(value))
    }

    /// Adds a numeric header.
    #[must_use]
    pub fn number(self, name: &str, value: u64) -> Self {
        self.with(name, FieldValue::I64(i64::try_from(value).unwrap_or(i64::MAX)))
    }

    /// Adds a numeric header for each limit.
    #[must_use]
    pub fn limits(self, limits: &Value) -> Self {
        let numbers = limits.as_object().into_iter().flatten();
        numbers.fold(self, |fields, (name, limit)| {
            fields.with(name, FieldValue::I64(limit.as_i64().unwrap_or_default()))
        })
    }

    /// Adds the headers that all events end with.
    fn end(self, actor: Option<&str>, at_ms: u64) -> Self {
        self.text("user_who_performed_action", actor.unwrap_or(INTERNAL)).number("timestamp_in_ms", at_ms)
    }

    /// Adds a header with a list of strings.
    #[must_use]
    pub fn texts(self, name: &str, values: &[String]) -> Self {
        self.with(name, FieldValue::Array(values.iter().map(|value| FieldValue::string(value)).collect()))
    }
}

/// A message to the thread.
#[derive(Debug)]
pub enum Message {
    /// An event to publish.
    Event(Stored),
    /// The broker is stopping.
    Stop,
}

/// Follows the queues whose names [say](posthouse_model::text::temporary_topics::is_named_by_client) that they are
/// temporary destinations.
pub trait TemporaryWatcher: std::fmt::Debug + Send + Sync {
    /// Notes that such a queue was added or removed. The virtual host is locked.
    fn note(&self, vhost: &Name, queue: &Name, exists: bool);
}

/// Passes events to the thread.
#[derive(Debug)]
pub struct Events {
    /// The virtual host that has the exchange; none when there are no events.
    pub vhost: Option<Name>,
    /// Whether anything is bound to the exchange.
    is_bound: AtomicBool,
    /// Whether events are emitted: not while the broker restores its state.
    is_open: AtomicBool,
    latest: Arc<LatestEvents>,
    /// The sending end; absent until the broker has started.
    pub sender: OnceLock<SyncSender<Message>>,
    /// The thread that publishes events, once it runs.
    pub thread: Mutex<Option<JoinHandle<()>>>,
    lost: AtomicU64,
    /// Learns of the temporary destinations that clients have named, on whichever node.
    pub temporary_watcher: OnceLock<Arc<dyn TemporaryWatcher>>,
}

impl Events {
    /// Creates events that go to a virtual host, if it exists.
    pub fn new(vhost: Option<Name>) -> Self {
        Self {
            vhost,
            is_bound: AtomicBool::new(false),
            is_open: AtomicBool::new(false),
            latest: Arc::default(),
            sender: OnceLock::new(),
            thread: Mutex::default(),
            lost: AtomicU64::new(0),
            temporary_watcher: OnceLock::new(),
        }
    }

    /// Whether events go to this virtual host.
    pub fn are_of(&self, vhost: &Name) -> bool {
        self.vhost.as_ref() == Some(vhost)
    }

    /// Whether events are emitted, which begins when start-up is complete.
    #[inline]
    pub(crate) fn are_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// Emits events from now on.
    pub fn open(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }

    /// The latest events.
    pub fn latest(&self) -> &Arc<LatestEvents> {
        &self.latest
    }

    /// Sets whether anything is bound to the exchange.
    pub(crate) fn set_bound(&self, bound: bool) {
        self.is_bound.store(bound, Ordering::Relaxed);
    }

    /// Emits an event. Never waits.
    pub fn emit(&self, key: &'static str, fields: impl FnOnce(Fields) -> Fields) {
        let at_ms = now_ms();
        if !self.are_open() {
            return;
        }
        let (is_wanted, is_logged) = (self.is_wanted(key, at_ms), changes::is_logged(key) && !REPEATS.get());
        if !is_wanted && !is_logged {
            return;
        }
        self.emit_fields(key, at_ms, fields(Fields::default()), (is_wanted, is_logged));
    }

    fn emit_fields(
        &self,
        key: &'static str,
        at_ms: u64,
        fields: Fields,
        (is_wanted, is_logged): (bool, bool),
    ) {
        ACTOR.with_borrow(|actor| {
            if is_logged {
                changes::log(key, &fields, actor.as_deref().unwrap_or(INTERNAL));
            }
            if is_wanted {
                self.add(key, at_ms, fields.end(actor.as_deref(), at_ms).0.into());
            }
        });
    }

    /// Emits an event whose headers are encoded only when it is read, for events that occur by the thousand. `capture`
    /// is called only if the event is wanted, and returns the encoder; `bytes` is the memory that its data takes.
    fn emit_later<F>(&self, key: &'static str, bytes: usize, capture: impl FnOnce() -> F)
    where
        F: Fn(Fields) -> Fields + Send + Sync + 'static,
    {
        let at_ms = now_ms();
        if !self.is_wanted(key, at_ms) {
            return;
        }
        let (actor, fields) = (actor(), capture());
        let write = move || fields(Fields::default()).end(actor.as_deref(), at_ms).0;
        let bytes = bytes + size_of_val(&write);
        self.add(key, at_ms, Headers::Later(Arc::new(write), bytes));
    }

    /// Whether the event has a subscriber or watcher, or is worth storing for later.
    fn is_wanted(&self, key: &'static str, at_ms: u64) -> bool {
        let is_watched = self.is_bound.load(Ordering::Relaxed) || Arc::strong_count(&self.latest) > 1;
        !REPEATS.get() && (is_watched || self.latest.should_store(key, at_ms))
    }

    fn add(&self, key: &'static str, at_ms: u64, headers: Headers) {
        let event = self.latest.add(key, at_ms, headers);
        let sender = self.sender.get().filter(|_| self.is_bound.load(Ordering::Relaxed));
        if sender.is_some_and(|sender| sender.try_send(Message::Event(event)).is_err()) {
            let lost = self.lost.fetch_add(1, Ordering::Relaxed) + 1;
            if lost.is_power_of_two() {
                tracing::warn!(lost, "events dropped: publishing cannot keep up");
            }
        }
    }

    /// Publishes all events until now, and ends the thread.
    pub fn stop(&self) {
        let thread = self.thread.lock().take();
        if let (Some(sender), Some(thread)) = (self.sender.get(), thread) {
            // From here on no event is wanted, so none counts as lost.
            self.set_bound(false);
            let _ = sender.send(Message::Stop);
            // The panic hook deals with a panic.
            let _ = thread.join();
        }
    }
}
