//! A reader of a stream: its position, which only it moves, and its filter.

use std::sync::Arc;

use posthouse_model::ids::{Lsn, Seq};
use posthouse_model::message::chunk::{Chunk, Place};
use posthouse_model::message::pack::{Form, Pack};
use posthouse_model::message::record::Record;
use posthouse_model::queue_record::attempts::Attempts;
use posthouse_model::text::selector::{Selector, Steps};

use super::filter::Filter;
use super::offsets::Tracking;
use super::pack_terms::PackTerms;
use super::tier::TierReader;
use super::unpacking::{Unpacking, Unreadable};
use crate::delivery::run::{Limits, Run};

#[derive(Clone, Debug, Default)]
pub(super) struct Reader {
    /// The number of the next message to look at.
    pub(super) cursor: Seq,
    /// Where that one is in the chunk that begins at the given number, where known.
    pub(super) place: Option<(Seq, Place)>,
    pub(super) filter: Option<Filter>,
    pub(super) selector: Option<Box<Selector>>,
    /// Messages received earlier are passed over.
    pub(super) not_before_ms: Option<u64>,
    /// The cursor has yet to be set to what was received at or after this time.
    pub(super) seek_ms: Option<u64>,
    /// The block that must be read for it, or that it is in the middle of.
    pub(super) claim: Option<Seq>,
    /// The block whose summary does not rule out what the reader wants.
    pub(super) checked: Option<Seq>,
    /// The messages that a named reader has not settled.
    pub(super) tracking: Option<Box<Tracking>>,
    /// It also gets the messages of open and aborted transactions.
    pub(super) is_uncommitted: bool,
    /// The position of the log at which it will be woken.
    pub(super) awaited: Lsn,
    /// The packs that it can use as they are.
    pub(super) packs: Option<PackTerms>,
    /// The end of the last pack that it could not use.
    pub(super) unpacks_below: Seq,
    pub(super) stopped: Option<Stopped>,
    pub(super) tier: TierReader,
}

/// Why a reader does not get the messages at its cursor.
#[derive(Clone, Debug)]
pub(super) enum Stopped {
    AtPack(Arc<Unpacking>),
    Failed(Box<Unreadable>),
}

/// The rest of the limits while messages are taken.
#[derive(Clone, Copy, Debug)]
pub(super) struct Left {
    pub(super) limits: Limits,
    /// Bytes of messages that may be passed over, so that the lock is not held for long.
    pub(super) passed_over: usize,
    /// Something was taken.
    pub(super) took: bool,
    /// The walk through a chunk ends before this number.
    pub(super) below: Seq,
}

impl Left {
    /// Returns whether a record of so many messages and bytes is too much.
    fn refuses(&self, messages: u32, bytes: usize) -> bool {
        self.limits.messages == 0
            || (self.took && (bytes > self.limits.bytes || messages > self.limits.messages))
    }

    fn take(&mut self, messages: u32, bytes: usize) {
        self.limits.messages = self.limits.messages.saturating_sub(messages);
        self.limits.bytes = self.limits.bytes.saturating_sub(bytes);
        self.took = true;
    }
}

/// Whether a chunk was read to its end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Walked {
    /// It was, or up to [`Left::below`]; the cursor is there.
    Through,
    /// A limit was reached.
    Limit,
    /// The cursor is in the pack that starts at this offset, which must be unpacked.
    ToPack(u32),
}

impl Reader {
    /// Takes from a chunk that covers `first_seq..end_seq`, the cursor among them.
    pub(super) fn walk(
        &mut self,
        (first_seq, end_seq): (Seq, Seq),
        chunk: &Arc<Chunk>,
        left: &mut Left,
        runs: &mut Vec<Run>,
    ) -> Walked {
        let known =
            self.place.filter(|(of, place)| *of == first_seq && self.cursor <= of + Seq::from(place.delta));
        let delta = self.cursor.saturating_sub(first_seq) as u32;
        let Some(place) = known.map(|(_, place)| place).or_else(|| chunk.find(delta)) else {
            return self.through(end_seq);
        };
        if chunk.has_packs() {
            return self.pick((first_seq, end_seq), chunk, (place, place), left, runs);
        }
        let rest = (end_seq - first_seq) as u32 - place.delta;
        let rest_bytes = chunk.bytes().len() - place.offset as usize;
        let takes_all = self.filter.is_none() && self.selector.is_none() && self.not_before_ms.is_none();
        let has_holes = Seq::from(chunk.count()) < end_seq - first_seq;
        let fits = end_seq <= left.below && rest <= left.limits.messages && rest_bytes <= left.limits.bytes;
        if takes_all && !has_holes && fits {
            left.take(rest, rest_bytes);
            runs.push(run(chunk, first_seq, place, rest));
            return self.through(end_seq);
        }
        // The index spares a walk through most records.
        let most = left
            .below
            .saturating_sub(first_seq)
            .min(u64::from(place.delta) + u64::from(left.limits.messages));
        let last_offset = (place.offset as usize).saturating_add(left.limits.bytes);
        let indexed = chunk.indexed_within(most.try_into().unwrap_or(u32::MAX), last_offset);
        let skipped_to =
            indexed.filter(|to| takes_all && !has_holes && to.delta > place.delta).unwrap_or(place);
        if skipped_to != place {
            left.take(skipped_to.delta - place.delta, (skipped_to.offset - place.offset) as usize);
        }
        self.pick((first_seq, end_seq), chunk, (place, skipped_to), left, runs)
    }

