//! Snapshots of a replicated queue, for replicas that are too far behind to catch up from the log.

use posthouse_model::ids::{QueueId, Seq};

use crate::backlog::Backlog;
use crate::blocks::Blocks;
use crate::chunks::PageState;
use crate::durable::{DurableQueue, QueueState, restore};
use crate::queue::Queue;

/// A snapshot of a queue, whose blocks are yet to be listed.
#[derive(Debug)]
pub struct TakenCopy<L> {
    /// Without blocks.
    pub(crate) states: Vec<QueueState<()>>,
    pub(crate) blocks: Blocks<L>,
}

impl<L: Copy> TakenCopy<L> {
    /// Returns the states with their blocks. This walks all descriptors, so release the queue's lock first.
    pub fn finish(self) -> Vec<QueueState<()>> {
        let Self { mut states, blocks } = self;
        for (number, state) in states.iter_mut().enumerate() {
            state
                .blocks
                .reserve_exact(blocks.backlogs.get(number).map_or(blocks.stream.len(), |it| it.held.len()));
            match blocks.backlogs.get(number) {
                Some(backlog) => {
                    state.blocks.extend(backlog.held.iter().map(|held| backlog.block_ref(held, ())))
                }
                None => state.blocks.extend(blocks.of_stream().map(|block| block.block_ref((), block.span))),
            }
        }
        states
    }
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Takes a snapshot of the queue `id` for a lagging replica: for each priority, its checkpoint state as if all
    /// messages were in segments. [`Self::page_state`] locates the messages.
    pub fn copy(&mut self, id: QueueId, now_ms: u64) -> TakenCopy<L> {
        self.in_each_backlog(|backlog, _| backlog.close_tail());
        let mut notes = self.notes(0, now_ms);
        let state = |backlog: &Backlog<L>| {
            let next_seq = backlog.next_seq();
            let (attempts, delays) = self.retries_of(backlog);
            QueueState {
                id: id.with_backlog_of(next_seq),
                next_seq,
                floor: backlog.floor(),
                covered: next_seq,
                delivered_below: backlog.delivered_below(),
                blocks: Vec::new(),
                notes: if backlog.number() == 0 { std::mem::take(&mut notes) } else { Vec::new() },
                attempts,
                delays,
                delivery_times: backlog.timed().collect(),
            }
        };
        TakenCopy { states: self.backlogs().map(state).collect(), blocks: self.blocks() }
    }

    /// Returns where the messages are that begin at `first_seq`; none when all of them are removed. It is valid for as
    /// long as the queue's lock is held; later they may have moved to another segment.
    pub fn page_state(&self, first_seq: Seq) -> Option<PageState<L>> {
        self.chunk_at(first_seq).map(|held| held.page_state.clone())
    }

    /// Replaces everything in a queue that [follows](Self::is_following) by the state of another replica.
    pub fn replace(&mut self, mut states: Vec<DurableQueue<L>>) {
        let Some(following) = self.following.take() else { return };
        states.iter_mut().for_each(DurableQueue::close);
        let (backlogs, known) = restore::take_apart(states);
        let mut replaced = Self::following(backlogs, known, following.settings);
        let released = &mut replaced.common.released;
        released.append(&mut self.common.released);
        released
            .extend(self.backlogs().flat_map(Backlog::held).filter_map(|held| held.page_state.location()));
        replaced.common.removed_counts = self.common.removed_counts.clone();
        *self = replaced;
    }
}
