//! Finds a reader's next tiered message among what was fetched.

use std::ops::Range;
use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Chunk;

use super::fetching::{Key, State};
use super::{Index, TieredBlock, Unit};
use crate::delivery::consumers::ConsumerId;
use crate::stream::Stream;
use crate::stream::reader::{Reader, Stopped};
use crate::stream::unpacking::Unreadable;

/// What a reader has done in the tiered part.
#[derive(Clone, Debug, Default)]
pub(in crate::stream) struct TierReader {
    /// Whether it is to be woken by a fetch.
    pub(in crate::stream) is_waiting: bool,
    /// Its place in line, once it has needed one. It keeps that through a rest, until it gets a block.
    pub(super) ticket: Option<u64>,
    is_impatient: bool,
    /// The end of the last block that it has entered.
    entered: Seq,
    /// Bytes of the blocks that it has entered in a row, by which its read-ahead grows.
    pub(super) streak_bytes: usize,
    /// Bytes of the blocks that it has entered since the last plan, and when the last of them had arrived.
    pub(super) entered_bytes: usize,
    pub(super) arrived_ms: u64,
    /// Where the last plan saw it, or where it has begun since. It has read on from there without a jump.
    pub(super) planned: Option<Seq>,
    /// Whether it has entered a block or begun or ended a wait since the last plan, and when it last had.
    pub(super) has_moved: bool,
    pub(super) moved_ms: Option<u64>,
}

impl TierReader {
    /// Ends its read-ahead, because it was put elsewhere.
    pub(in crate::stream) fn start_anew(&mut self) {
        (self.entered, self.streak_bytes, self.planned) = (0, 0, None);
    }
}

/// Where a tiered message is.
pub(in crate::stream) enum Located {
    /// In a fetched block with these numbers. The reader must look again at `below`.
    In { numbers: Range<Seq>, chunk: Arc<Chunk>, below: Seq },
    /// The reader wants none before this number.
    After(Seq),
    /// In a unit that has not arrived.
    Absent,
    /// In one that cannot be read.
    Failed(Unreadable),
}

