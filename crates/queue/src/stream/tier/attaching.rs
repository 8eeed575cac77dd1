//! Continues a restored stream with objects that were uploaded after its backup. The notes that the original stream had
//! of those objects are rebuilt from their content.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::{Chunk, Received, shares};
use posthouse_model::message::record::FLAG_MOVED;

use super::uploading::write_shares;
use super::{ABORTED_KEPT, Index, Object};
use crate::durable::DurableQueue;
use crate::notes::{self, Note, Remembered};
use crate::publisher_names::publishing_of_record;
use crate::stream::table::{KIND_ABORTED, KIND_OPEN, number_in};

/// Why an object does not continue a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Misfit {
    /// The units are not blocks followed by their index.
    Malformed,
    /// The stream has had other messages at these offsets, because it lost messages and used their offsets again.
    OtherHistory,
}

/// The objects that were added to a restored stream so far.
#[derive(Debug)]
pub struct Continuation<'a, L> {
    restored: &'a DurableQueue<L>,
    /// The end of the tiered part in the backup.
    tiered_end: Seq,
    /// From the end of the tiered part to the first offset that is neither tiered nor removed.
    next_start: RangeInclusive<Seq>,
    /// When the last tiered message was received.
    last_ms: u64,
    objects: Vec<Note>,
    /// The aborted runs among the last [`ABORTED_KEPT`] offsets.
    aborted: Vec<(Seq, Seq)>,
    /// The highest publishing id of each publisher, and the offset of that message.
    publishers: BTreeMap<Vec<u8>, (u64, Seq)>,
}

impl<'a, L: Copy> Continuation<'a, L> {
    /// Begins after the tiered part of a stream, whose chunks must be [closed](DurableQueue::close).
    pub fn of(restored: &'a DurableQueue<L>, initial_offset: Seq) -> Self {
        let newest = restored.notes().filter_map(|(key, value)| Object::of_note(key, value)).last();
        let (tiered_end, last_ms) = newest.map_or((0, 0), |object| (object.numbers.end, object.last_ms));
        let publishers = restored.notes().filter_map(|(key, value)| match notes::read(key, value)? {
            Remembered::Publisher(name, id, seq) => Some((name.to_vec(), (id, seq))),
            Remembered::Offset(..) => None,
        });
        let first_local = restored.chunks().next().map_or(initial_offset, |chunk| chunk.first_seq);
        let floor = restored.recorded_floor().max(initial_offset.min(first_local));
        Self {
            restored,
            tiered_end,
            next_start: tiered_end..=tiered_end.max(floor),
            last_ms,
            objects: Vec::new(),
            aborted: Vec::new(),
            publishers: publishers.collect(),
        }
    }

    /// Lets a stream without any messages begin at a later offset. The caller must remove the offsets below it.
    pub fn skip_to(&mut self, offset: Seq) {
        self.next_start = offset..=offset;
    }

    /// Returns the offsets at which the next object may begin.
    pub fn next_start(&self) -> RangeInclusive<Seq> {
        self.next_start.clone()
    }

    /// Returns the offset after the tiered part.
    pub fn end(&self) -> Seq {
        *self.next_start.end()
    }

    /// Adds the next object, given the place and the content of each unit. An object that `may_be_older` than the
    /// stream's messages must prove by its times that it follows them.
    ///
    /// # Errors
    /// The object does not fit, and nothing has changed.
    pub fn add(
        &mut self,
        numbers: Range<Seq>,
        handle: &[u8],
        mut units: Vec<(Range<u64>, Vec<u8>)>,
        may_be_older: bool,
    ) -> Result<(), Misfit> {
        let (place, index) = units.pop().ok_or(Misfit::Malformed)?;
        let index = Index::read(&index).ok_or(Misfit::Malformed)?;
        if !index.blocks.iter().map(|block| &block.place).eq(units.iter().map(|(place, _)| place)) {
            return Err(Misfit::Malformed);
        }
        let chunks: Option<Vec<_>> = units.into_iter().map(|(_, bytes)| Chunk::parse(bytes)).collect();
        let (chunks, object) = (chunks.ok_or(Misfit::Malformed)?, index.object(numbers, place, handle));
        let first_ms = chunks.iter().map(|chunk| chunk.received().first_ms).min().unwrap_or(0);
        if self.contradicts(&object.numbers, Received { first_ms, last_ms: object.last_ms })
            || (may_be_older && object.last_ms < self.last_ms)
        {
            return Err(Misfit::OtherHistory);
        }
        let (mut bytes, mut users, end) = (0, Vec::new(), object.numbers.end);
        for (block, chunk) in index.blocks.iter().zip(&chunks) {
            let size = chunk.bytes().len() as u64;
            bytes += size;
            chunk.shares().divide(size, |user, part| shares::add(&mut users, user, part as u32));
            self.recall_publishers(block.numbers.start, chunk);
        }
        self.aborted.extend(&index.aborted);
        self.aborted.retain(|(_, last)| *last >= end.saturating_sub(ABORTED_KEPT));
        (self.next_start, self.last_ms) = (end..=end, object.last_ms);
        self.objects.push(Object { bytes, shares: &write_shares(users), ..object }.note());
        Ok(())
    }

    /// Returns whether the stream has local messages at these offsets, and has received all of them at other times.
    fn contradicts(&self, numbers: &Range<Seq>, times: Received) -> bool {
        let local = self.restored.chunks().filter(|chunk| chunk.live() > 0);
        let mut shared =
            local.filter(|chunk| chunk.first_seq < numbers.end && numbers.start < chunk.end()).peekable();
        let is_apart = |other: Received| other.last_ms < times.first_ms || times.last_ms < other.first_ms;
        shared.peek().is_some() && shared.all(|chunk| is_apart(chunk.received))
    }

    fn recall_publishers(&mut self, first_seq: Seq, chunk: &Chunk) {
        for record in chunk.records().filter(|record| record.flags() & FLAG_MOVED == 0) {
            if let Some((name, id)) = publishing_of_record(&record) {
                let highest = self.publishers.entry(name.to_vec()).or_default();
                *highest = (id, first_seq + Seq::from(record.delta())).max(*highest);
            }
        }
    }

    /// Returns the notes to apply, once the objects cover all local messages. `amended` has the keys of the notes that
    /// the restore sets before these.
    ///
    /// Only decided messages are uploaded, so the objects overrule what the backup says about transactions.
    pub fn finish(self, amended: &[&[u8]]) -> Vec<Note> {
        let last_offset = self.end().saturating_sub(1);
        let keys = self.restored.notes().map(|(key, _)| key).chain(amended.iter().copied());
        let outdated = keys.filter(|key| match key.first() {
            Some(&KIND_ABORTED) => number_in(key) >= Some(self.tiered_end),
            kind => kind == Some(&KIND_OPEN),
        });
        let mut notes: Vec<_> = outdated.map(|key| Note { key: key.to_vec(), value: Vec::new() }).collect();
        notes.extend(self.objects);
        notes.extend(self.aborted.iter().map(|&(first, last)| Note::aborted(first, last.min(last_offset))));
        notes.extend(self.publishers.iter().map(|(name, &(id, seq))| Note::publisher(name, id, seq)));
        notes
    }
}
