//! Shares one amount of memory among the readers of all tiered streams, so that a block is seldom fetched twice.
//!
//! A block is *pinned* while it is on its way, or within the reach of a reader that moves. Any other unread block is
//! *spare*: it stays until its memory is needed. Memory is seldom needed, because each client gets only a *window* of
//! blocks that follows its pace, however many streams it reads. Its other readers wait in line.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_model::ids::QueueId;

use crate::delivery::consumers::ConsumerId;

/// Tells connections apart. The readers of one connection are served one after the other, so they have one pace.
pub type Client = usize;

/// The window of a new client.
const FIRST_WINDOW_BYTES: usize = 1 << 20;

/// A window is at least an eighth of what its client has read, up to these bytes. They fill a response of Kafka's
/// protocol, which a client needs that is fast but asks seldom.
const RESPONSE_BYTES: usize = 4 << 20;

/// What a client reads promptly adds so many times its bytes to its window, and what a reader reads in a row to its
/// reach.
pub(super) const GROWTH: usize = 4;

/// A block is read promptly within so many milliseconds of its arrival.
const PROMPT_MS: u64 = 100;

/// A block that lies so long was fetched too early, and takes half its bytes off the window.
const LATE_MS: u64 = 500;

/// Nothing is pinned for a reader that has not come to another block for so long.
const PATIENCE_MS: u64 = 30_000;

/// The same once a line has stood still for this time. Kafka's readers leave the line sooner if their client is busy.
const STALL_MS: u64 = 2000;

/// Why a stream plans.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Task {
    /// A reader has moved, an answer has arrived, or time has passed.
    Review,
    /// This reader has reached the head of its line, and may request what it waits for.
    Grant(ConsumerId),
    /// The stream has the oldest spare units, and gives up about so many bytes of them.
    Evict(usize),
}

/// What a stream has after a plan.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// Of all its units.
    pub(super) bytes: usize,
    /// Of its pinned blocks.
    pub(super) pinned_bytes: usize,
    /// Since when its oldest spare unit has been spare.
    pub(super) spare_ms: Option<u64>,
    pub(super) readers: Vec<Use>,
}

/// What a reader that moves or waits has after a plan.
#[derive(Debug)]
pub(super) struct Use {
    pub(super) reader: ConsumerId,
    pub(super) client: Client,
    /// Of the unit that it needs next, if that counts against the window.
    pub(super) next_bytes: usize,
    /// Its place in line, if it waits for something that is not requested yet.
    pub(super) ticket: Option<u64>,
}

/// What a reader has done since the last plan.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) has_taken: bool,
    /// The bytes of the blocks that it has entered, and how long the last of them had lain in memory.
    pub(super) entered_bytes: usize,
    pub(super) lain_ms: u64,
}

#[derive(Debug, Default)]
struct Account {
    window: usize,
    read_bytes: usize,
    readers: usize,
    /// The sum of [`Use::next_bytes`].
    next_bytes: usize,
    line: BTreeMap<u64, (QueueId, ConsumerId)>,
    stall: Stall,
}

/// Notices when those who have blocks do not read them, while others wait.
#[derive(Debug, Default)]
struct Stall {
    flowed_ms: u64,
    /// Nothing is pinned for readers that have last moved before this time.
    idle_before_ms: u64,
}

impl Stall {
    fn observe(&mut self, flows: bool, now_ms: u64) {
        if flows {
            self.flowed_ms = now_ms;
        } else if now_ms.saturating_sub(self.flowed_ms) > STALL_MS {
            self.idle_before_ms = now_ms - STALL_MS;
        }
    }
}

/// The memory for fetched units of a node. Times are milliseconds of a clock that never goes back.
#[derive(Debug, Default)]
pub struct Sharing {
    limit: usize,
    streams: BTreeMap<QueueId, Usage>,
    accounts: BTreeMap<Client, Account>,
    /// The clients whose lines are not empty.
    waiting: BTreeSet<Client>,
    bytes: usize,
    pinned_bytes: usize,
    tickets: u64,
    stall: Stall,
}

impl Sharing {
    /// Sets the bytes that all streams may have. One request may exceed them, and so may the indexes in use.
    pub fn set_limit(&mut self, bytes: usize) {
        self.limit = bytes;
    }

    /// Returns the bytes of the units that a stream has, and none if it needs no more [reviews](Task::Review).
    pub fn bytes_of(&self, stream: QueueId) -> Option<usize> {
        self.streams.get(&stream).map(|usage| usage.bytes)
    }