    /// Walks on from `at`. The records between `start` and there are taken already.
    fn pick(
        &mut self,
        (first_seq, end_seq): (Seq, Seq),
        chunk: &Arc<Chunk>,
        (mut start, mut at): (Place, Place),
        left: &mut Left,
        runs: &mut Vec<Run>,
    ) -> Walked {
        let mut count = at.delta - start.delta;
        let stopped = loop {
            let Some(record) = chunk.record_at(at.offset) else { break None };
            at.delta = record.delta();
            if first_seq + Seq::from(at.delta) >= left.below {
                break Some(Walked::Through);
            }
            if left.passed_over == 0 {
                break Some(Walked::Limit);
            }
            if let Some(pack) = Pack::of(&record) {
                if count > 0 {
                    runs.push(run(chunk, first_seq, start, std::mem::take(&mut count)));
                }
                let whole = run(chunk, first_seq, at, pack.span);
                if let Some(walked) = self.pick_pack(&record, &pack, whole, left, runs) {
                    break Some(walked);
                }
                at.offset += record.len() as u32;
                continue;
            }
            let wanted = self.wants(&record) && self.selects(&record, left);
            if wanted && left.refuses(1, record.len()) {
                break Some(Walked::Limit);
            }
            if count > 0 && (!wanted || start.delta + count != at.delta) {
                runs.push(run(chunk, first_seq, start, count));
                count = 0;
            }
            if wanted {
                if count == 0 {
                    start = at;
                }
                count += 1;
                left.take(1, record.len());
            } else {
                left.passed_over = left.passed_over.saturating_sub(record.len());
            }
            at.offset += record.len() as u32;
        };
        if count > 0 {
            runs.push(run(chunk, first_seq, start, count));
        }
        let Some(walked) = stopped else { return self.through(end_seq) };
        self.cursor = self.cursor.max(first_seq + Seq::from(at.delta));
        self.place = Some((first_seq, at));
        walked
    }

    /// Takes a pack, which is the run `whole`, or passes over it. Otherwise returns why the walk ends.
    fn pick_pack(
        &mut self,
        record: &Record<'_>,
        pack: &Pack<'_>,
        whole: Run,
        left: &mut Left,
        runs: &mut Vec<Run>,
    ) -> Option<Walked> {
        // In this form, the pack's time is only that of its first message.
        let is_wanted = match self.not_before_ms.filter(|_| pack.form == Form::Records) {
            Some(ms) => whole.chunk.received().last_ms >= ms,
            None => self.wants(record),
        };
        if !is_wanted {
            left.passed_over = left.passed_over.saturating_sub(record.len());
            return None;
        }
        if !self.takes_whole(pack) || self.cursor > whole.first_seq || whole.last_seq() >= left.below {
            self.unpacks_below = whole.last_seq() + 1;
            return Some(Walked::ToPack(whole.offset));
        }
        if left.refuses(pack.span, record.len()) {
            return Some(Walked::Limit);
        }
        left.take(pack.span, record.len());
        runs.push(whole);
        None
    }

    /// Returns whether it can use a pack as it is.
    pub(super) fn takes_whole(&self, pack: &Pack<'_>) -> bool {
        self.packs.is_some_and(|terms| pack.is_whole() && terms.allow(pack, self.filter.as_ref()))
            && self.selector.is_none()
            && self.not_before_ms.is_none()
    }

    /// Returns the number below which it reads unpacked messages, where the cache has them.
    pub(super) fn slices_below(&self) -> Seq {
        if self.packs.is_some() { self.unpacks_below } else { Seq::MAX }
    }

    fn wants(&mut self, record: &Record<'_>) -> bool {
        if let Some(ms) = self.not_before_ms {
            if record.received_ms() < ms {
                return false;
            }
            self.not_before_ms = None;
        }
        self.matches(record)
    }

    /// Returns whether its filter accepts a message, or may accept one of a pack.
    pub(super) fn matches(&self, record: &Record<'_>) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.matches(record))
    }

    /// Compares a message with the selector. Each step of that counts like a byte that is passed over.
    fn selects(&self, record: &Record<'_>, left: &mut Left) -> bool {
        let Some(selector) = &self.selector else { return true };
        let steps = Steps::new(Steps::OF_A_SELECTOR);
        let matches = selector.matches_stored(*record, 0, &steps);
        left.passed_over = left.passed_over.saturating_sub(Steps::OF_A_SELECTOR - steps.left());
        matches
    }

    /// Moves the cursor past a chunk that ends before `end_seq`.
    pub(super) fn through(&mut self, end_seq: Seq) -> Walked {
        self.cursor = self.cursor.max(end_seq);
        self.place = None;
        Walked::Through
    }
}

fn run(chunk: &Arc<Chunk>, first_seq: Seq, place: Place, count: u32) -> Run {
    let first_seq = first_seq + Seq::from(place.delta);
    Run {
        chunk: chunk.clone(),
        first_seq,
        offset: place.offset,
        count,
        redelivered: false,
        attempts: Attempts::default(),
    }
}
