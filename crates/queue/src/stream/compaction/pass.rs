//! One pass of compaction. It locks its stream only briefly, and its [`Owner`] reads and writes.

use std::hash::BuildHasher;
use std::sync::Arc;

use hashbrown::HashMap;
use posthouse_model::field::raw_table::RawValue;
use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::chunk::bitmap::SeqBitmap;
use posthouse_model::message::props::HeaderView;
use posthouse_model::message::record::Record;
use posthouse_model::queue_settings::topic::{KEY_HEADER, TOMBSTONE_HEADER};

use super::Plan;
use super::rewrite::{Rewrite, Rewriting};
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

    /// Writes the chunks, if it has segments, and calls [`Stream::replace_compacted`] while no block is being moved.
    fn replace(&mut self, rewrite: Rewrite) -> Option<()>;
}

/// The newest number of each key, by 128 bits of the key's hash.
#[derive(Debug)]
pub struct Keys<S> {
    hashers: [S; 2],
    max_keys: usize,
    newest: HashMap<[u64; 2], Seq, foldhash::fast::FixedState>,
}

impl<S: BuildHasher> Keys<S> {
    /// Creates a table of up to `max_keys` entries of 25 bytes. The hashers must have secret and different keys,
    /// because a collision removes another key's value.
    pub fn new(hashers: [S; 2], max_keys: usize) -> Self {
        Self { hashers, max_keys, newest: HashMap::default() }
    }

    fn hash(&self, key: &[u8]) -> [u64; 2] {
        self.hashers.each_ref().map(|hasher| hasher.hash_one(key))
    }

    /// Notes the newest message of a key. Returns false if the table is full.
    fn note(&mut self, key: &[u8], seq: Seq) -> bool {
        let hash = self.hash(key);
        let fits = self.newest.len() < self.max_keys || self.newest.contains_key(&hash);
        if fits {
            self.newest.insert(hash, seq);
        }
        fits
    }

    fn has_later(&self, key: &[u8], seq: Seq) -> bool {
        self.newest.get(&self.hash(key)).is_some_and(|newest| *newest > seq)
    }
}

/// A block, or without segments a chunk of the window.
struct Piece {
    first_seq: Seq,
    end_seq: Seq,
    chunk: Arc<Chunk>,
    /// The numbers, less the first, of messages that are aborted or below the floor.
    void: SeqBitmap,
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
        for record in piece.chunk.records() {
            let seq = piece.first_seq + Seq::from(record.delta());
            if !(plan.dirty_from..plan.end).contains(&seq) || piece.void.get(record.delta()) {
                continue;
            }
            let is_young = record.received_ms() > plan.until_ms;
            if is_young || key_of(&record).is_some_and(|(key, _)| !keys.note(key, seq)) {
                return Some(seq);
            }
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
    while let Some(Piece { first_seq, end_seq, chunk, void }) = read(owner, plan, next)? {
        let mut removed = void;
        for record in chunk.records() {
            let seq = first_seq + Seq::from(record.delta());
            let Some((key, is_tombstone)) = key_of(&record).filter(|_| seq < plan.end) else { continue };
            if keys.has_later(key, seq) || is_tombstone && seq < plan.tombstones_below {
                removed.set(record.delta());
            }
            has_new_tombstones |= is_tombstone && seq >= plan.dirty_from && !removed.get(record.delta());
        }
        if let Some(rewrite) = rewriting.add((first_seq, end_seq), &chunk, &removed) {
            owner.replace(rewrite)?;
        }
        next = end_seq;
    }
    if let Some(rewrite) = rewriting.take() {
        owner.replace(rewrite)?;
    }
    Some(has_new_tombstones)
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
fn key_of<'a>(record: &Record<'a>) -> Option<(&'a [u8], bool)> {
    let headers = HeaderView::parse(record.header()).ok()?.headers()?;
    let (RawValue::LongStr(key) | RawValue::Bytes(key)) = headers.get(KEY_HEADER.as_bytes())? else {
        return None;
    };
    let is_marked = || matches!(headers.get(TOMBSTONE_HEADER.as_bytes()), Some(RawValue::Bool(true)));
    Some((key, record.body().is_empty() && is_marked()))
}
