//! A bounded in-memory buffer of the latest events. Watchers read from a position in it, so they miss nothing between
//! past and new events.

use std::collections::VecDeque;
use std::sync::Arc;

use posthouse_model::field::{FieldTable, TableWriter};
use posthouse_model::sync::Mutex;
use posthouse_queue::topology::trie::{MatchScratch, Trie};

use crate::clock::now_ms;

/// Bytes of events of each [`Kind`].
const BYTES_MAX: usize = 512 << 10;

/// Limit of events with one key stored per second while there is no watcher: ten thousand new bindings add no
/// information and would evict more useful events.
const ALIKE_MAX: u32 = 1_000;

/// Limit of events that a watcher gets per call.
const TAKEN_MAX: usize = 1_000;

/// An event.
#[derive(Clone, PartialEq, Debug)]
pub struct Event {
    /// Its routing key.
    pub key: &'static str,
    /// Its headers.
    pub headers: FieldTable,
    /// When, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

/// Client events are buffered separately: frequent reconnects must not evict the event of a queue's deletion.
#[derive(Clone, Copy)]
enum Kind {
    /// A client has connected, disconnected, or failed to log in.
    OfClients,
    /// All others.
    Other,
}

impl Kind {
    fn of(key: &str) -> Self {
        match key.split('.').next() {
            Some("connection" | "channel" | "consumer") => Self::OfClients,
            Some("user") if key.starts_with("user.authentication.") => Self::OfClients,
            _ => Self::Other,
        }
    }
}

/// A buffered event.
#[derive(Clone, Debug)]
pub struct Stored {
    number: u64,
    key: &'static str,
    at_ms: u64,
    headers: Headers,
}

/// The headers of an event.
#[derive(Clone)]
pub(super) enum Headers {
    /// As bytes, which take a fraction of their memory.
    Written(Arc<[u8]>),
    /// Encodes the headers when the event is read: few of the events that occur by the thousand ever are. With the
    /// bytes that the closure takes.
    Later(Arc<dyn Fn() -> TableWriter + Send + Sync>, usize),
}

impl Headers {
    fn bytes(&self) -> usize {
        match self {
            Self::Written(bytes) => bytes.len(),
            Self::Later(_, bytes) => *bytes,
        }
    }
}

impl From<TableWriter> for Headers {
    fn from(headers: TableWriter) -> Self {
        Self::Written(headers.finish().into())
    }
}

impl std::fmt::Debug for Headers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Headers").field(&self.bytes()).finish()
    }
}

impl Stored {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.headers.bytes()
    }

    /// Decodes the event.
    pub fn event(&self) -> Event {
        // Written by a `TableWriter`, so decoding cannot fail.
        let (headers, _) = match &self.headers {
            Headers::Written(bytes) => FieldTable::decode(bytes),
            Headers::Later(write, _) => FieldTable::decode(&write().finish()),
        }
        .unwrap_or_default();
        Event { key: self.key, headers, at_ms: self.at_ms }
    }
}

/// Events of one kind, oldest first.
#[derive(Debug, Default)]
struct Latest {
    events: VecDeque<Stored>,
    bytes: usize,
}

impl Latest {
    fn add(&mut self, event: Stored) {
        self.bytes += event.bytes();
        self.events.push_back(event);
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.events.pop_front()
        {
            self.bytes -= oldest.bytes();
        }
    }

    fn since(&self, number: u64) -> impl Iterator<Item = &Stored> {
        self.events.range(self.events.partition_point(|event| event.number < number)..)
    }
}

/// The latest events, within limits of memory.
#[derive(Debug)]
pub struct LatestEvents(Mutex<Inner>);

#[derive(Debug)]
struct Inner {
    /// By [`Kind`].
    latest: [Latest; 2],
    /// The number of the first event of this start, and of the next one. Numbers of a later start are higher.
    first: u64,
    next: u64,
    alike: Alike,
}

/// How often the latest key has occurred within a second.
#[derive(Debug, Default)]
struct Alike {
    key: &'static str,
    second: u64,
    count: u32,
}

impl Default for LatestEvents {
    fn default() -> Self {
        // No broker has a thousand events in each millisecond of its life.
        let first = now_ms() * 1_000;
        Self(Mutex::new(Inner { latest: Default::default(), first, next: first, alike: Alike::default() }))
    }
}

impl LatestEvents {
    /// Adds an event and returns it.
    pub(super) fn add(&self, key: &'static str, at_ms: u64, headers: Headers) -> Stored {
        let mut inner = self.0.lock();
        let event = Stored { number: inner.next, key, at_ms, headers };
        inner.next += 1;
        inner.latest[Kind::of(key) as usize].add(event.clone());
        event
    }

    /// Whether an event without a watcher is worth storing. If not, it counts as dropped.
    pub(super) fn should_store(&self, key: &'static str, at_ms: u64) -> bool {
        let inner = &mut *self.0.lock();
        let second = at_ms / 1_000;
        if (inner.alike.key, inner.alike.second) != (key, second) {
            inner.alike = Alike { key, second, count: 0 };
        }
        inner.alike.count += 1;
        let is_stored = inner.alike.count <= ALIKE_MAX;
        inner.next += u64::from(!is_stored);
        is_stored
    }
}

/// The events since the last poll.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Seen {
    /// Events in order, with their numbers.
    pub events: Vec<(u64, Event)>,
    /// How many other events, of any key, were already dropped.
    pub dropped: u64,
}

