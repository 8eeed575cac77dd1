//! Rebuilds a damaged block from the messages that this node and the others can still read.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::fail_points;
use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Chunk;
use posthouse_model::name::Name;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::requests::relay::{BRIEF_TIME, Command};
use posthouse_queue::chunks::ranges::SeqRanges;
use posthouse_queue::replication::salvage::Salvaged;
use posthouse_queue::stream::filter_bytes;
use posthouse_storage::engine::MessageStore;
use posthouse_storage::segment::{BlockIn, Class};
use posthouse_vhosts::queue::packing::{shrink, summarize, unpack};
use posthouse_vhosts::queue::update::update;

use super::blocks::Block;
use super::excerpts::{Excerpt, ListCompacted, ReadExcerpt};
use super::state::Damaged;

/// How long a node may take for an excerpt, plus a second for each MiB of the block.
const ANSWER_TIME: Duration = Duration::from_secs(5);

/// After so long without progress, a replica that lags is taken to wait for a snapshot, which the damage holds up.
const LAG_TIME: Duration = Duration::from_secs(30);

/// Rebuilds the blocks of one round.
pub(super) struct Rebuilder<'a> {
    broker: &'a Broker,
    messages: &'a MessageStore,
    /// These nodes and groups are waited for once in a round.
    silent: BTreeSet<Name>,
    leaderless: BTreeSet<u16>,
}

/// The search for the messages of one block.
struct Salvage {
    /// Each node is asked for all of these, so that its packs come uncut.
    numbers: Range<Seq>,
    messages: Salvaged,
    /// Whether a node may have more than it has given.
    is_tentative: bool,
    /// See [`Excerpt::lags_at`].
    lags: Vec<Seq>,
}

impl Salvage {
    /// Begins with what this node can read of a block, which may be in memory.
    fn of(broker: &Broker, block: &Block) -> Option<Self> {
        let needed = block.needed()?;
        let mut salvage = Self {
            numbers: around(&needed),
            messages: Salvaged::new(needed),
            is_tentative: false,
            lags: Vec::new(),
        };
        salvage.gather(block, |ask| Some(ask.run(broker)));
        Some(salvage)
    }

    /// Takes the lacking messages that one node has.
    fn gather(&mut self, block: &Block, mut read: impl FnMut(&ReadExcerpt) -> Option<Excerpt>) {
        let Range { mut start, end } = self.numbers;
        while start < around(self.messages.lacking()).end {
            let excerpt = read(&ReadExcerpt { queue: block.queue.id.0, numbers: start..end });
            let Some(excerpt) = excerpt.filter(|excerpt| excerpt.end > start) else {
                self.is_tentative = true;
                return;
            };
            let chunk =
                Chunk::parse(excerpt.records.0.to_vec()).inspect(|chunk| self.messages.take(start, chunk));
            self.is_tentative |= excerpt.is_tentative || chunk.is_none();
            self.lags.extend(excerpt.lags_at);
            start = excerpt.end;
        }
    }
}

/// Whether the nodes that have answered will give no more of a block. `known` keeps the positions of lagging replicas
/// from round to round, with the time of their last progress.
fn is_search_over(
    known: &mut Option<(Vec<Seq>, Instant)>,
    lags: &[Seq],
    is_tentative: bool,
    now: Instant,
) -> bool {
    let before = known.take().filter(|(earlier, _)| earlier == lags);
    if is_tentative {
        return false;
    }
    let (_, since) = known.insert(before.unwrap_or_else(|| (lags.to_vec(), now)));
    lags.is_empty() || now.duration_since(*since) >= LAG_TIME
}

/// The range from the first to the last of some numbers.
pub(super) fn around(numbers: &SeqRanges) -> Range<Seq> {
    numbers.first().zip(numbers.last()).map_or(0..0, |((first, _), last)| first..last + 1)
}

/// Returns the messages of a block that this node cannot read.
pub(super) fn unreadable(broker: &Broker, block: &Block) -> SeqRanges {
    Salvage::of(broker, block).map(|salvage| salvage.messages.lacking().clone()).unwrap_or_default()
}

impl<'a> Rebuilder<'a> {
    pub(super) fn new(broker: &'a Broker, messages: &'a MessageStore) -> Self {
        Self { broker, messages, silent: BTreeSet::new(), leaderless: BTreeSet::new() }
    }

    /// Replaces a block, and returns how many of its messages no node had. Returns `None` if it must wait. The block
    /// of a queue without replicas waits for its reader, because an operator may still put the file back.
    pub(super) fn rebuild(&mut self, Damaged { block, lag, .. }: &mut Damaged) -> Option<u64> {
        let mut salvage = Salvage::of(self.broker, block)?;
        let groups = self.broker.services().groups().filter(|groups| groups.are_shared());
        let group = groups.zip(block.queue.definition.replication_group());
        let nodes = group.map(|_| self.broker.other_names()).unwrap_or_default();
        for node in &nodes {
            salvage.gather(block, |ask| self.ask(node, block, ask));
        }
        // Held until the block is replaced.
        let mut pause = None;
        for node in nodes.iter().filter(|_| block.queue.has_stream_here) {
            if !salvage.messages.lacking().is_empty()
                && let Some(removed) = self.compacted_on(node, block)
                && removed.iter().any(|(first, last)| salvage.messages.lacking().touches(first, last))
            {
                drop(pause.take());
                pause = Some(block.queue.lock().machine.stream()?.interrupt_compaction()?);
                self.compact_before(block, node)?;
                salvage.messages.leave_out(&removed);
            }
        }
        if salvage.messages.lacking().is_empty() {
            return self.replace(block, salvage).map(|_| 0);
        }
        let is_final =
            is_search_over(lag, &salvage.lags, salvage.is_tentative || group.is_none(), Instant::now());
        let (groups, group) = group.filter(|_| is_final)?;
        if nodes.iter().any(|node| self.silent.contains(node)) || self.leaderless.contains(&group.get()) {
            return None;
        }
        // The others may lack messages because entries have removed them, which is no loss.
        if !groups.shared_replicas()?.catch_up(group.get(), BRIEF_TIME) {
            self.leaderless.insert(group.get());
            return None;
        }
        self.replace(block, salvage)
    }

