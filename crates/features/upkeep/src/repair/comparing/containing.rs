//! Decides whether one replica of a backlog has all messages of another.
//!
//! Numbers alone do not tell. A replica of release 0.3 that had missed messages gave their numbers to later ones, as a
//! follower and as a leader. Those are its lowest numbers, so the first message that both replicas have shows it.
//!
//! Every function here returns `None` if a node does not answer, or cannot read.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::record::Record;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::requests::relay::Command;
use posthouse_queue::stream::compaction::key_of;
use posthouse_vhosts::queue::packing::unpack;
use serde::{Deserialize, Serialize};

use super::ask;
use super::inventory::{Backlog, RUNS_MAX};
use crate::copying::numbers::gaps;
use crate::repair::excerpts::ReadExcerpt;

/// The keys that one pass over a compacted stream looks for.
const KEYS_MAX: usize = 1 << 18;

/// One node's replica of a backlog.
#[derive(Clone, Copy)]
pub(super) struct Replica<'a> {
    pub(super) broker: &'a Broker,
    pub(super) node: &'a str,
    pub(super) queue: u64,
    pub(super) backlog: &'a Backlog,
}

/// How many of the messages that have the same numbers are compared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    First,
    All,
}

impl Replica<'_> {
    /// Whether it has all that the other has, and would assign none of its numbers again.
    pub(super) fn contains(self, other: Self, depth: Depth) -> Option<bool> {
        let (own, theirs) = (self.backlog, other.backlog);
        let is_compacted = own.is_compacted || theirs.is_compacted;
        if !may_contain(own, theirs, is_compacted) {
            return Some(false);
        }
        let has_numbers = !other.needs(without(&theirs.runs, &own.runs), is_compacted)?;
        if has_numbers && self.agrees_with(other, depth, is_compacted)? {
            return Some(true);
        }
        let count = |backlog: &Backlog| backlog.runs.iter().map(|run| run.end - run.start).sum::<u64>();
        Some(count(own) >= count(theirs) && self.has_in_order(other)?)
    }

    /// Whether it has a message with one of these numbers that compaction cannot have removed elsewhere.
    fn needs(self, numbers: Vec<Range<Seq>>, is_compacted: bool) -> Option<bool> {
        if numbers.is_empty() || !is_compacted {
            return Some(!numbers.is_empty());
        }
        ask(self.broker, self.node, &HasCurrent { queue: self.queue, numbers }, HasCurrent::PATIENCE)?
    }

    /// Whether the same numbers stand for the same messages. Those that were removed since the inventory are skipped.
    fn agrees_with(self, other: Self, depth: Depth, is_compacted: bool) -> Option<bool> {
        let (own, theirs, hasher) = (self.backlog, other.backlog, RandomState::new());
        if depth == Depth::First && own.first_ms > 0 && own.first_ms == theirs.first_ms {
            return Some(true);
        }
        let mut common = without(&theirs.runs, &without(&theirs.runs, &own.runs));
        if depth == Depth::First && !is_compacted {
            common = Vec::from_iter(common.first().map(|run| run.start..run.start + 1));
        }
        let [mut own, mut theirs] = [self, other].map(|it| it.read(&common, &hasher));
        let mut absent = Vec::new();
        while theirs.has_next()? {
            let message = theirs.ahead.pop_front()?;
            while own.has_next()? && own.ahead.pop_front_if(|it| it.seq < message.seq).is_some() {}
            match own.ahead.front().filter(|it| it.seq == message.seq) {
                Some(same) if same.content != message.content => return Some(false),
                Some(_) if depth == Depth::First => return Some(true),
                None if is_compacted => absent.push(message.seq..message.seq + 1),
                _ => {}
            }
            if absent.len() == KEYS_MAX && other.needs(std::mem::take(&mut absent), true)? {
                return Some(false);
            }
        }
        Some(!other.needs(absent, true)?)
    }

    /// Whether it has the other's messages in their order, under whichever numbers.
    fn has_in_order(self, other: Self) -> Option<bool> {
        let hasher = RandomState::new();
        let [mut own, mut theirs] = [self, other].map(|it| it.read(&it.backlog.runs, &hasher));
        let mut found = 0;
        while theirs.has_next()? && own.has_next()? {
            let message = own.ahead.pop_front()?;
            found += u64::from(theirs.ahead.pop_front_if(|it| it.content == message.content).is_some());
        }
        // A message that could not be read is not known to be among them.
        let listed: u64 = other.backlog.runs.iter().map(|run| run.end - run.start).sum();
        Some(!theirs.has_next()? && (found == listed || other.backlog.is_compacted))
    }

    fn read<'a>(self, runs: &'a [Range<Seq>], hasher: &'a RandomState) -> Reader<'a>
    where
        Self: 'a,
    {
        Reader::new(self.broker, (self.node, self.queue), runs, hasher)
    }
}