/// Reads events from a position on.
#[derive(Debug)]
pub struct Watcher {
    latest: Arc<LatestEvents>,
    /// The pattern of the keys that are wanted.
    keys: Trie<()>,
    next: u64,
}

impl Watcher {
    /// Watches events whose keys match `pattern`, in which `*` stands for a word and `#` for any number of words: those
    /// after the one with the number `after`, or those that follow from now on.
    pub fn new(latest: &Arc<LatestEvents>, pattern: &str, after: Option<u64>) -> Self {
        let mut keys = Trie::default();
        keys.insert(pattern, ());
        let next = {
            let inner = latest.0.lock();
            after.map_or(inner.next, |after| after.saturating_add(1).clamp(inner.first, inner.next))
        };
        Self { latest: latest.clone(), keys, next }
    }

    /// The number after which its next events come.
    pub fn position(&self) -> u64 {
        self.next.saturating_sub(1)
    }

    /// Returns the events since the last call. More may be available immediately.
    pub fn take(&mut self) -> Seen {
        let (found, dropped) = self.find();
        // Outside the lock, which threads that emit events wait for.
        Seen { events: found.iter().map(|event| (event.number, event.event())).collect(), dropped }
    }

    /// Finds the next matching events, and how many others were already dropped.
    fn find(&mut self) -> (Vec<Stored>, u64) {
        let inner = self.latest.0.lock();
        let (first, mut found, mut looked_at) = (self.next, Vec::new(), 0);
        let since = |kind| inner.latest[kind as usize].since(first).peekable();
        let [mut of_clients, mut others] = [since(Kind::OfClients), since(Kind::Other)];
        self.next = inner.next;
        loop {
            let event = match (of_clients.peek(), others.peek()) {
                (Some(client), Some(other)) if client.number < other.number => of_clients.next(),
                (_, None) => of_clients.next(),
                _ => others.next(),
            };
            let Some(event) = event else { break };
            looked_at += 1;
            let mut is_wanted = false;
            self.keys.matches(event.key, &mut MatchScratch::default(), |keys| is_wanted |= !keys.is_empty());
            if is_wanted {
                found.push(event.clone());
            }
            if found.len() == TAKEN_MAX {
                self.next = event.number + 1;
                break;
            }
        }
        (found, self.next - first - looked_at)
    }
}

#[cfg(test)]
mod tests {
    use posthouse_model::field::FieldValue;

    use super::*;

    fn add(latest: &LatestEvents, key: &'static str, count: usize) {
        (0..count).for_each(|_| _ = latest.add(key, 7, name("x").into()));
    }

    fn name(value: &str) -> TableWriter {
        let mut headers = TableWriter::default();
        headers.put_text("name", value);
        headers
    }

    fn keys(seen: &Seen) -> Vec<&str> {
        seen.events.iter().map(|(_, event)| event.key).collect()
    }

    #[test]
    fn watchers_get_matching_events_from_their_position() {
        let latest = Arc::new(LatestEvents::default());
        add(&latest, "queue.created", 1);
        let [mut queues, mut all] = ["queue.*", "#"].map(|pattern| Watcher::new(&latest, pattern, None));
        add(&latest, "connection.created", 1);
        add(&latest, "queue.deleted", 1);
        assert_eq!(keys(&queues.take()), ["queue.deleted"]);
        let seen = all.take();
        assert_eq!((keys(&seen), seen.dropped), (vec!["connection.created", "queue.deleted"], 0));
        assert_eq!(seen.events[0].1.headers.get("name"), Some(&FieldValue::string("x")));
        assert_eq!(all.take(), Seen::default());
        let after = |number| keys(&Watcher::new(&latest, "#", Some(number)).take()).len();
        let last = seen.events[1].0;
        assert_eq!([0, last - 2, last - 1, last, u64::MAX].map(after), [3, 2, 1, 0, 0]);
    }

    #[test]
    fn bursts_of_one_key_are_counted_and_not_stored() {
        let latest = Arc::new(LatestEvents::default());
        let kept = |key, at_ms| (0..5_000).filter(|_| latest.should_store(key, at_ms)).count();
        assert_eq!([kept("binding.created", 1_999), kept("binding.created", 1_000)], [1_000, 0]);
        assert_eq!([kept("queue.created", 1_000), kept("queue.created", 2_000)], [1_000; 2]);
        let mut watcher = Watcher::new(&latest, "#", Some(0));
        assert_eq!(watcher.take().dropped, 20_000 - 3_000);
    }

    #[test]
    fn memory_is_bounded_and_client_events_evict_no_others() {
        let latest = Arc::new(LatestEvents::default());
        let mut watcher = Watcher::new(&latest, "#", None);
        add(&latest, "queue.deleted", 1);
        let many = BYTES_MAX / size_of::<Stored>();
        add(&latest, "connection.closed", many);
        assert!(latest.0.lock().latest.iter().all(|latest| latest.bytes <= BYTES_MAX));
        let first = watcher.take();
        assert_eq!((first.events.len(), first.events[0].1.key), (TAKEN_MAX, "queue.deleted"));
        let mut counted = first.events.len() as u64 + first.dropped;
        loop {
            let seen = watcher.take();
            if seen == Seen::default() {
                break;
            }
            counted += seen.events.len() as u64 + seen.dropped;
        }
        assert_eq!(counted, many as u64 + 1);
        latest.add("queue.created", 7, name(&"x".repeat(BYTES_MAX)).into());
        assert_eq!(watcher.take(), Seen { events: Vec::new(), dropped: 1 });
    }
}
