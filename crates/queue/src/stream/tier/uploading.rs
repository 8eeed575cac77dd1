//! Decides what the leader uploads, and notes an object once its store has it.

use std::ops::Range;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::shares::{self, Share, UserNumber};

use super::{Index, Object, TieredBlock};
use crate::stream::Stream;
use crate::stream::table::KIND_OBJECT;

/// A small object waits so long for each small one that its stream has. So the first ones go at once, and a slow stream
/// does not pile up notes.
const SMALL_PAUSE_MS: u64 = 1000;
const SMALL_PAUSE_MS_MAX: u64 = 60 * 60 * 1000;

/// A small object with fewer bytes is *tiny*: its requests and its note cost more than the space that it frees.
const TINY_BYTES: u64 = 1 << 20;

/// A note has the shares of so many users, the largest first.
const SHARES_MAX: usize = 1000;

/// The messages of the next object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// Their numbers.
    pub numbers: Range<Seq>,
    /// About so many bytes of records.
    pub bytes: u64,
    is_small: bool,
    /// Whether the object is tiny, and only the age of its messages asks for it.
    pub is_tiny: bool,
}

/// An object that its store has verified.
#[derive(Debug)]
pub struct Uploaded {
    /// What it was made for.
    pub plan: Plan,
    /// Bytes of its records.
    pub bytes: u64,
    /// Its index, and the place of that.
    pub index: (Index, Range<u64>),
    /// What the store finds it by.
    pub handle: Vec<u8>,
}

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Returns the limits of bytes and of age, if the stream uploads.
    fn local_limits(&self) -> Option<(u64, u64)> {
        let (bytes, age_ms) = self.settings.local_limits()?;
        Some((bytes.unwrap_or(u64::MAX), age_ms.unwrap_or(u64::MAX)))
    }

    /// Returns the end, the bytes and the age of each local block, and then of each chunk that is in none.
    fn local_pieces(&self, now_ms: u64) -> impl Iterator<Item = (Seq, u64, u64)> {
        let floor = self.local_floor();
        let after_blocks =
            self.blocks.get(self.blocks.len().saturating_sub(1)).map_or(0, |last| last.end_seq());
        let stored =
            self.blocks.from(floor).map(|it| (it.first_seq, it.end_seq(), u64::from(it.bytes), it.first_ms));
        let recent = self.window.from(floor.max(after_blocks));
        let recent =
            recent.map(|it| (it.first_seq, it.end_seq(), it.chunk.bytes().len() as u64, it.first_ms()));
        stored.chain(recent).map(move |(first, end, bytes, ms)| {
            (end, bytes * (end - first.max(floor)) / (end - first), now_ms.saturating_sub(ms))
        })
    }

    /// Returns the bytes by which the local part exceeds its limits.
    pub fn upload_lag(&self, now_ms: u64) -> u64 {
        let Some((max_bytes, max_age_ms)) = self.local_limits() else { return 0 };
        let old = self.local_pieces(now_ms).take_while(|(.., age_ms)| *age_ms > max_age_ms);
        self.local_bytes().saturating_sub(max_bytes).max(old.map(|(_, bytes, _)| bytes).sum())
    }

    /// Returns the next object of about `most` bytes or less, if this is the leader and a local limit is exceeded.
    /// Three quarters of each limit stay, so that readers near the end are not sent to the store.
    /// The messages below `from` are being uploaded, and count as gone.
    /// A [tiny](Plan::is_tiny) object waits until `tiny_pause_ms` after the stream's last upload.
    pub fn plan_upload(&mut self, from: Seq, most: u64, tiny_pause_ms: u64, now_ms: u64) -> Option<Plan> {
        let (max_bytes, max_age_ms) = self.local_limits().filter(|_| self.may_note_object())?;
        let (first, mut local) = (self.local_floor().max(from), self.local_bytes());
        let (most, decided) = (most.min(self.retention.limits().segment_bytes), self.compactable_end());
        let tiny_bytes = if local > max_bytes { 0 } else { TINY_BYTES.min(most / 2) };
        let paused_ms = now_ms.abs_diff(self.table.tiered.uploaded_ms);
        let least_bytes = if paused_ms < tiny_pause_ms { tiny_bytes } else { 0 };
        if local < least_bytes {
            return None;
        }
        self.window.close_tail();
        let (mut end, mut taken) = (first, 0);
        for (piece_end, bytes, age_ms) in self.local_pieces(now_ms) {
            if piece_end <= first {
                local = local.saturating_sub(bytes);
                continue;
            }
            let is_due = local.saturating_sub(taken) > max_bytes || age_ms > max_age_ms;
            let is_spare =
                local.saturating_sub(taken + bytes) >= max_bytes / 4 * 3 || age_ms > max_age_ms / 4 * 3;
            if end >= decided || taken >= most || !(is_due || is_spare && end > first) {
                break;
            }
            (end, taken) = (piece_end.min(decided), taken + bytes);
        }
        let (is_small, is_tiny) = (taken < most / 2, taken < tiny_bytes);
        let pause_ms = (self.table.tiered.small_objects * SMALL_PAUSE_MS).min(SMALL_PAUSE_MS_MAX);
        let is_early =
            taken < least_bytes || is_small && (first > self.local_floor() || paused_ms < pause_ms);
        (end > first && !is_early).then_some(Plan { numbers: first..end, bytes: taken, is_small, is_tiny })
    }

    fn may_note_object(&self) -> bool {
        !self.is_following() && !self.table.has_proposed(KIND_OBJECT)
    }

    /// Returns whether an object can still continue the tiered part, once those before it are noted.
    pub fn wants(&self, plan: &Plan) -> bool {
        !self.is_following()
            && self.local_limits().is_some()
            && self.table.tiered.end <= plan.numbers.start
            && self.local_floor() < plan.numbers.end
    }

    /// Returns the numbers and the place of the first block that has numbers from `seq` on in a segment.
    pub fn stored_from(&self, seq: Seq) -> Option<(Range<Seq>, L)> {
        let block = self.blocks.at_or_after(seq).filter(|block| block.stored_end() > seq)?;
        Some((block.first_seq..block.stored_end(), block.stored?.0))
    }

    /// Returns the index of an object with these blocks.
    pub fn index_of(&self, Plan { numbers, .. }: &Plan, blocks: Vec<TieredBlock>) -> Index {
        let times = self.spans().take_while(|(first, _)| *first < numbers.end);
        Index {
            blocks,
            aborted: self.aborted_within(numbers),
            times: times.filter(|(_, [end, ..])| *end > numbers.start).collect(),
        }
    }

    /// Returns the users' shares of these stored messages, as a note has them.
    fn shares_within(&self, numbers: &Range<Seq>) -> Vec<u8> {
        let mut list: Vec<Share> = Vec::new();
        for block in self.blocks.from(numbers.start).take_while(|it| it.first_seq < numbers.end) {
            let (first, end) = (block.first_seq, block.end_seq());
            let count = end.min(numbers.end).saturating_sub(first.max(numbers.start));
            let bytes = u64::from(block.bytes) * count / (end - first);
            block.shares.divide(bytes, |user, part| shares::add(&mut list, user, part as u32));
        }
        write_shares(list)
    }

    /// Notes an object, and returns false unless it continues the tiered part now. [`Self::take_notes`] has the
    /// changes, which must be logged all or none.
    pub fn note_object(&mut self, uploaded: &Uploaded, now_ms: u64, wakes: &mut Vec<W>) -> bool {
        let Uploaded { plan, bytes, index: (index, place), handle } = uploaded;
        if !self.wants(plan) || !self.may_note_object() || plan.numbers.start > self.local_floor() {
            return false;
        }
        let shares = self.shares_within(&plan.numbers);
        let object = Object {
            bytes: *bytes,
            uploaded_ms: now_ms,
            is_small: plan.is_small,
            shares: &shares,
            ..index.object(plan.numbers.clone(), place.clone(), handle)
        };
        let note = object.note();
        self.table.set(&note.key, note.value);
        self.publishers.note_within(&plan.numbers);
        if !self.is_replicated() {
            self.replace_by(&object, wakes);
        }
        true
    }
}

/// Returns the users' shares in the form of a note.
pub(super) fn write_shares(mut list: Vec<Share>) -> Vec<u8> {
    list.retain(|share| share.user != UserNumber::NONE);
    list.sort_unstable_by_key(|share| std::cmp::Reverse(share.bytes));
    list.truncate(SHARES_MAX);
    list.iter().flat_map(|it| it.user.0.to_le_bytes().into_iter().chain(it.bytes.to_le_bytes())).collect()
}
