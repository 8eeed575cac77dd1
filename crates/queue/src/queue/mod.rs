//! A queue as a deterministic machine.
//!
//! A queue has a [backlog](crate::backlog) for each priority, and state that all of them share: settings, consumers,
//! removals to be logged, messages being moved to other queues, message groups, and deduplication state. An operation
//! finds a message's backlog by the message's number, and passes it the shared state (`backlog/common.rs`).
//!
//! The machine knows no lock, no log and no socket: `L` is where a chunk lies in a segment, `W` is how a consumer
//! is woken; both are opaque here.

pub mod browse;
pub mod lookup;
pub mod paging;
pub mod persisting;
mod priorities;
pub mod sizes;
mod survey;

use std::sync::Arc;

use posthouse_model::ids::{Lsn, Seq};
use posthouse_model::message::chunk::Chunk;
use posthouse_model::queue_settings::QueueSettings;

use crate::admission::deduplication_window::DeduplicationWindow;
use crate::admission::publisher_numbers::Producers;
use crate::backlog::by_priority::Others;
use crate::backlog::common::Common;
use crate::backlog::counts::{Amount, Counts};
use crate::backlog::{Backlog, Recovered};
use crate::chunks::Persistence;
use crate::delivery::consumers::Consumers;
use crate::delivery::run::Round;
use crate::kept::{self, Kept};
use crate::replication::following::Following;

/// Chunks of at most so many messages and bytes are copied together in a backlog that is on disk.
const GATHERED_MAX: (u32, usize) = (1_000, 128 << 10);

/// One classic or quorum queue.
#[derive(Debug)]
pub struct Queue<L, W> {
    /// Backlog 0: the only one in a queue without priorities.
    pub(crate) first: Backlog<L>,
    /// The others; absent while all messages are in the first.
    pub(crate) others: Option<Box<Others<L>>>,
    pub(crate) common: Common<L>,
    /// The capacity that is reserved for messages that are about to come.
    pub(crate) reserved: Amount,
    /// The numbers that publishers gave to messages, in queues that drop duplicates by them.
    pub(crate) producers: Option<Box<Producers>>,
    /// Which values were published within a window, in queues that remember them for so long.
    pub(crate) window: Option<Box<DeduplicationWindow>>,
    pub(crate) round: Round,
    /// Present while another replica leads.
    pub(crate) following: Option<Box<Following>>,
    /// Clients may still hold messages from the previous leader that are ready here, so none expires or is dropped for
    /// a limit.
    pub(crate) is_opening: bool,
    /// The consumers.
    pub consumers: Consumers<W>,
}

