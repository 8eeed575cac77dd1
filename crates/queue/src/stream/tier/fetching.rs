//! Plans what is fetched for the readers of tiered messages, and keeps it for as long as one of them wants it.
//!
//! Each plan starts anew from where the readers are. A reader's *reach* grows with what it has read in a row, so a
//! search fetches one block, and a replay soon has many requests under way.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Chunk;

use super::{Index, Object};
use crate::stream::Stream;
use crate::stream::reader::{Reader, Stopped};

/// A reader's reach is so many times what it has read in a row.
const GROWTH: usize = 4;

/// A reach is fetched in about so many requests.
const REQUESTS: usize = 12;

/// Objects within a reach, which bounds the indexes of a reader whose filter matches nothing.
const OBJECTS_MAX: usize = 16;

/// The pause after a request that the store has not answered.
const RETRY_MS: u64 = 1000;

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
    /// Whether a reader has wanted it in this plan.
    is_wanted: bool,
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

    fn key(&self, end: Seq) -> Key {
        if self.is_index { Key::Index(end) } else { Key::Block(end) }
    }
}

/// What the broker can spare for a stream, in bytes of blocks.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    /// The reach of all its readers together.
    pub share: usize,
    /// It reads ahead while it has less than this.
    pub ahead: usize,
    /// It fetches what readers wait for while it has less than this.
    pub needed: usize,
    /// Nothing is kept for a reader that has not come to another block for so many milliseconds.
    pub patience_ms: u64,
}

/// The units that are in memory or on their way.
#[derive(Debug, Default)]
pub(in crate::stream) struct Fetched {
    slots: BTreeMap<Key, Slot>,
    tickets: u64,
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

    /// Returns whether it has the block of a message.
    pub(in crate::stream) fn has(&self, seq: Seq) -> bool {
        self.slots
            .range(Key::Block(seq.saturating_add(1))..)
            .next()
            .is_some_and(|(_, slot)| slot.first <= seq)
    }

    pub(super) fn next_ticket(&mut self) -> u64 {
        self.tickets += 1;
        self.tickets
    }

    /// Keeps a unit through this plan. Returns false if it has to be requested.
    fn keep(&mut self, key: Key) -> bool {
        self.slots.get_mut(&key).map(|slot| slot.is_wanted = true).is_some()
    }

    fn block_bytes(&self) -> usize {
        self.slots.range(Key::Block(0)..).map(|(_, slot)| slot.bytes).sum()
    }

