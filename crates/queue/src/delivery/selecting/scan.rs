//! One turn of a search: it compares ready messages with its selector, in the order of delivery.

use std::sync::Arc;

use posthouse_model::args::selection::Mode;
use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::{Chunk, Records};
use posthouse_model::message::record::Record;
use posthouse_model::queue_settings::priorities::PriorityOrder;
use posthouse_model::text::selector::{Selector, Steps};

use super::search::{Place, Search, TailPlace};
use crate::backlog::Backlog;
use crate::backlog::common::Common;
use crate::chunks::Settled;
use crate::delivery::groups::starting::has_jms_groups;
use crate::delivery::groups::{Groups, Team};
use crate::delivery::run::{Limits, Run, TakeEnd};
use crate::queue::Queue;

/// The work of one turn, in [steps](Steps) of a selector: a fraction of a millisecond under the queue's lock.
const TURN_STEPS: usize = if cfg!(test) { 300 } else { 50_000 };

/// What looking at a message or a chunk costs besides.
const LOOKING_STEPS: usize = 16;

/// What is left of a turn, and its result.
pub(super) struct Turn<'a> {
    left: Limits,
    steps: usize,
    settle: bool,
    runs: &'a mut Vec<Run>,
    /// Where the runs of this turn begin.
    from: usize,
    team: Team,
    /// The matches that the last comparison has left to the owners of their groups.
    skipped: Vec<Seq>,
    pub(super) settled: Settled,
    /// Whether it has ended because the queue must start to track groups.
    pub(super) needs_groups: bool,
}

impl<'a> Turn<'a> {
    pub(super) fn new(left: Limits, settle: bool, team: Team, runs: &'a mut Vec<Run>) -> Self {
        let (skipped, settled, needs_groups) = Default::default();
        Self { left, steps: TURN_STEPS, settle, from: runs.len(), runs, team, skipped, settled, needs_groups }
    }

    /// Returns why the turn is over, if it is.
    fn end(&self) -> Option<TakeEnd> {
        if self.left.messages == 0 || (self.left.bytes == 0 && self.runs.len() > self.from) {
            return Some(TakeEnd::Limit);
        }
        (self.steps == 0).then_some(TakeEnd::Searching)
    }

    fn spend(&mut self, steps: usize) {
        self.steps = self.steps.saturating_sub(LOOKING_STEPS + steps);
    }

    /// Compares a message with a selector. It gets all its steps, so that the result does not depend on the turn.
    fn matches(&mut self, selector: Option<&Selector>, record: &Record<'_>, failures: u32) -> bool {
        let steps = Steps::new(Steps::OF_A_SELECTOR);
        let matches = selector.is_none_or(|selector| selector.matches_stored(*record, failures, &steps));
        self.spend(Steps::OF_A_SELECTOR - steps.left());
        matches
    }
}

/// Consecutive ready messages of one chunk.
struct Candidates {
    chunk: Arc<Chunk>,
    /// The number of the chunk's first message.
    chunk_first: Seq,
    first: Seq,
    last: Seq,
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Continues a search in the backlogs whose turn it is. Browsers use up no priority's share.
    pub(super) fn scan(&mut self, search: &mut Search, turn: &mut Turn<'_>) -> TakeEnd {
        search.wanted = None;
        let order = if search.browses() { PriorityOrder::Strict } else { self.settings().priority_order };
        let mut finished = Vec::new();
        loop {
            let next = match &mut self.others {
                Some(others) => others.next_turn(&self.first, order, &finished),
                None => finished.is_empty().then_some((0, u32::MAX)),
            };
            let Some((number, share)) = next else {
                // Another consumer may be about to recall messages from the page.
                if !self.common.groups.as_ref().is_some_and(|groups| groups.has_skipped(turn.team)) {
                    search.places.values_mut().for_each(|place| place.page = None);
                }
                return TakeEnd::Parked;
            };
            let (before, part) = (turn.left.messages, turn.left.messages.min(share));
            turn.left.messages = part;
            let end = self.in_backlog(number, |backlog, common| backlog.scan(search, turn, common));
            let took = part - turn.left.messages;
            turn.left.messages = before - took;
            if let Some(others) = self.others.as_mut().filter(|_| order == PriorityOrder::Weighted) {
                others.note_served(number, took);
            }
            match end {
                TakeEnd::Parked => finished.push(number),
                TakeEnd::Limit if turn.end() != Some(TakeEnd::Limit) => {}
                end => return end,
            }
        }
    }
}

impl<L: Copy> Backlog<L> {
    fn scan(&mut self, search: &mut Search, turn: &mut Turn<'_>, common: &mut Common<L>) -> TakeEnd {
        let Search { selector, mode, places, wanted, .. } = search;
        let (selector, place) = (selector.as_ref(), Place::among(places, self.number()));
        let mut may_recall = true;
        loop {
            if let Some(groups) = common.groups.as_deref_mut().filter(|groups| groups.has_skipped(turn.team))
            {
                if let Some(end) = turn.end() {
                    return end;
                }
                may_recall = may_recall && place.recall(groups, turn.team, turn.left.messages);
                if groups.stalls(turn.team) {
                    return TakeEnd::Parked;
                }
            }
            let Some((first, last)) = place.unseen(self.next_seq) else { return TakeEnd::Parked };
            if let Some(end) = turn.end() {
                return end;
            }
            turn.spend(0);
            let first = first.max(self.first_ready_bound());
            let held = self.chunks.get(self.chunks.index_at_or_after(first));
            let Some(held) = held.filter(|held| first.max(held.first_seq) <= last) else {
                match self.tail_first().filter(|&tail_first| tail_first <= last) {
                    None => place.advance(last),
                    Some(_) if *mode == Mode::Discard || last < place.next => self.close_tail(),
                    Some(tail_first) => self.scan_tail(tail_first, selector, place, turn),
                }
                continue;
            };
            let Some((first, last)) = self.ready_within(held, first, last) else {
                place.advance(last.min(held.end_seq() - 1));
                continue;
            };
            let page = place.page.as_ref().filter(|(of, _)| *of == held.first_seq).map(|(_, chunk)| chunk);
            let Some(chunk) = held.page_state.chunk().or(page).cloned() else {
                *wanted = Some(held.first_seq);
                return TakeEnd::NeedsPageIn;
            };
            if *mode != Mode::Browse && common.groups.is_none() && has_jms_groups(&chunk) {
                turn.needs_groups = true;
                return TakeEnd::Searching;
            }
            let (candidates, from) =
                (Candidates { chunk, chunk_first: held.first_seq, first, last }, turn.runs.len());
            let seen = self.compare(&candidates, (selector, *mode), turn, common.groups.as_deref_mut());
            place.advance(seen);
            if *mode != Mode::Browse {
                self.take_matches(from, turn, common);
            }
            if *mode == Mode::Discard {
                self.discard_others((first, seen), &turn.runs[from..], &turn.skipped, common);
            }
        }
    }