impl Reader {
    /// Returns the blocks from `seq` on that may have messages for it, each with the first number to look at.
    pub(super) fn wanted_in<'a>(
        &self,
        index: &'a Index,
        seq: Seq,
    ) -> impl Iterator<Item = (Seq, &'a TieredBlock)> {
        let blocks = index.blocks_from(seq).iter();
        let blocks = blocks.skip_while(|block| self.not_before_ms.is_some_and(|ms| block.last_ms < ms));
        let matches =
            |block: &&TieredBlock| self.filter.as_ref().is_none_or(|it| it.may_match(&block.summary));
        blocks.filter(matches).filter_map(move |block| {
            let mut next = seq.max(block.numbers.start);
            while next < block.numbers.end {
                match self.aborted_in(index, next) {
                    Some((first, last)) if first <= next => next = last.saturating_add(1),
                    _ => return Some((next, block)),
                }
            }
            None
        })
    }

    fn aborted_in(&self, index: &Index, seq: Seq) -> Option<(Seq, Seq)> {
        index.aborted_from(seq).filter(|_| !self.is_uncommitted)
    }
}

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Looks for the tiered message `seq` on behalf of a reader.
    pub(super) fn locate(&self, reader: &Reader, seq: Seq) -> Located {
        let object = match self.object_with(seq) {
            Ok(object) => object,
            Err(failure) => return Located::Failed(failure),
        };
        let lacking = |state: Option<&State>, numbers: &Range<Seq>| match state {
            Some(State::Refused(..)) if !reader.tier.is_impatient => Located::Absent,
            Some(State::Failed(text) | State::Refused(_, text)) => {
                Located::Failed(Unreadable { numbers: numbers.clone(), error: text.clone() })
            }
            _ => Located::Absent,
        };
        let index = match self.fetched.get(Key::Index(object.numbers.end)) {
            Some(State::Here(Unit::Index(index))) => index,
            other => return lacking(other, &object.numbers),
        };
        let numbers = match reader.wanted_in(index, seq).next() {
            Some((next, block)) if next == seq => block.numbers.clone(),
            later => return Located::After(later.map_or(object.numbers.end, |(next, _)| next)),
        };
        let below = reader.aborted_in(index, seq).map_or(numbers.end, |(first, _)| first.min(numbers.end));
        match self.fetched.get(Key::Block(numbers.end)) {
            Some(State::Here(Unit::Block(chunk))) => Located::In { numbers, chunk: chunk.clone(), below },
            other => lacking(other, &numbers),
        }
    }

    /// Like [`Self::locate`], and moves the reader there, puts it in line or stops it.
    pub(in crate::stream) fn enter_tiered(&mut self, id: ConsumerId, seq: Seq) -> Located {
        let located = self.readers.get(&id).map_or(Located::Absent, |reader| self.locate(reader, seq));
        let Some(reader) = self.readers.get_mut(&id) else { return located };
        let was_waiting = std::mem::take(&mut reader.tier.is_waiting) && reader.tier.planned == Some(seq);
        reader.tier.planned.get_or_insert(seq);
        reader.tier.ticket.take_if(|_| !matches!(located, Located::Absent));
        (reader.cursor, reader.stopped) = (seq, None);
        match &located {
            Located::In { numbers, .. } if numbers.end == reader.tier.entered => return located,
            Located::In { numbers, chunk, .. } => {
                (reader.tier.entered, reader.tier.arrived_ms) =
                    (numbers.end, self.fetched.arrived_ms(numbers.end));
                reader.tier.entered_bytes = reader.tier.entered_bytes.saturating_add(chunk.bytes().len());
                reader.tier.streak_bytes = reader.tier.streak_bytes.saturating_add(chunk.bytes().len());
            }
            Located::After(next) => {
                // A filter that rules out whole objects needs their indexes ahead.
                reader.tier.streak_bytes = reader.tier.streak_bytes.max(1);
                reader.through(*next);
            }
            Located::Absent if was_waiting => {
                reader.tier.is_waiting = true;
                return located;
            }
            Located::Absent => reader.tier.is_waiting = true,
            Located::Failed(failure) => reader.stopped = Some(Stopped::Failed(Box::new(failure.clone()))),
        }
        (reader.tier.has_moved, self.fetched.is_stale) = (true, true);
        located
    }

    /// Returns where a reader begins that wants what was received at or after `ms`, if that may be tiered.
    pub(in crate::stream) fn tiered_since(&self, ms: u64) -> Option<Seq> {
        let mut objects = self.objects().take_while(|_| self.table.tiered.last_ms >= ms);
        objects.find(|object| object.last_ms >= ms).map(|object| object.numbers.start)
    }

    /// Wakes the readers in line that need not wait any more.
    pub(in crate::stream) fn resume_tiered(&mut self, wakes: &mut Vec<W>) {
        let is_served = |reader: &Reader| {
            reader.cursor < self.floor || !matches!(self.locate(reader, reader.cursor), Located::Absent)
        };
        let served = self.readers.iter().filter(|(_, reader)| reader.tier.is_waiting && is_served(reader));
        for id in served.map(|(id, _)| *id).collect::<Vec<_>>() {
            if let Some(reader) = self.readers.get_mut(&id) {
                (reader.tier.is_waiting, reader.tier.has_moved) = (false, true);
            }
            wakes.extend(self.consumers.run(id));
        }
    }

    /// Lets an outage of the store stop a reader, as damage does. That suits one that a request is waiting for.
    pub fn make_impatient(&mut self, id: ConsumerId) {
        if let Some(reader) = self.readers.get_mut(&id) {
            reader.tier.is_impatient = true;
        }
    }

    /// Stops a reader that waits for a fetch, on a broker that cannot make any.
    pub fn refuse_fetch(&mut self, id: ConsumerId, reason: &str) {
        let end = self.local_floor();
        if let Some(reader) = self.readers.get_mut(&id)
            && std::mem::take(&mut reader.tier.is_waiting)
        {
            let failure = Unreadable { numbers: reader.cursor..end, error: reason.to_owned() };
            reader.stopped = Some(Stopped::Failed(Box::new(failure)));
        }
    }
}