    fn ask<C: Command>(&mut self, node: &Name, block: &Block, command: &C) -> Option<C::Output> {
        let patience = ANSWER_TIME + Duration::from_secs(u64::from(block.location.len >> 20));
        let may_ask = !self.silent.contains(node) && !self.broker.workers().are_stopping();
        let answer = may_ask.then(|| self.broker.call_within(node, command, patience).wait().ok()).flatten();
        if answer.is_none() {
            self.silent.insert(node.clone());
        }
        answer
    }

    /// Returns the messages of a block that another node has compacted away.
    fn compacted_on(&mut self, node: &Name, block: &Block) -> Option<SeqRanges> {
        let (needed, mut removed) = (block.needed()?, SeqRanges::default());
        let ranges =
            self.ask(node, block, &ListCompacted { queue: block.queue.id.0, numbers: around(&needed) })??;
        for (first, last) in ranges.into_iter().filter(|(first, last)| first <= last) {
            needed.within(first, last).for_each(|(first, last)| removed.insert(first, last));
        }
        Some(removed)
    }

    /// Removes from the earlier blocks what another node has compacted away, oldest first. The damaged block is about
    /// to lose messages that may be tombstones, and no value may outlive its tombstone.
    fn compact_before(&mut self, Block { queue, first_seq: end, .. }: &Block, node: &Name) -> Option<()> {
        let blocks = queue.lock().machine.blocks();
        let earlier: Vec<_> = blocks.stored().filter(|(first_seq, _)| first_seq < end).collect();
        drop(blocks);
        for (first_seq, location) in earlier {
            let block = Block { queue: queue.clone(), first_seq, location };
            let removed = self.compacted_on(node, &block)?;
            if !removed.is_empty() {
                let mut salvage = Salvage::of(self.broker, &block)?;
                salvage.messages.leave_out(&removed);
                self.replace(&block, Some(salvage).filter(|salvage| salvage.messages.lacking().is_empty())?)?;
            }
        }
        Some(())
    }

    /// Writes the messages, and puts them in a block's place. Returns how many the queue has lost by that.
    fn replace(&self, block: &Block, salvage: Salvage) -> Option<u64> {
        assert!(
            salvage.messages.lacking().is_empty() || !salvage.is_tentative,
            "no message is given up while a node may still have it"
        );
        let (queue, first_seq, segments) = (&block.queue, block.first_seq, self.messages.segments());
        let topic = queue.lock().machine.settings().topic;
        let chunk = Arc::new(shrink(salvage.messages.finish(first_seq, unpack), &topic));
        let filter = queue.lock().machine.stream().map(|stream| filter_bytes(stream.settings()));
        let summary = filter.map(|bytes| summarize(&chunk, bytes)).unwrap_or_default();
        let new = (chunk.count() > 0).then(|| BlockIn {
            queue: queue.id,
            first_seq,
            chunk: chunk.clone(),
            summary,
        });
        // The disk has its own alarm, and the next round tries again.
        let location = segments.write(Class::Durable, new.as_slice()).ok()?.pop();
        debug_assert_eq!(
            location.is_some(),
            new.is_some(),
            "salvaged messages are written before their block is dropped"
        );
        fail_points::reach("repair.written");
        let replaced = self.messages.while_blocks_rest(|| {
            update(self.broker.services(), queue, |state, effects| {
                effects.sessions.extend(state.getting.take());
                let new = location.map(|location| (&*chunk, location));
                state.machine.replace_block((first_seq, block.location), new, &mut effects.consumers)
            })?
        });
        let lost = replaced.ok().flatten();
        debug_assert!(lost.is_none() || block.needed().is_none(), "the queue still has the former block");
        location.filter(|_| lost.is_none()).inspect(|location| segments.release(location));
        lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_is_given_up_only_after_firm_answers_and_once_lagging_replicas_stand_still() {
        let start = Instant::now();
        let mut known = None;
        for (seconds, lag, is_tentative, expected) in [
            (0, None, true, false),
            (1, None, false, true),
            (10, Some(5), false, false),
            (39, Some(5), false, false),
            (40, Some(5), false, true),
            // Progress restarts the wait, and so does a tentative answer.
            (41, Some(6), false, false),
            (80, Some(6), true, false),
            (81, Some(6), false, false),
            (111, Some(6), false, true),
        ] {
            let now = start + Duration::from_secs(seconds);
            assert_eq!(
                is_search_over(&mut known, lag.as_slice(), is_tentative, now),
                expected,
                "{seconds} s"
            );
        }
    }
}