/// Whether the inventories leave it possible to show that one backlog contains another.
fn may_contain(own: &Backlog, theirs: &Backlog, is_compacted: bool) -> bool {
    let is_unlisted = !is_compacted && theirs.runs.len() == RUNS_MAX && own.runs != theirs.runs;
    own.next_seq >= theirs.next_seq && !is_unlisted
}

/// What is left of some runs without the numbers of others.
fn without(runs: &[Range<Seq>], others: &[Range<Seq>]) -> Vec<Range<Seq>> {
    let mut left = Vec::new();
    for run in runs {
        let within = from(others, run.start).iter().take_while(|other| other.start < run.end);
        left.extend(gaps(within.cloned(), run.clone()));
    }
    left
}

/// The runs that end after a number.
fn from(runs: &[Range<Seq>], seq: Seq) -> &[Range<Seq>] {
    &runs[runs.partition_point(|run| run.end <= seq)..]
}

fn has(runs: &[Range<Seq>], seq: Seq) -> bool {
    from(runs, seq).first().is_some_and(|run| run.start <= seq)
}

struct Message {
    seq: Seq,
    /// A hash of its body and of the time when it was received.
    content: u64,
    /// A hash of its key, and whether it is a tombstone.
    key: Option<(u64, bool)>,
}

/// Reads the messages that a node still has of some runs.
struct Reader<'a> {
    broker: &'a Broker,
    node: &'a str,
    queue: u64,
    runs: &'a [Range<Seq>],
    hasher: &'a RandomState,
    next: Seq,
    ahead: VecDeque<Message>,
}

