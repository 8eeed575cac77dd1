//! One pass of compaction. It locks its stream only briefly, and its [`Owner`] reads and writes.

use std::hash::BuildHasher;
use std::sync::Arc;

use posthouse_model::field::raw_table::RawValue;
use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::bitmap::SeqBitmap;
use posthouse_model::message::chunk::{Chunk, ChunkBuilder};
use posthouse_model::message::pack::Pack;
use posthouse_model::message::props::HeaderView;
use posthouse_model::message::record::Record;
use posthouse_model::queue_settings::topic::{KEY_HEADER, TOMBSTONE_HEADER};

use super::rewrite::{Rewrite, Rewriting};
use super::{Keys, Plan};
use crate::durable::Source;
use crate::stream::Stream;

/// The owner of a stream that is compacted. Whenever it returns `None` the pass ends, and a later one begins anew.
pub trait Owner<L, W> {
    /// Returns milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;

    /// Returns whether it has segments. Otherwise all messages are in the window.
    fn has_segments(&self) -> bool;

    /// Locks the stream.
    fn with_stream<R>(&mut self, change: impl FnOnce(&mut Stream<L, W>) -> R) -> Option<R>;

    /// Writes all messages to segments that are in none.
    fn store_window(&mut self) -> Option<()>;

    /// Reads a block.
    fn read(&mut self, first_seq: Seq, location: L) -> Option<Arc<Chunk>>;

    /// [Unpacks](posthouse_model::message::pack::Unpack) a pack. A pass has one unpacked at a time.
    fn unpack(&mut self, pack: &Record<'_>) -> Option<Chunk>;

    /// Returns what is to be stored for some of the messages that a pack was unpacked to. They keep their deltas.
    fn repack(&mut self, pack: &Record<'_>, kept: Chunk) -> Option<Chunk>;

    /// Learns how many bytes the table of keys takes.
    fn count_table(&mut self, bytes: usize);

    /// Writes the chunks, if it has segments, and calls [`Stream::replace_compacted`] while no block is being moved.
    fn replace(&mut self, rewrite: Rewrite) -> Option<()>;
}

/// A block, or without segments a chunk of the window.
struct Piece {
    first_seq: Seq,
    end_seq: Seq,
    chunk: Arc<Chunk>,
    /// The numbers, less the first, of messages that are aborted or below the floor.
    void: SeqBitmap,
}

impl Piece {
    fn is_void(&self, seq: Seq) -> bool {
        self.void.get((seq - self.first_seq) as u32)
    }
}

/// Makes a pass over a stream, if one is due. Returns whether it has completed one.
pub fn compact<L: Copy, W: Clone>(owner: &mut impl Owner<L, W>, mut keys: Keys<impl BuildHasher>) -> bool {
    let mut pass = || {
        let now_ms = owner.now_ms();
        let mut plan = owner.with_stream(|stream| stream.plan_compaction(now_ms))??;
        if owner.has_segments() {
            owner.store_window()?;
            owner.with_stream(|stream| {
                stream.compaction.is_of(&plan.token).then(|| stream.seal(&mut plan))
            })??;
        }
        plan.end = note_keys(owner, &plan, &mut keys)?;
        if plan.end == plan.dirty_from && plan.tombstones_below == 0 {
            return None;
        }
        let has_new_tombstones = rewrite(owner, &plan, &keys)?;
        let now_ms = owner.now_ms();
        owner.with_stream(|stream| {
            stream.compaction.is_of(&plan.token).then(|| {
                stream.compaction.end(&plan, has_new_tombstones, now_ms);
                stream.retention.join_below(plan.end);
            })
        })?
    };
    pass().is_some()
}

/// Notes the keys of the messages that were never compacted. Returns the number before which it has stopped.
fn note_keys<L: Copy, W: Clone>(
    owner: &mut impl Owner<L, W>,
    plan: &Plan,
    keys: &mut Keys<impl BuildHasher>,
) -> Option<Seq> {
    let mut next = plan.dirty_from;
    while let Some(piece) = read(owner, plan, next)? {
        let mut stop_at = |seq: Seq, message: &Record<'_>| {
            let counts = (plan.dirty_from..plan.end).contains(&seq) && !piece.is_void(seq);
            let is_young = message.received_ms() > plan.until_ms;
            (counts && (is_young || key_of(message).is_some_and(|(key, _)| !keys.note(key, seq))))
                .then_some(seq)
        };
        let mut stop = None;
        for (seq, record) in numbered(piece.first_seq, &piece.chunk) {
            if stop.is_some() || seq >= plan.end {
                break;
            } else if !record.is_packed() {
                stop = stop_at(seq, &record);
            } else if seq + Seq::from(record.span()) > plan.dirty_from {
                stop =
                    numbered(seq, &owner.unpack(&record)?).find_map(|(seq, message)| stop_at(seq, &message));
            }
        }
        owner.count_table(keys.memory_bytes());
        if stop.is_some() {
            return stop;
        }
        next = piece.end_seq;
    }
    Some(plan.end)
}

/// Rewrites the blocks. Returns whether tombstones are left that no earlier pass has seen.
fn rewrite<L: Copy, W: Clone>(
    owner: &mut impl Owner<L, W>,
    plan: &Plan,
    keys: &Keys<impl BuildHasher>,
) -> Option<bool> {
    let mut rewriting = Rewriting::new(plan.token.clone(), owner.has_segments());
    let (mut next, mut has_new_tombstones) = (0, false);
    while let Some(piece) = read(owner, plan, next)? {
        let mut is_needed = |seq: Seq, message: &Record<'_>| {
            let Some((key, is_tombstone)) = key_of(message).filter(|_| seq < plan.end) else { return true };
            let is_obsolete = keys.has_later(key, seq) || is_tombstone && seq < plan.tombstones_below;
            has_new_tombstones |= is_tombstone && seq >= plan.dirty_from && !is_obsolete;
            !is_obsolete
        };
        let kept = sift(owner, &piece, |seq, message| !piece.is_void(seq) && is_needed(seq, message))?;
        if let Some(rewrite) = rewriting.add((piece.first_seq, piece.end_seq), &piece.chunk, &kept) {
            owner.replace(rewrite)?;
        }
        next = piece.end_seq;
    }
    if let Some(rewrite) = rewriting.take() {
        owner.replace(rewrite)?;
    }
    Some(has_new_tombstones)
}

