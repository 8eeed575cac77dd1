//! Counts and limits what outlives connections, by virtual host and [`Kind`].
//!
//! Each virtual host has a [`Ledger`], and the node has one for things of no virtual host. State enters a ledger
//! through a [`Share`] that its owner keeps current, or through `measure.rs` in each [`review`]. Its memory counts in
//! the budget but raises no alarm: at the limit only its own virtual host is refused.
//!
//! The limits depend on the node's memory. They are therefore checked where a request enters, and never where a change
//! is applied or recovered.

mod ageing;
mod definitions;
mod kinds;
mod measure;
mod reviewing;
mod tally;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use posthouse_model::errors::BrokerError;
use posthouse_model::name::Name;
use posthouse_model::sync::Mutex;
use posthouse_queue::kept::Amount;

use crate::memory::{Charge, MemoryUse, Purpose};
pub use ageing::age;
pub use kinds::{AtLimit, Kind};
pub use reviewing::review;
pub use tally::{Fill, Tally, Usage};

const QUOTA: &str = "max-stored-bytes";

/// So much state is admitted under any `max-stored-bytes`, because consumers need some state to empty their queues.
const QUOTA_BYTES_MIN: u64 = 1 << 20;

/// What one virtual host, or the node itself, keeps on this node. No other lock is taken under the ledger's lock.
#[derive(Debug)]
pub struct Ledger {
    vhost: Option<Name>,
    memory: Arc<MemoryUse>,
    stored_bytes: AtomicU64,
    stored_elsewhere: AtomicU64,
    is_overdrawn: AtomicBool,
    books: Mutex<Books>,
}

#[derive(Debug)]
struct Books {
    /// What the last review found.
    measured: Tally,
    /// The sums of the shares, and the counts of events.
    reported: Tally,
    shares: BTreeMap<u64, (Kind, Amount, Option<Fill>)>,
    next_share: u64,
    charge: Charge,
    /// The virtual host's `max-stored-bytes`.
    quota: Option<u64>,
    /// How many virtual hosts kept more in the last review.
    larger: usize,
    logged: BTreeMap<Kind, reviewing::Logged>,
}

impl Books {
    fn bytes_where(&self, is_wanted: impl Fn(Kind) -> bool) -> usize {
        let all = self.measured.kinds.iter().chain(&self.reported.kinds);
        all.filter(|(kind, _)| is_wanted(**kind)).map(|(_, usage)| usage.bytes).sum()
    }

    fn bytes(&self) -> usize {
        self.bytes_where(|_| true)
    }

    /// The bytes of the kinds that grow without asking.
    fn unasked_bytes(&self) -> usize {
        self.bytes_where(|kind| matches!(kind.at_limit(), AtLimit::Forgets | AtLimit::Reports))
    }

    /// The kind with the most bytes, among all or among those that count against the quota.
    fn largest(&self, is_of_quota: bool) -> Option<Kind> {
        let kinds = Kind::ALL.iter().filter(|kind| !is_of_quota || kind.at_limit() == AtLimit::Refuses);
        let sizes = kinds.map(|&kind| (self.bytes_where(|other| other == kind), kind));
        let sizes = sizes.filter(|(bytes, _)| *bytes > 0);
        sizes.max().map(|(_, kind)| kind)
    }
}

/// The limit that leaves a virtual host the least room.
struct Tightest {
    room: usize,
    max: u64,
    /// The part of `max` that other nodes have taken.
    elsewhere: u64,
    name: &'static str,
}

impl Ledger {
    /// Creates the empty ledger of a virtual host, or of the node.
    pub fn new(vhost: Option<Name>, memory: &Arc<MemoryUse>) -> Arc<Self> {
        let books = Books {
            measured: Tally::default(),
            reported: Tally::default(),
            shares: BTreeMap::new(),
            next_share: 0,
            charge: memory.charge(Purpose::State, 0),
            quota: None,
            larger: 0,
            logged: BTreeMap::new(),
        };
        let (stored_bytes, stored_elsewhere, is_overdrawn) = Default::default();
        let (memory, books) = (memory.clone(), Mutex::new(books));
        Arc::new(Self { vhost, memory, stored_bytes, stored_elsewhere, is_overdrawn, books })
    }