    /// Looks at the open tail, and closes it at the first match. Closing it for every message that arrives would leave
    /// a chunk for each one that stays.
    fn scan_tail(
        &mut self,
        tail_first: Seq,
        selector: Option<&Selector>,
        place: &mut Place,
        turn: &mut Turn<'_>,
    ) {
        let mut offset = match place.in_tail.filter(|known| known.tail_first == tail_first) {
            Some(known) => known.offset,
            None => {
                place.next = place.next.max(tail_first);
                self.tail.records().take((place.next - tail_first) as usize).map(|record| record.len()).sum()
            }
        };
        let mut has_match = false;
        for record in Records::new(&self.tail.bytes()[offset..]) {
            has_match =
                turn.matches(selector, &record, self.attempts.run_at(place.next, place.next).0.failed);
            if has_match {
                break;
            }
            (place.next, offset) = (place.next + 1, offset + record.len());
            if turn.steps == 0 {
                break;
            }
        }
        place.in_tail = Some(TailPlace { tail_first, offset });
        if has_match {
            self.close_tail();
        }
    }

    /// Adds the candidates that match to the runs, as far as the turn lasts. Returns the last one that it has seen.
    fn compare(
        &self,
        candidates: &Candidates,
        (selector, mode): (Option<&Selector>, Mode),
        turn: &mut Turn<'_>,
        mut groups: Option<&mut Groups>,
    ) -> Seq {
        turn.skipped.clear();
        let &Candidates { ref chunk, chunk_first, first, last } = candidates;
        let Some(mut offset) = chunk.find((first - chunk_first) as u32).map(|place| place.offset) else {
            return last;
        };
        let (are_returned, from) = (self.returned.touches(first, first), turn.runs.len());
        for seq in first..=last {
            let Some(record) = chunk.record_at(offset) else { break };
            let (attempts, _) = self.attempts.run_at(seq, seq);
            let was_delivered = are_returned && !groups.as_ref().is_some_and(|groups| groups.is_passed(seq));
            let matches = turn.matches(selector, &record, attempts.failed);
            if let Some(groups) = groups.as_deref_mut().filter(|_| matches && mode != Mode::Browse)
                && !groups.take_or_skip(seq, groups.label_of(&record))
            {
                turn.skipped.push(seq);
                if groups.stalls(turn.team) {
                    return seq;
                }
            } else if matches {
                turn.left.messages -= 1;
                turn.left.bytes = turn.left.bytes.saturating_sub(record.len());
                let (redelivered, _) =
                    self.repeated_run(seq, seq, was_delivered || seq < self.redelivered_below);
                match turn.runs[from..].last_mut() {
                    Some(run)
                        if run.last_seq() + 1 == seq
                            && (run.redelivered, run.attempts) == (redelivered, attempts) =>
                    {
                        run.count += 1;
                    }
                    _ => {
                        let chunk = chunk.clone();
                        turn.runs.push(Run {
                            chunk,
                            first_seq: seq,
                            offset,
                            count: 1,
                            redelivered,
                            attempts,
                        });
                    }
                }
            }
            if turn.end().is_some() {
                return seq;
            }
            offset += record.len() as u32;
        }
        last
    }

    /// Takes the messages of the runs from `from` on out of the ready ones.
    fn take_matches(&mut self, from: usize, turn: &mut Turn<'_>, common: &mut Common<L>) {
        for run in &turn.runs[from..] {
            let (first, last) = (run.first_seq, run.last_seq());
            if self.returned.take_within(first, last) == 0 && !turn.settle {
                self.note_ahead(first, last);
            }
            self.forget_unseen(first, last);
        }
        turn.settled.add(self.account(&turn.runs[from..], turn.settle, common));
    }

    /// Removes the messages in `first..=last` that are neither `taken` nor `skipped`. All of them are ready.
    fn discard_others(
        &mut self,
        (first, last): (Seq, Seq),
        taken: &[Run],
        skipped: &[Seq],
        common: &mut Common<L>,
    ) {
        let mut next = first;
        let taken = taken.iter().map(|run| (run.first_seq, run.last_seq() + 1));
        let mut kept: Vec<_> = taken.chain(skipped.iter().map(|&seq| (seq, seq + 1))).collect();
        kept.sort_unstable();
        for (end, after) in kept.into_iter().chain([(last + 1, 0)]) {
            if next < end {
                self.uncount(next, end - 1);
                common.forget_groups(next, end - 1);
                self.drop_permanently(next, end - 1, common);
            }
            next = after;
        }
    }
}