/// Returns the messages of a piece that stay. A pack keeps its bytes, unless some are those of removed messages.
fn sift<L, W>(
    owner: &mut impl Owner<L, W>,
    piece: &Piece,
    mut stays: impl FnMut(Seq, &Record<'_>) -> bool,
) -> Option<Chunk> {
    let mut kept = ChunkBuilder::with_capacity(piece.chunk.bytes().len());
    for (seq, record) in numbered(piece.first_seq, &piece.chunk) {
        let Some(pack) = Pack::of(&record) else {
            if stays(seq, &record) {
                kept.copy_record(record.bytes());
            }
            continue;
        };
        let (messages, mut removed) = (owner.unpack(&record)?, SeqBitmap::new(pack.span));
        for (_, message) in numbered(seq, &messages).filter(|(seq, message)| !stays(*seq, message)) {
            removed.set(message.delta());
        }
        if removed.count() == 0 && pack.is_whole() {
            kept.copy_record(record.bytes());
        } else if removed.count() < messages.count() {
            let rest = messages.without(&removed);
            drop(messages);
            for new in owner.repack(&record, rest)?.records() {
                kept.copy_record_as(new.bytes(), record.delta() + new.delta());
            }
        }
    }
    Some(kept.finish())
}

/// Returns a chunk's records, each with its first number.
pub(super) fn numbered(first_seq: Seq, chunk: &Chunk) -> impl Iterator<Item = (Seq, Record<'_>)> {
    chunk.records().map(move |record| (first_seq + Seq::from(record.delta()), record))
}

/// Reads the first piece with numbers from `next` on, unless those of the pass are exhausted.
#[expect(clippy::option_option, reason = "the outer one ends the pass, like every result of an owner")]
fn read<L: Copy, W: Clone>(owner: &mut impl Owner<L, W>, plan: &Plan, next: Seq) -> Option<Option<Piece>> {
    let has_segments = owner.has_segments();
    let found = owner.with_stream(|stream| {
        stream.compaction.is_of(&plan.token).then(|| stream.find_piece(plan, next, has_segments))
    });
    let Some((first_seq, end_seq, source, void)) = found?? else { return Some(None) };
    let chunk = match source {
        Source::Memory(chunk) => chunk,
        Source::Block(location) => owner.read(first_seq, location)?,
    };
    Some(Some(Piece { first_seq, end_seq, chunk, void }))
}

impl<L: Copy, W: Clone> Stream<L, W> {
    fn find_piece(
        &mut self,
        plan: &Plan,
        next: Seq,
        has_segments: bool,
    ) -> Option<(Seq, Seq, Source<L>, SeqBitmap)> {
        let next = Some(next.max(self.floor)).filter(|next| *next < plan.end)?;
        let (first_seq, end_seq, source) = if has_segments {
            let block =
                self.blocks.at_or_after(next).filter(|it| self.compaction.has_sealed(it.first_seq))?;
            (block.first_seq, block.end_seq(), Source::Block(block.stored?.0))
        } else {
            let recent = self.window.at_or_after(next)?;
            (recent.first_seq, recent.end_seq(), Source::Memory(recent.chunk.clone()))
        };
        if first_seq >= plan.end {
            return None;
        }
        let delta = |seq: Seq| (seq.clamp(first_seq, end_seq) - first_seq) as u32;
        let mut void = SeqBitmap::new(delta(end_seq));
        void.set_range(0, delta(self.floor));
        let mut seq = first_seq.max(plan.dirty_from);
        while let Some((first, last)) =
            self.aborted_from(seq).filter(|(first, _)| *first < end_seq.min(plan.end))
        {
            void.set_range(delta(first), delta(plan.end.min(last + 1)));
            seq = last + 1;
        }
        Some((first_seq, end_seq, source, void))
    }
}

/// Returns a message's key, and whether it is a tombstone.
pub fn key_of<'a>(record: &Record<'a>) -> Option<(&'a [u8], bool)> {
    let headers = HeaderView::parse(record.header()).ok()?.headers()?;
    let (RawValue::LongStr(key) | RawValue::Bytes(key)) = headers.get(KEY_HEADER.as_bytes())? else {
        return None;
    };
    let is_marked = || matches!(headers.get(TOMBSTONE_HEADER.as_bytes()), Some(RawValue::Bool(true)));
    Some((key, record.body().is_empty() && is_marked()))
}