    /// The name of the virtual host; none for the node's ledger.
    pub fn vhost(&self) -> Option<&str> {
        self.vhost.as_deref()
    }

    /// Opens an empty share of a kind.
    pub fn share(self: &Arc<Self>, kind: Kind) -> Share {
        let mut books = self.books.lock();
        books.next_share += 1;
        let id = books.next_share;
        books.shares.insert(id, (kind, Amount::default(), None));
        Share { ledger: self.clone(), id }
    }

    /// Checks that a new thing of so many bytes fits. Nothing is reserved.
    ///
    /// # Errors
    /// The error of [`Self::refuse`].
    pub fn admit(&self, kind: Kind, bytes: usize) -> Result<(), BrokerError> {
        if bytes.max(1) <= self.room(kind) { Ok(()) } else { Err(self.refuse(kind)) }
    }

    /// The bytes that [`Self::admit`] still allows for a kind.
    pub fn room(&self, kind: Kind) -> usize {
        self.tightest(&self.books.lock(), kind).room
    }

    /// Counts a refusal for lack of [room](Self::room), and returns its cause.
    pub fn refuse(&self, kind: Kind) -> BrokerError {
        self.note_refused(kind);
        let books = self.books.lock();
        let Tightest { max, name, .. } = self.tightest(&books, kind);
        let (vhost, largest) =
            (self.vhost().unwrap_or_default(), books.largest(name == QUOTA).unwrap_or(kind).noun());
        BrokerError::VhostStateLimit(format!(
            "no room for more {} in vhost '{vhost}': {name} ({max} bytes) is reached, mostly by {largest}",
            kind.noun()
        ))
    }

    /// Counts a refusal at a limit that the caller checks itself.
    pub fn note_refused(&self, kind: Kind) {
        self.books.lock().reported.of(kind).refused += 1;
    }

    /// Counts things that were forgotten early because of a limit.
    pub fn note_forgotten(&self, kind: Kind, count: u64) {
        if count > 0 {
            self.books.lock().reported.of(kind).forgotten += count;
        }
    }

    /// The bytes within which one kind that forgets should stay: an eighth of the watermark.
    pub fn bookkeeping_bytes(&self) -> usize {
        self.memory.watermark_bytes() / 8
    }

    /// The bytes that this node adds to the virtual host's usage of `max-stored-bytes`.
    #[inline]
    pub fn stored_bytes(&self) -> u64 {
        self.stored_bytes.load(Ordering::Relaxed)
    }

    /// Sets the sum of the other nodes' [`Self::stored_bytes`], which leaves this node less of the quota.
    pub fn set_stored_elsewhere(&self, bytes: u64) {
        self.stored_elsewhere.store(bytes, Ordering::Relaxed);
    }

    /// Whether the virtual host's publishers must wait: the kinds that refuse nothing exceed the watermark, and this
    /// virtual host has at least half as much of them as any other.
    #[inline]
    pub fn is_overdrawn(&self) -> bool {
        self.is_overdrawn.load(Ordering::Relaxed)
    }

    /// Lists the kinds that are in use. [`Kind::StateMemory`] has the sum of their bytes as its fill.
    pub fn usage(&self) -> BTreeMap<Kind, Usage> {
        let books = self.books.lock();
        let mut all = books.measured.clone();
        for (&kind, reported) in &books.reported.kinds {
            all.add(kind, reported.count, reported.bytes);
            let usage = all.of(kind);
            (usage.refused, usage.forgotten) = (reported.refused, reported.forgotten);
        }
        for (kind, _, fill) in books.shares.values() {
            if let Some(Fill { object, used, max }) = fill {
                all.fill(*kind, object, *used, *max);
            }
        }
        for (&kind, reported) in books.reported.kinds.iter().filter(|_| self.vhost.is_some()) {
            // The virtual host's limit may refuse a kind long before the kind's own limit does.
            if kind.at_limit() == AtLimit::Refuses && all.of(kind).fill.is_some() {
                let Tightest { max, elsewhere, .. } = self.tightest(&books, kind);
                let (used, max) = (reported.bytes as u64, max.max(QUOTA_BYTES_MIN));
                all.fill(kind, "", used, max.saturating_sub(elsewhere).max(used.min(max)).max(1));
            }
        }
        if self.vhost.is_some() {
            all.fill(
                Kind::StateMemory,
                "",
                books.bytes() as u64,
                self.memory_limit(&books, Kind::StateMemory) as u64,
            );
        }
        all.kinds.retain(|_, usage| *usage != Usage::default());
        all.kinds
    }

