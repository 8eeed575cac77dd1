//! Plans what is fetched for the readers of tiered messages, and keeps it until it is read.
//!
//! Each plan starts anew from where the readers are. A reader's *reach* grows with what it has read in a row, so a
//! search fetches one block, and a replay soon has many requests under way. [`Sharing`] bounds the reach, and says
//! when a reader may request what it waits for.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};

use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::chunk::Chunk;

use super::sharing::{Client, GROWTH, Progress, Sharing, Task, Usage, Use};
use super::{Index, Object};
use crate::delivery::consumers::ConsumerId;
use crate::stream::Stream;
use crate::stream::reader::{Reader, Stopped};

/// A reach is fetched in about so many requests.
const REQUESTS: usize = 12;

/// An unanswered request takes at least so much of a window, which thus also bounds the requests for small units.
const REQUEST_BYTES_MIN: usize = 64 << 10;

/// Objects within a reach, which bounds the indexes of a reader whose filter matches nothing.
const OBJECTS_MAX: usize = 16;

/// The pause after a request that the store has not answered.
const RETRY_MS: u64 = 1000;

/// How long a spare unit stays at most. Kafka's clients may take five minutes between two polls, and lose their
/// readers.
const SPARE_MS: u64 = 10 * 60 * 1000;

/// Names a unit by the number after its last message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Key {
    Index(Seq),
    Block(Seq),
}

/// A part of an object.
#[derive(Debug)]
pub enum Unit {
    /// Its index.
    Index(Arc<Index>),
    /// The records of a block.
    Block(Arc<Chunk>),
}

/// Why a unit has not arrived.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Failure {
    /// The store may have it later. Its readers wait, unless they are [impatient](Stream::make_impatient).
    Outage(String),
    /// It is missing or damaged. Its readers are stopped with this text.
    Lasting(String),
}

#[derive(Debug)]
pub(super) enum State {
    Requested,
    Here(Unit),
    /// Not to be requested again so soon after this time.
    Refused(u64, String),
    Failed(String),
}

#[derive(Debug)]
struct Slot {
    state: State,
    bytes: usize,
    /// The first number of its messages.
    first: Seq,
    arrived_ms: u64,
    /// Since when it is in no reader's reach.
    spare_ms: Option<u64>,
    mark: Mark,
}

/// What readers have made of a unit in this plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Mark {
    #[default]
    None,
    Passed,
    Wanted,
}

impl Slot {
    fn new(state: State, bytes: usize, first: Seq) -> Self {
        Self { state, bytes, first, arrived_ms: 0, spare_ms: None, mark: Mark::None }
    }
}

/// A block that was read, and lives only as long as the messages that were taken from it.
#[derive(Debug)]
struct Passed {
    numbers: Range<Seq>,
    bytes: usize,
    chunk: Weak<Chunk>,
}

/// What a plan has found for a reader that moves or waits.
struct Demand {
    id: ConsumerId,
    client: Client,
    reach: usize,
    /// The unit that it needs next, and its bytes.
    next: Option<(Key, usize)>,
    /// The requests for what is neither in memory nor on its way, nearest first.
    lacking: Vec<Fetch>,
}

/// One request for neighbouring units of an object.
#[derive(Debug)]
pub struct Fetch {
    /// See [`Object::handle`].
    pub handle: Box<[u8]>,
    /// The numbers and the place of each unit.
    pub units: Vec<(Range<Seq>, Range<u64>)>,
    /// Whether its one unit is the index. Otherwise they are blocks.
    pub is_index: bool,
}

impl Fetch {
    /// Returns the request for the index of an object.
    pub fn of_index(object: &Object<'_>) -> Self {
        let units = vec![(object.numbers.clone(), object.index.clone())];
        Self { handle: object.handle.into(), units, is_index: true }
    }

    fn begins_with(&self, key: Key) -> bool {
        self.units.first().is_some_and(|(numbers, _)| self.key(numbers.end) == key)
    }

    fn key(&self, end: Seq) -> Key {
        if self.is_index { Key::Index(end) } else { Key::Block(end) }
    }
}

/// The units that are in memory or on their way.
#[derive(Debug, Default)]
pub(in crate::stream) struct Fetched {
    slots: BTreeMap<Key, Slot>,
    passed: Vec<Passed>,
    /// A reader has moved since the last plan.
    pub(super) is_stale: bool,
    /// The next plan has been asked for.
    is_announced: bool,
}

