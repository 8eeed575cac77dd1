//! Counts the memory of messages in queues, and all that clients make the broker hold beside them.
//!
//! Both count against the budget, above which queues are paged out. Only messages in queues raise the alarm: it stops
//! reading from publishers, whose transactions and partial messages could then never end. What clients hold has parts
//! of the watermark as its limits instead: `holding.rs` keeps connections within them, `unpacking.rs` batches,
//! and `commits.rs` commits.

pub mod allocator;
mod commits;
mod holding;
mod line;
mod streams;
mod unpacking;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use posthouse_model::sync::Mutex;

pub use commits::{CommitTurn, Role};
pub use holding::{Holding, Sizes};
pub(crate) use streams::Cached;
pub use streams::StreamMemory;
pub use unpacking::Unpacking;

/// A connection that holds no more than this never waits for others, and is never closed for them.
pub const SMALL_BYTES: usize = 256 << 10;

/// A queue that is paged out has more than this only after large batches or commits, or if the disk is too slow.
const USUAL_QUEUE_BYTES: usize = 8 << 20;

/// The lowest watermark from which limits are derived, which is the lowest that the settings allow.
const WATERMARK_BYTES_MIN: usize = 16 << 20;

/// What memory is held for, outside of queues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// Open transactions, and messages and frames that were received in part.
    Unfinished,
    /// Decompressed batches that are not stored yet.
    Unpacked,
    /// Messages and commits that wait for other nodes or a database.
    Transit,
    /// Copies of large commits that are encoded, prepared or replicated.
    Commits,
    /// Prepared parts of commits, and large entries that wait for their replication groups, also on followers.
    Undecided,
    /// Large commits that the log has not written yet.
    Staged,
    /// Buffers of encoded output.
    Output,
    /// Large bodies that output refers to. Each counts once, however many clients get it.
    Bodies,
    /// Other buffers of connections.
    Buffers,
    /// Bodies of HTTP requests and responses.
    Http,
    /// Messages of shovels and federation that their destinations have not confirmed.
    Links,
    /// The table of keys of a pass of compaction, and the batch that it has unpacked.
    Compaction,
    /// Objects that are being uploaded, and what was fetched of others.
    Tiering,
    /// State that outlives connections, such as consumer groups. [`crate::limits`] counts and limits it.
    State,
}

impl Purpose {
    /// Each with its name in metrics.
    pub const ALL: [(Self, &str); 14] = [
        (Self::Unfinished, "unfinished"),
        (Self::Unpacked, "unpacked"),
        (Self::Transit, "transit"),
        (Self::Commits, "commits"),
        (Self::Undecided, "undecided"),
        (Self::Staged, "staged"),
        (Self::Output, "output"),
        (Self::Bodies, "bodies"),
        (Self::Buffers, "buffers"),
        (Self::Http, "http"),
        (Self::Links, "links"),
        (Self::Compaction, "compaction"),
        (Self::Tiering, "tiering"),
        (Self::State, "state"),
    ];
}

/// Bytes of memory that a broker's messages and clients take.
#[derive(Debug, Default)]
pub struct MemoryUse {
    messages: AtomicUsize,
    /// The part of `messages` that has come in a burst and is being paged out. The next burst waits for the disk.
    bursts: AtomicUsize,
    /// The part of `messages` that describes them, and stays in memory when they are paged out.
    indexes: AtomicUsize,
    /// The part of `messages` that streams have.
    streams: StreamMemory,
    held: [AtomicUsize; Purpose::ALL.len()],
    watermark_bytes: AtomicUsize,
    /// See [`Self::allow_declared`].
    declared_bytes_max: AtomicUsize,
    /// How many connections refer to each of [`Purpose::Bodies`], by its address.
    bodies: Mutex<HashMap<usize, usize>>,
    holders: Mutex<holding::Holders>,
    unpackers: Mutex<unpacking::Unpackers>,
    /// By [`Role`].
    turns: [Mutex<commits::Turns>; 2],
}

#[inline]
fn replace(count: &AtomicUsize, before: usize, after: usize) {
    if after != before {
        count.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }
}