    /// Keeps what is within a reader's reach, and appends the requests for the rest, each with whether the reader
    /// needs its first unit next.
    fn reach<'a>(
        &mut self,
        (reader, cursor): (&Reader, Seq),
        objects: impl Iterator<Item = Object<'a>>,
        reach: usize,
        lacking: &mut Vec<(Fetch, bool)>,
    ) {
        // Kafka's readers step back when a response has no room for what they have taken.
        let mut behind = 0;
        for (_, slot) in self.slots.range_mut(Key::Block(0)..=Key::Block(cursor)).rev() {
            behind += slot.bytes;
            if behind > reach / REQUESTS {
                break;
            }
            slot.is_wanted = true;
        }
        let (mut bytes, mut is_next) = (0, true);
        let mut objects = objects.take(OBJECTS_MAX).peekable();
        while let Some(object) = objects.next() {
            // A replay would otherwise stall for a round trip whenever its reach enters an object.
            let following = objects.peek().filter(|_| reach.saturating_mul(GROWTH) as u64 > object.bytes);
            for (object, is_needed) in [(&object, is_next)].into_iter().chain(following.zip(Some(false))) {
                if !self.keep(Key::Index(object.numbers.end)) {
                    lacking.push((Fetch::of_index(object), is_needed));
                }
            }
            let fetch = |units| Fetch { handle: object.handle.into(), units, is_index: false };
            let index = self.index(object.numbers.end).cloned();
            if index.is_none() {
                is_next = false;
                bytes += if reader.filter.is_some() { 0 } else { object.bytes as usize };
            }
            // The places that the last request spans, while it may grow.
            let mut open: Option<Range<u64>> = None;
            for (_, block) in index.iter().flat_map(|index| reader.wanted_in(index, cursor)) {
                if !is_next && bytes + block.bytes() > reach {
                    // A short request at the end of the reach waits until it is a whole one.
                    lacking.pop_if(|(_, is_needed)| open.is_some() && !*is_needed);
                    return;
                }
                let before = open.take().filter(|it| it.end == block.place.start);
                if !self.keep(Key::Block(block.numbers.end)) {
                    let unit = (block.numbers.clone(), block.place.clone());
                    match lacking.last_mut().filter(|_| before.is_some()) {
                        Some((last, _)) => last.units.push(unit),
                        None => lacking.push((fetch(vec![unit]), is_next)),
                    }
                    let spanned = before.map_or(block.place.start, |it| it.start)..block.place.end;
                    open = Some(spanned).filter(|it| ((it.end - it.start) as usize) < reach / REQUESTS);
                }
                (bytes, is_next) = (bytes + block.bytes(), false);
            }
            if !is_next && bytes >= reach {
                return;
            }
        }
    }

    /// Notes a request, up to the first unit that another one has. Returns the bytes of its blocks.
    fn request(&mut self, fetch: &mut Fetch) -> usize {
        let new =
            fetch.units.iter().take_while(|(it, _)| !self.slots.contains_key(&fetch.key(it.end))).count();
        fetch.units.truncate(new);
        let mut sum = 0;
        for (numbers, place) in &fetch.units {
            let bytes = (place.end - place.start) as usize;
            let slot = Slot { state: State::Requested, bytes, first: numbers.start, is_wanted: false };
            self.slots.insert(fetch.key(numbers.end), slot);
            sum += bytes;
        }
        if fetch.is_index { 0 } else { sum }
    }
}

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Returns whether [`Self::plan_fetches`] is due, once for each plan.
    #[inline]
    pub fn asks_for_fetches(&mut self) -> bool {
        self.fetched.is_stale && !std::mem::replace(&mut self.fetched.is_announced, true)
    }

    /// Returns the bytes of the blocks that are fetched or requested, and those of all such units.
    pub fn fetched_bytes(&self) -> (usize, usize) {
        (self.fetched.block_bytes(), self.fetched.slots.values().map(|slot| slot.bytes).sum())
    }

    /// Evicts what no reader wants, and appends the requests to be made. Returns whether a reader waits for room. It
    /// must be repeated after each [answer](Self::fetched), and now and then while there are [`Self::fetched_bytes`].
    pub fn plan_fetches(&mut self, room: Room, now_ms: u64, fetches: &mut Vec<Fetch>) -> bool {
        let mut fetched = std::mem::take(&mut self.fetched);
        (fetched.is_stale, fetched.is_announced) = (false, false);
        fetched
            .slots
            .retain(|_, it| !matches!(it.state, State::Refused(ms, _) if now_ms.abs_diff(ms) >= RETRY_MS));
        for tier in self.readers.values_mut().map(|reader| &mut reader.tier) {
            if std::mem::take(&mut tier.has_moved) || tier.ticket.is_some() {
                tier.moved_ms = Some(now_ms);
            }
            if tier.moved_ms.take_if(|ms| now_ms.abs_diff(*ms) > room.patience_ms).is_some() {
                tier.streak_bytes = 0;
            }
        }
        let is_active = |reader: &&Reader| {
            reader.tier.moved_ms.is_some()
                && reader.cursor.max(self.floor) < self.local_floor()
                && !matches!(reader.stopped, Some(Stopped::Failed(_)))
        };
        let (mut readers, mut lacking) =
            (Vec::from_iter(self.readers.values().filter(is_active)), Vec::new());
        readers.sort_unstable_by_key(|reader| reader.tier.ticket.unwrap_or(u64::MAX));
        for reader in &readers {
            let reach = reader.tier.streak_bytes.saturating_mul(GROWTH).min(room.share / readers.len());
            let cursor = reader.cursor.max(self.floor);
            fetched.reach((reader, cursor), self.objects_from(cursor), reach, &mut lacking);
        }
        fetched
            .slots
            .retain(|_, it| std::mem::take(&mut it.is_wanted) || matches!(it.state, State::Requested));
        let (mut bytes, mut lacks_room) = (fetched.block_bytes(), false);
        for (mut fetch, is_needed) in lacking {
            if bytes < if is_needed { room.needed } else { room.ahead } {
                bytes += fetched.request(&mut fetch);
                fetches.extend(Some(fetch).filter(|it| !it.units.is_empty()));
            } else {
                lacks_room |= is_needed;
            }
        }
        if lacks_room {
            // What a waiting reader has around its block must not keep that block out.
            self.readers.values_mut().for_each(|reader| reader.tier.streak_bytes = 0);
        }
        self.fetched = fetched;
        lacks_room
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