impl Fetched {
    pub(super) fn get(&self, key: Key) -> Option<&State> {
        self.slots.get(&key).map(|slot| &slot.state)
    }

    /// Returns the index of the object that ends at a number.
    pub(in crate::stream) fn index(&self, end: Seq) -> Option<&Arc<Index>> {
        match self.get(Key::Index(end))? {
            State::Here(Unit::Index(index)) => Some(index),
            _ => None,
        }
    }

    /// Returns when the block that ends at a number has arrived.
    pub(super) fn arrived_ms(&self, end: Seq) -> u64 {
        self.slots.get(&Key::Block(end)).map_or(0, |slot| slot.arrived_ms)
    }

    /// Prepares for a reader that is put at a message, and returns whether it has the block of that. Kafka's readers
    /// step back when a response has no room for what they have taken, and so get those blocks again.
    pub(in crate::stream) fn return_to(&mut self, seq: Seq) -> bool {
        if self.passed.iter().any(|it| it.numbers.contains(&seq)) {
            for Passed { numbers, bytes, chunk } in self.passed.extract_if(.., |it| it.numbers.end > seq) {
                if let Some(chunk) = chunk.upgrade() {
                    let slot = Slot::new(State::Here(Unit::Block(chunk)), bytes, numbers.start);
                    self.slots.entry(Key::Block(numbers.end)).or_insert(slot);
                }
            }
        }
        self.slots
            .range(Key::Block(seq.saturating_add(1))..)
            .next()
            .is_some_and(|(_, slot)| slot.first <= seq)
    }

    /// Marks the units that a reader has left behind by moving over these numbers.
    fn pass(&mut self, Range { start, end }: Range<Seq>) {
        for key in [Key::Index, Key::Block].into_iter().filter(|_| start < end) {
            self.slots.range_mut(key(start + 1)..=key(end)).for_each(|(_, slot)| slot.mark = Mark::Passed);
        }
    }

    /// Pins a unit through this plan. Returns false if it has to be requested.
    fn keep(&mut self, key: Key) -> bool {
        self.slots.get_mut(&key).map(|slot| slot.mark = Mark::Wanted).is_some()
    }