impl<'a> Reader<'a> {
    fn new(
        broker: &'a Broker,
        (node, queue): (&'a str, u64),
        runs: &'a [Range<Seq>],
        hasher: &'a RandomState,
    ) -> Self {
        Self { broker, node, queue, runs, hasher, next: 0, ahead: VecDeque::new() }
    }

    /// Reads on until a message is ahead, if there is one.
    fn has_next(&mut self) -> Option<bool> {
        while self.ahead.is_empty()
            && let Some((run, last)) = from(self.runs, self.next).first().zip(self.runs.last())
        {
            let start = run.start.max(self.next);
            let read = ReadExcerpt { queue: self.queue, numbers: start..last.end };
            let excerpt = ask(self.broker, self.node, &read, ReadExcerpt::PATIENCE)
                .filter(|excerpt| !excerpt.is_tentative && excerpt.end > start)?;
            for record in Chunk::parse(excerpt.records.0.to_vec())?.records() {
                let seq = start + Seq::from(record.delta());
                if record.is_packed() {
                    unpack(&record).ok()?.records().for_each(|it| self.add(seq + Seq::from(it.delta()), &it));
                } else {
                    self.add(seq, &record);
                }
            }
            self.next = excerpt.end;
        }
        Some(!self.ahead.is_empty())
    }

    fn add(&mut self, seq: Seq, record: &Record<'_>) {
        if has(self.runs, seq) {
            let content = self.hasher.hash_one((record.received_ms(), record.body()));
            let key = key_of(record).map(|(key, is_tombstone)| (self.hasher.hash_one(key), is_tombstone));
            self.ahead.push_back(Message { seq, content, key });
        }
    }
}

/// Asks whether any of these messages of a stream is the newest value of its key, or has no key.
#[derive(Serialize, Deserialize)]
struct HasCurrent {
    queue: u64,
    numbers: Vec<Range<Seq>>,
}

impl Command for HasCurrent {
    const NAME: &str = "has_current";
    /// If the answer is yes, it reads the whole stream.
    const PATIENCE: Duration = Duration::from_secs(3600);
    type Output = Option<bool>;
}

impl HasCurrent {
    fn run(&self, broker: &Broker) -> Option<bool> {
        let (queue, hasher) = (broker.vhosts().queue_by_id(QueueId(self.queue))?, RandomState::new());
        // Or it could read a value, and then miss its tombstone.
        let (_pause, end) = queue.lock().machine.stream().map(|it| (it.pause_compaction(), it.next_seq()))?;
        let counts = |seq| {
            queue.lock().machine.stream().is_some_and(|it| seq >= it.local_floor() && !it.is_aborted(seq))
        };
        let (mut start, asked_end) = (Some(self.numbers.first()?.start), self.numbers.last()?.end);
        while let Some(rest) = start.take().map(|start| start..end) {
            let own = (&*broker.settings().node_name, self.queue);
            let mut reader = Reader::new(broker, own, std::slice::from_ref(&rest), &hasher);
            let mut values = BTreeMap::new();
            while reader.has_next()? {
                let Message { seq, key, .. } = reader.ahead.pop_front()?;
                let is_asked = start.is_none() && has(&self.numbers, seq);
                match key {
                    _ if values.is_empty() && (start.is_some() || seq >= asked_end) => break,
                    _ if !counts(seq) => {}
                    None if is_asked => return Some(true),
                    None => {}
                    Some((key, false)) if is_asked => _ = values.insert(key, seq),
                    Some((key, _)) => _ = values.remove(&key),
                }
                if values.len() == KEYS_MAX {
                    start.get_or_insert(seq + 1);
                }
            }
            if values.into_values().any(counts) {
                return Some(true);
            }
        }
        Some(false)
    }
}

pub(super) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: HasCurrent| Ok(command.run(broker)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_contains_none_that_is_ahead_or_may_have_unlisted_messages() {
        let backlog = |(lead, runs): (Seq, usize)| Backlog {
            next_seq: 2 * RUNS_MAX as Seq + lead,
            runs: (0..runs as Seq).map(|run| 2 * run..2 * run + 1).collect(),
            ..Backlog::default()
        };
        for row @ (own, theirs, is_compacted, expected) in [
            ((1, 2), (0, 1), false, true),
            ((0, 2), (1, 1), false, false),
            ((0, 1), (1, 1), true, false),
            ((0, 1), (0, RUNS_MAX), false, false),
            ((0, 1), (0, RUNS_MAX), true, true),
            ((0, RUNS_MAX), (0, RUNS_MAX), false, true),
        ] {
            assert_eq!(may_contain(&backlog(own), &backlog(theirs), is_compacted), expected, "{row:?}");
        }
    }

    #[test]
    fn runs_subtract_like_sets() {
        let runs = |bits: u64| -> Vec<_> {
            gaps((0..6).filter(|seq| bits & (1 << seq) == 0).map(|seq: Seq| seq..seq + 1), 0..6).collect()
        };
        for own in 0..64 {
            assert_eq!((0..7).map(|seq| u64::from(has(&runs(own), seq)) << seq).sum::<u64>(), own);
            for theirs in 0..64 {
                assert_eq!(without(&runs(own), &runs(theirs)), runs(own & !theirs), "{own:b} {theirs:b}");
            }
        }
    }
}