    /// Follows the virtual host's `max-stored-bytes`.
    pub(crate) fn set_quota(&self, bytes: Option<u64>) {
        self.books.lock().quota = bytes;
    }

    /// A virtual host may have what the others leave of the watermark. When they leave nothing, it still has a reserve,
    /// which shrinks with its rank, so that the sum of all reserves grows only by the logarithm of their number.
    fn memory_limit(&self, books: &Books, kind: Kind) -> usize {
        let ceiling = self.memory.declared_bytes_max();
        let watermark = match kind.is_declared() {
            true => ceiling,
            false => ceiling
                .min(self.memory.watermark_bytes().saturating_add(books.bytes_where(Kind::is_declared))),
        };
        let of_others = self.memory.held(Purpose::State).saturating_sub(books.bytes());
        let reserve = watermark / 4 / (books.larger + 1) + books.unasked_bytes();
        watermark.saturating_sub(of_others).max(reserve.min(watermark))
    }

    fn tightest(&self, books: &Books, kind: Kind) -> Tightest {
        let max = self.memory_limit(books, kind);
        let room = max.saturating_sub(books.bytes());
        let of_quota = books.quota.filter(|_| kind.at_limit() != AtLimit::RefusesForMemory).map(|max| {
            let elsewhere = self.stored_elsewhere.load(Ordering::Relaxed);
            let room = max.max(QUOTA_BYTES_MIN).saturating_sub(self.stored_bytes() + elsewhere);
            Tightest { room: usize::try_from(room).unwrap_or(usize::MAX), max, elsewhere, name: QUOTA }
        });
        let of_memory =
            Tightest { room, max: max as u64, elsewhere: 0, name: "its part of memory.watermark" };
        of_quota.filter(|quota| quota.room < room).unwrap_or(of_memory)
    }

    /// Publishes the sums after a change.
    fn balance(&self, books: &mut Books) {
        let bytes = books.bytes();
        books.charge.set(bytes);
        let stored =
            books.bytes_where(|kind| kind.at_limit() == AtLimit::Refuses) - books.measured.followed_bytes;
        self.stored_bytes.store(stored as u64, Ordering::Relaxed);
    }
}

/// What one owner keeps of a kind. The ledger counts that until the share is dropped.
pub struct Share {
    ledger: Arc<Ledger>,
    id: u64,
}

impl Share {
    /// Replaces the number of things, and the bytes of their memory that nothing else counts.
    pub fn set(&self, count: usize, bytes: usize) {
        let books = &mut *self.ledger.books.lock();
        let Some((kind, amount, _)) = books.shares.get_mut(&self.id) else { return };
        let before = std::mem::replace(amount, Amount { count, bytes });
        if before != *amount {
            let sum = books.reported.of(*kind);
            (sum.count, sum.bytes) = (sum.count - before.count + count, sum.bytes - before.bytes + bytes);
            self.ledger.balance(books);
        }
    }

    /// Replaces the [`Fill`] of a limit that the owner checks itself.
    pub fn set_fill(&self, object: &str, used: u64, max: u64) {
        if let Some((.., fill)) = self.ledger.books.lock().shares.get_mut(&self.id) {
            *fill = Some(Fill { object: object.to_owned(), used, max });
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(0, 0);
        self.ledger.books.lock().shares.remove(&self.id);
    }
}

impl std::fmt::Debug for Share {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Share").field("id", &self.id).finish_non_exhaustive()
    }
}