    /// Pins what is within a reader's reach, and completes its demand.
    fn reach<'a>(
        &mut self,
        (reader, cursor): (&Reader, Seq),
        objects: impl Iterator<Item = Object<'a>>,
        Demand { reach, next, lacking, .. }: &mut Demand,
    ) {
        let (reach, mut bytes) = (*reach, 0);
        let mut objects = objects.take(OBJECTS_MAX).peekable();
        while let Some(object) = objects.next() {
            // A replay would otherwise stall for a round trip whenever its reach enters an object.
            let following = objects.peek().filter(|_| reach.saturating_mul(GROWTH) as u64 > object.bytes);
            for object in [&object].into_iter().chain(following) {
                if !self.keep(Key::Index(object.numbers.end)) {
                    lacking.push(Fetch::of_index(object));
                }
            }
            let fetch = |units| Fetch { handle: object.handle.into(), units, is_index: false };
            let index = self.index(object.numbers.end).cloned();
            if index.is_none() {
                let index_bytes = (object.index.end - object.index.start) as usize;
                next.get_or_insert((Key::Index(object.numbers.end), index_bytes));
                bytes += if reader.filter.is_some() { 0 } else { object.bytes as usize };
            }
            // The places that the last request spans, while it may grow.
            let mut open: Option<Range<u64>> = None;
            for (_, block) in index.iter().flat_map(|index| reader.wanted_in(index, cursor)) {
                if let Some((next, _)) = *next
                    && bytes + block.bytes() > reach
                {
                    // A short request at the end of the reach waits until it is a whole one.
                    lacking.pop_if(|last| open.is_some() && !last.begins_with(next));
                    return;
                }
                let (key, before) = (Key::Block(block.numbers.end), open.take());
                if !self.keep(key) {
                    let unit = (block.numbers.clone(), block.place.clone());
                    let before = before.filter(|it| it.end == block.place.start);
                    match lacking.last_mut().filter(|_| before.is_some()) {
                        Some(last) => last.units.push(unit),
                        None => lacking.push(fetch(vec![unit])),
                    }
                    let spanned = before.map_or(block.place.start, |it| it.start)..block.place.end;
                    open = Some(spanned).filter(|it| ((it.end - it.start) as usize) < reach / REQUESTS);
                }
                next.get_or_insert((key, block.bytes()));
                bytes += block.bytes();
            }
            if next.is_some() && bytes >= reach {
                return;
            }
        }
    }

    /// Drops what is read, and notes since when the other units outside all reaches are spare.
    fn sweep(&mut self, mut keeps_spare: bool, now_ms: u64) {
        // An operator may replace a damaged object, all of which is then read anew.
        keeps_spare &= !self.slots.values().any(|slot| matches!(slot.state, State::Failed(_)));
        self.slots.retain(|key, slot| match (&slot.state, std::mem::take(&mut slot.mark), *key) {
            (State::Requested, ..) | (_, Mark::Wanted, _) => {
                slot.spare_ms = None;
                true
            }
            (State::Here(Unit::Block(chunk)), Mark::Passed, Key::Block(end)) => {
                let chunk = Arc::downgrade(chunk);
                self.passed.push(Passed { numbers: slot.first..end, bytes: slot.bytes, chunk });
                false
            }
            (State::Here(_), Mark::None, _) => {
                keeps_spare && now_ms.saturating_sub(*slot.spare_ms.get_or_insert(now_ms)) < SPARE_MS
            }
            _ => false,
        });
        self.passed.retain(|it| it.chunk.strong_count() > 0);
    }

    /// Drops up to about so many bytes of the units that have been spare longest, from their far end.
    fn evict(&mut self, mut bytes: usize) {
        let Some(oldest_ms) = self.slots.values().filter_map(|slot| slot.spare_ms).min() else { return };
        let mut keys = Vec::new();
        for (key, slot) in self.slots.iter().rev().filter(|(_, slot)| slot.spare_ms == Some(oldest_ms)) {
            keys.extend((bytes > 0).then_some(*key));
            bytes = bytes.saturating_sub(slot.bytes);
        }
        keys.iter().for_each(|key| _ = self.slots.remove(key));
    }

    fn usage(&self) -> Usage {
        let pinned = self.slots.range(Key::Block(0)..).filter(|(_, slot)| slot.spare_ms.is_none());
        Usage {
            bytes: self.slots.values().map(|slot| slot.bytes).sum(),
            pinned_bytes: pinned.map(|(_, slot)| slot.bytes).sum(),
            spare_ms: self.slots.values().filter_map(|slot| slot.spare_ms).min(),
            readers: Vec::new(),
        }
    }

    /// Notes a request, up to the first unit that another one has, and adds its bytes.
    fn request(&mut self, fetch: &mut Fetch, usage: &mut Usage) {
        let new =
            fetch.units.iter().take_while(|(it, _)| !self.slots.contains_key(&fetch.key(it.end))).count();
        fetch.units.truncate(new);
        for (numbers, place) in &fetch.units {
            let bytes = (place.end - place.start) as usize;
            self.slots.insert(fetch.key(numbers.end), Slot::new(State::Requested, bytes, numbers.start));
            usage.bytes += bytes;
            usage.pinned_bytes += if fetch.is_index { 0 } else { bytes };
        }
    }
}

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Returns whether [`Self::plan_fetches`] is due, once for each plan.
    #[inline]
    pub fn asks_for_fetches(&mut self) -> bool {
        self.fetched.is_stale && !std::mem::replace(&mut self.fetched.is_announced, true)
    }

    /// Drops what is read, appends the requests to be made, and tells `sharing` what this stream has. It must be
    /// repeated after each [answer](Self::fetched), and a few times a second while [`Sharing::bytes_of`] knows it.
    pub fn plan_fetches(
        &mut self,
        sharing: &mut Sharing,
        (stream, task): (QueueId, Task),
        client_of: fn(&W) -> Client,
        now_ms: u64,
        fetches: &mut Vec<Fetch>,
    ) {
        (self.fetched.is_stale, self.fetched.is_announced) = (false, false);
        let mut demands = self.follow_readers(sharing, task, client_of, now_ms);
        let mut fetched = std::mem::take(&mut self.fetched);
        fetched
            .slots
            .retain(|_, it| !matches!(it.state, State::Refused(ms, _) if now_ms.abs_diff(ms) >= RETRY_MS));
        for demand in &mut demands {
            let Some(reader) = self.readers.get(&demand.id) else { continue };
            let cursor = reader.cursor.max(self.floor);
            fetched.reach((reader, cursor), self.objects_from(cursor), demand);
        }
        fetched.sweep(!self.is_following(), now_ms);
        if let Task::Evict(bytes) = task {
            fetched.evict(bytes);
        }
        let (mut usage, room) = (fetched.usage(), sharing.room_ahead(stream));
        for Demand { id, reach, next, lacking, .. } in &mut demands {
            let is_granted = task == Task::Grant(*id);
            // Only its turn lets a reader exceed its reach, and until then it has no use for what lies further on.
            if !is_granted && next.is_some_and(|(key, bytes)| bytes > *reach && fetched.get(key).is_none()) {
                continue;
            }
            for mut fetch in lacking.drain(..) {
                if usage.pinned_bytes < room
                    || is_granted && next.is_some_and(|(key, _)| fetch.begins_with(key))
                {
                    fetched.request(&mut fetch, &mut usage);
                    fetches.extend(Some(fetch).filter(|it| !it.units.is_empty()));
                }
            }
        }
        for Demand { id, client, next, .. } in demands {
            let Some(Reader { tier, .. }) = self.readers.get_mut(&id) else { continue };
            let (next_bytes, lacks) = match next.map(|(key, bytes)| (fetched.get(key), bytes)) {
                Some((Some(_), _)) if tier.moved_ms.is_none() => (0, false),
                Some((Some(State::Requested), bytes)) => (bytes.max(REQUEST_BYTES_MIN), false),
                Some((Some(State::Here(_)), bytes)) => (bytes, false),
                Some((None, _)) => (0, tier.is_waiting),
                _ => (0, false),
            };
            let ticket = lacks.then(|| *tier.ticket.get_or_insert_with(|| sharing.next_ticket()));
            usage.readers.push(Use { reader: id, client, next_bytes, ticket });
        }
        let is_empty = usage.readers.is_empty() && fetched.slots.is_empty() && fetched.passed.is_empty();
        sharing.report(stream, (!is_empty).then_some(usage), now_ms);
        self.fetched = fetched;
    }

    /// Marks what the readers have passed, and tells `sharing` their pace. Returns those that move or wait.
    fn follow_readers(
        &mut self,
        sharing: &mut Sharing,
        task: Task,
        client_of: fn(&W) -> Client,
        now_ms: u64,
    ) -> Vec<Demand> {
        let (end, mut demands) = (self.local_floor(), Vec::new());
        self.fetched.pass(0..self.floor);
        for (&id, Reader { tier, cursor, stopped, .. }) in &mut self.readers {
            let cursor = self.floor.max(*cursor);
            let Some(planned) = tier.planned.take().or(tier.is_waiting.then_some(cursor)) else { continue };
            self.fetched.pass(planned..cursor);
            let is_reading = cursor < end && !matches!(stopped, Some(Stopped::Failed(_)));
            let Some(client) = self.consumers.waker(id).filter(|_| is_reading).map(client_of) else {
                continue;
            };
            tier.planned = Some(cursor);
            if std::mem::take(&mut tier.has_moved) || task == Task::Grant(id) {
                tier.moved_ms = Some(now_ms);
            }
            let progress = Progress {
                has_taken: cursor != planned,
                entered_bytes: std::mem::take(&mut tier.entered_bytes),
                lain_ms: now_ms.saturating_sub(tier.arrived_ms),
            };
            let idle_before_ms = sharing.note(client, progress, now_ms);
            tier.moved_ms.take_if(|ms| *ms < idle_before_ms);
            if tier.moved_ms.is_some() || tier.is_waiting {
                let reach = tier.streak_bytes.saturating_mul(GROWTH).min(sharing.reach_of(client));
                demands.push(Demand { id, client, reach, next: None, lacking: Vec::new() });
            } else {
                tier.streak_bytes = 0;
            }
        }
        demands
    }

    /// Takes the answer to a request, with one result for each unit, and wakes the readers that have waited for it.
    pub fn fetched(
        &mut self,
        fetch: &Fetch,
        units: Vec<Result<Unit, Failure>>,
        now_ms: u64,
        wakes: &mut Vec<W>,
    ) {
        for ((numbers, _), unit) in fetch.units.iter().zip(units) {
            if let Some(slot) = self.fetched.slots.get_mut(&fetch.key(numbers.end)) {
                slot.arrived_ms = now_ms;
                slot.state = match unit {
                    Ok(unit) => State::Here(unit),
                    Err(Failure::Outage(text)) => State::Refused(now_ms, text),
                    Err(Failure::Lasting(text)) => State::Failed(text),
                };
            }
        }
        self.resume_tiered(wakes);
    }
}