impl MemoryUse {
    /// Bytes of messages in queues.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.messages.load(Ordering::Relaxed)
    }

    /// What the indexes of queues and streams have of those.
    pub(crate) fn index_bytes(&self) -> usize {
        self.indexes.load(Ordering::Relaxed)
    }

    /// What streams have of those.
    pub fn streams(&self) -> &StreamMemory {
        &self.streams
    }

    /// Bytes that are held for one purpose.
    #[inline]
    pub fn held(&self, purpose: Purpose) -> usize {
        self.held[purpose as usize].load(Ordering::Relaxed)
    }

    /// Bytes that are held for all purposes.
    pub fn client_bytes(&self) -> usize {
        self.held.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum()
    }

    /// Bytes that count against the budget.
    pub fn total_bytes(&self) -> usize {
        self.bytes() + self.client_bytes()
    }

    /// Bytes that all clients together may hold for one purpose before they wait: a quarter of the watermark.
    #[inline]
    pub fn pool_bytes(&self) -> usize {
        self.watermark_bytes() / 4
    }

    /// The watermark from which limits are derived.
    #[inline]
    pub(crate) fn watermark_bytes(&self) -> usize {
        self.watermark_bytes.load(Ordering::Relaxed).max(WATERMARK_BYTES_MIN)
    }

    /// Bytes of its pool that a purpose has left.
    #[inline]
    pub fn room(&self, purpose: Purpose) -> usize {
        self.pool_bytes().saturating_sub(self.held(purpose))
    }

    /// Lets definitions, links, groups and retained topics take so many bytes even if the watermark is lower.
    pub fn allow_declared(&self, bytes: usize) {
        self.declared_bytes_max.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn declared_bytes_max(&self) -> usize {
        self.declared_bytes_max.load(Ordering::Relaxed).max(self.watermark_bytes())
    }

    /// Sizes the pools. Operators set 0 to block publishers for a while, which must not fail open transactions.
    pub fn set_watermark(&self, bytes: usize) {
        if bytes > 0 {
            self.watermark_bytes.store(bytes, Ordering::Relaxed);
        }
    }

    /// Replaces a queue's share of `before` bytes by `after`.
    #[inline]
    pub fn change(&self, before: usize, after: usize) {
        replace(&self.messages, before, after);
    }

    /// Replaces the bytes of a queue's index, which are a part of its share.
    #[inline]
    pub(crate) fn change_index(&self, before: usize, after: usize) {
        replace(&self.indexes, before, after);
    }

    /// Replaces the bytes that a queue has while it is paged out, which are 0 at other times.
    pub(crate) fn change_paging(&self, before: usize, after: usize) {
        replace(
            &self.bursts,
            before.saturating_sub(USUAL_QUEUE_BYTES),
            after.saturating_sub(USUAL_QUEUE_BYTES),
        );
    }

    /// Bytes that only wait for the disk. The log and the queues mostly share them.
    fn burst_bytes(&self) -> usize {
        self.bursts.load(Ordering::Relaxed).max(self.held(Purpose::Staged))
    }

    /// Whether the next burst, which may be larger than a pool, must wait for the disk.
    fn is_behind(&self) -> bool {
        self.burst_bytes() > self.pool_bytes() / 4
    }

    /// Replaces a holder's share of `before` bytes by `after`.
    #[inline]
    pub fn change_held(&self, purpose: Purpose, before: usize, after: usize) {
        replace(&self.held[purpose as usize], before, after);
    }

    /// Counts bytes until the result is dropped.
    #[inline]
    pub fn charge(self: &Arc<Self>, purpose: Purpose, bytes: usize) -> Charge {
        self.change_held(purpose, 0, bytes);
        Charge { memory: self.clone(), purpose, bytes }
    }

    /// Counts bytes until the last reference to them is dropped.
    #[inline]
    pub fn charged(self: &Arc<Self>, purpose: Purpose, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Charged { _charge: self.charge(purpose, bytes.len()), bytes })
    }

    /// Lets waiting connections ask again, and closes one that keeps memory from them. Called ten times a second.
    #[inline]
    pub fn review(&self, has_alarm: bool) {
        self.review_holders(has_alarm, std::time::Instant::now());
        self.unpackers.lock().line.wake_all();
    }
}

/// Bytes that are counted until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Charge {
    memory: Arc<MemoryUse>,
    purpose: Purpose,
    bytes: usize,
}

impl Charge {
    /// Changes the amount.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        self.memory.change_held(self.purpose, std::mem::replace(&mut self.bytes, bytes), bytes);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
        if matches!(self.purpose, Purpose::Unpacked | Purpose::Staged) {
            self.memory.unpackers.lock().line.wake_first();
        }
        if self.purpose == Purpose::Staged {
            self.memory.holders.lock().for_turn.wake_first();
        }
    }
}

struct Charged {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