    /// Returns which stream must plan next, and why. Called after each plan, until it returns none.
    pub fn next_task(&mut self, now_ms: u64) -> Option<(QueueId, Task)> {
        if self.bytes > self.limit
            && let Some((_, stream)) =
                self.streams.iter().filter_map(|(id, it)| Some((it.spare_ms?, *id))).min()
        {
            return Some((stream, Task::Evict(self.bytes - self.limit)));
        }
        let has_room = self.pinned_bytes < self.limit;
        self.stall.observe(has_room || self.waiting.is_empty(), now_ms);
        let heads = self.waiting.iter().take_while(|_| has_room).filter_map(|client| {
            let account = self.accounts.get(client).filter(|it| it.next_bytes < it.window)?;
            let (ticket, reader) = account.line.first_key_value()?;
            Some((account.next_bytes, *ticket, *client, *reader))
        });
        // The client that has least comes first, so that a wide one does not keep the others out.
        let (.., client, (stream, reader)) = heads.min()?;
        self.accounts.get_mut(&client)?.stall.observe(true, now_ms);
        Some((stream, Task::Grant(reader)))
    }

    /// Forgets a stream that is deleted.
    pub fn forget(&mut self, stream: QueueId) {
        self.report(stream, None, 0);
    }

    pub(super) fn next_ticket(&mut self) -> u64 {
        self.tickets += 1;
        self.tickets
    }

    /// Half of the memory is for reading ahead, in equal parts.
    fn share(&self) -> usize {
        self.limit / 2 / self.accounts.len().max(1)
    }

    /// Among many clients a window may exceed the share, or a few slow readers would hold up the rest of their client.
    fn bounded(&self, window: usize, read_bytes: usize) -> usize {
        let least = (read_bytes / 8).clamp(FIRST_WINDOW_BYTES, RESPONSE_BYTES);
        window.max(least).min(self.share().max(self.limit / 16).max(1))
    }

    /// Adjusts a client's window. Returns the time since which its reader must have moved to keep its blocks pinned.
    pub(super) fn note(&mut self, client: Client, progress: Progress, now_ms: u64) -> u64 {
        let idle_before_ms = self.stall.idle_before_ms.max(now_ms.saturating_sub(PATIENCE_MS));
        let Some(&Account { window, read_bytes, .. }) = self.accounts.get(&client) else {
            return idle_before_ms;
        };
        let window = match progress.lain_ms {
            ..=PROMPT_MS => window.saturating_add(progress.entered_bytes.saturating_mul(GROWTH)),
            LATE_MS.. => window.saturating_sub(progress.entered_bytes / 2),
            _ => window,
        };
        // A client must get through its window while that is pinned, or it would be given one after the other.
        let is_too_slow = progress.entered_bytes > 0 && progress.lain_ms > PATIENCE_MS / 4;
        let read_bytes = if is_too_slow { 0 } else { read_bytes.saturating_add(progress.entered_bytes) };
        let window = self.bounded(window, read_bytes);
        let account = self.accounts.entry(client).or_default();
        (account.window, account.read_bytes) = (window, read_bytes);
        account.stall.observe(progress.has_taken || account.line.is_empty(), now_ms);
        idle_before_ms.max(account.stall.idle_before_ms)
    }

    /// Returns the most bytes that each reader of a client may have ahead of it.
    pub(super) fn reach_of(&self, client: Client) -> usize {
        self.accounts.get(&client).map_or(0, |it| it.window.min(self.share()) / it.readers)
    }

    /// Returns the pinned bytes up to which a stream may read ahead. Requests that hang keep their room, so some is
    /// left for what readers wait for.
    pub(super) fn room_ahead(&self, stream: QueueId) -> usize {
        let own = self.streams.get(&stream).map_or(0, |it| it.pinned_bytes);
        (self.limit / 4 * 3).saturating_sub(self.pinned_bytes - own)
    }

    /// Replaces what is known of a stream.
    pub(super) fn report(&mut self, stream: QueueId, usage: Option<Usage>, now_ms: u64) {
        let before = self.streams.remove(&stream).unwrap_or_default();
        self.bytes -= before.bytes;
        self.pinned_bytes -= before.pinned_bytes;
        for former in &before.readers {
            if let Some(account) = self.accounts.get_mut(&former.client) {
                account.readers -= 1;
                account.next_bytes -= former.next_bytes;
                if former.ticket.and_then(|it| account.line.remove(&it)).is_some() && account.line.is_empty()
                {
                    self.waiting.remove(&former.client);
                }
            }
        }
        if let Some(usage) = usage {
            self.bytes += usage.bytes;
            self.pinned_bytes += usage.pinned_bytes;
            let window = self.bounded(0, 0);
            for &Use { reader, client, next_bytes, ticket } in &usage.readers {
                let stall = Stall { flowed_ms: now_ms, idle_before_ms: 0 };
                let account =
                    self.accounts.entry(client).or_insert(Account { window, stall, ..Account::default() });
                account.readers += 1;
                account.next_bytes += next_bytes;
                if let Some(ticket) = ticket {
                    account.line.insert(ticket, (stream, reader));
                    self.waiting.insert(client);
                }
            }
            self.streams.insert(stream, usage);
        }
        for Use { client, .. } in &before.readers {
            if self.accounts.get(client).is_some_and(|it| it.readers == 0) {
                self.accounts.remove(client);
            }
        }
    }
}