impl<L: Copy, W: Clone> Default for Queue<L, W> {
    fn default() -> Self {
        Self {
            first: Backlog::starting_at(0),
            others: None,
            common: Common::default(),
            reserved: Amount::default(),
            producers: None,
            window: None,
            round: Round::default(),
            following: None,
            is_opening: false,
            consumers: Consumers::default(),
        }
    }
}

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Fills an empty backlog with recovered state.
    pub fn recover_backlog(&mut self, backlog: u8, found: Recovered<L>) {
        self.make_backlog(backlog);
        self.in_backlog(backlog, |backlog, common| *backlog = Backlog::recover(found, &common.settings));
    }

    /// Returns the queue's settings; the defaults while another replica leads.
    pub fn settings(&self) -> &QueueSettings {
        &self.common.settings
    }

    /// Changes the queue's settings and applies them to existing messages. Deferred while another replica leads.
    pub fn set_settings(&mut self, settings: QueueSettings) {
        if let Some(following) = &mut self.following {
            following.settings = settings;
            return;
        }
        self.consumers.set_single_active(settings.single_active_consumer);
        if settings.publisher_deduplication {
            self.producers.get_or_insert_default();
        } else {
            // Any queue remembers the publishers that number their messages in the section.
            self.producers.take_if(|producers| producers.name_count() == 0);
        }
        match settings.window_limits() {
            Some(window) => self.window.get_or_insert_default().limit(window.size),
            None => self.window = None,
        }
        self.common.set_settings(settings);
        self.review_order();
        self.in_each_backlog(Backlog::review);
        self.review_others_due();
        self.enforce_limits();
    }

    /// Returns the messages of all priorities.
    #[inline]
    pub(crate) fn counts(&self) -> Counts {
        match &self.others {
            None => self.first.counts,
            Some(others) => self.first.counts + others.counts(),
        }
    }

    /// Returns the messages that can be delivered.
    #[inline]
    pub fn ready(&self) -> u64 {
        self.counts().ready.messages
    }

    /// Messages delivered and not settled.
    #[inline]
    pub fn unacked(&self) -> u64 {
        self.counts().unacked
    }

    /// Returns, for each priority that has one, the number below which messages may have been delivered before the last
    /// start.
    pub fn delivered_before_start(&self) -> impl Iterator<Item = Seq> {
        self.backlogs().map(|backlog| backlog.redelivered_below).filter(|&below| below > 0)
    }

    /// Returns the bytes of memory taken by messages.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.first.memory_bytes() + self.others.as_ref().map_or(0, |others| others.memory_bytes())
    }

    /// Returns the bytes of memory taken by all but the messages themselves.
    pub fn descriptor_bytes(&self) -> usize {
        self.index_bytes() + self.kept().bytes()
    }

    /// Returns the bytes of memory taken by metadata of current and removed messages.
    pub(crate) fn index_bytes(&self) -> usize {
        let others = self.others.as_ref().map_or(0, |others| others.descriptor_bytes());
        let retries = self.following.as_ref().map_or(0, |following| following.retries.memory_bytes());
        self.first.descriptor_bytes() + others + self.common.memory_bytes() + retries
    }

    pub(crate) fn kept(&self) -> Kept {
        let publishers = self
            .producers
            .as_ref()
            .map(|all| kept::Amount { count: all.name_count(), bytes: all.memory_bytes() });
        let window =
            self.window.as_ref().map(|all| kept::Amount { count: all.len(), bytes: all.memory_bytes() });
        Kept {
            publishers: publishers.unwrap_or_default(),
            window: window.unwrap_or_default(),
            ..Kept::default()
        }
    }

    /// Adds a chunk whose deltas are `0..count`, by reference, to a backlog. Returns the first message's number.
    pub fn push_shared(
        &mut self,
        backlog: u8,
        chunk: Arc<Chunk>,
        persistence: Persistence,
        lsn: Lsn,
        wakes: &mut Vec<W>,
    ) -> Seq {
        self.make_backlog(backlog);
        let first =
            self.in_backlog(backlog, |backlog, common| backlog.push_shared(chunk, persistence, lsn, common));
        self.wake(wakes);
        self.enforce_limits();
        first
    }

    /// Returns whether a chunk should be merged into the tail: descriptors stay in memory, so a backlog on disk should
    /// have few chunks. A chunk shared by several queues is stored once and is not merged.
    pub(crate) fn gathers(&self, backlog: u8, chunk: &Chunk) -> bool {
        let is_small = chunk.count() <= GATHERED_MAX.0 && chunk.bytes().len() <= GATHERED_MAX.1;
        let is_stored = || self.backlog(backlog).is_some_and(|backlog| backlog.chunks.any_stored());
        is_small && !chunk.is_fanned_out() && is_stored()
    }

    /// Adds a few records to a backlog by copying them behind those that came before. Returns the first message's
    /// number.
    pub fn push_copied(
        &mut self,
        backlog: u8,
        records: &[u8],
        count: u32,
        persistence: Persistence,
        lsn: Lsn,
        wakes: &mut Vec<W>,
    ) -> Seq {
        self.make_backlog(backlog);
        let first = self.in_backlog(backlog, |backlog, common| {
            backlog.push_copied((records, count), persistence, lsn, common)
        });
        self.wake(wakes);
        self.enforce_limits();
        first
    }
}

#[cfg(test)]
mod tests;
