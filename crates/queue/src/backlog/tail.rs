//! The open tail of a backlog: records are appended by copying until they fill a chunk.

use std::sync::Arc;

use posthouse_model::ids::{Lsn, Seq};
use posthouse_model::message::chunk::shares::UserNumber;
use posthouse_model::message::chunk::{ChunkBuilder, Records};
use posthouse_model::message::record::FLAG_EXPIRES;

use crate::chunks::details::{Details, Wanted};
use crate::chunks::held::{Held, Persistence, due_by_ttl_ms};
use crate::chunks::times::NEVER_MS;

/// The tail is closed at this size, so that a chunk stays a good unit for reading and writing.
const BYTES_MAX: usize = 256 << 10;

/// Absent until the first message: most queues of a large broker are idle.
#[derive(Debug, Default)]
pub(crate) struct Tail(Option<Box<Open>>);

#[derive(Debug)]
struct Open {
    records: ChunkBuilder,
    /// The log position at which its first message's record starts.
    lsn: Lsn,
    persistence: Persistence,
    details: Option<Box<Details>>,
    /// When a message in it may expire.
    due_ms: u64,
}

impl Default for Open {
    fn default() -> Self {
        Self {
            records: ChunkBuilder::default(),
            lsn: 0,
            persistence: Persistence::Transient,
            details: None,
            due_ms: NEVER_MS,
        }
    }
}

impl Tail {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|open| open.records.is_empty())
    }

    /// Returns the bytes of its records.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |open| open.records.bytes().len())
    }

    /// Returns how many messages it has.
    #[inline]
    pub(crate) fn count(&self) -> u32 {
        self.0.as_ref().map_or(0, |open| open.records.count())
    }

    /// Returns its records.
    pub(crate) fn records(&self) -> Records<'_> {
        Records::new(self.bytes())
    }

    /// Returns the bytes of its records.
    pub(crate) fn bytes(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |open| open.records.bytes())
    }

    /// Returns the log position at which it begins; none when it is empty.
    pub(crate) fn lsn(&self) -> Option<Lsn> {
        self.0.as_ref().filter(|open| !open.records.is_empty()).map(|open| open.lsn)
    }

    /// Returns whether its messages survive a restart; none when it is empty.
    pub(crate) fn persistence(&self) -> Option<Persistence> {
        self.0.as_ref().filter(|open| !open.records.is_empty()).map(|open| open.persistence)
    }

    /// Returns the time when a message in it may expire.
    #[inline]
    pub(crate) fn due_ms(&self) -> u64 {
        self.0.as_ref().map_or(NEVER_MS, |open| open.due_ms)
    }

    /// Returns the union of its messages' flags.
    #[inline]
    pub(crate) fn flags(&self) -> u16 {
        self.0.as_ref().map_or(0, |open| open.records.flags())
    }

    /// Returns whether this many bytes of records can be appended.
    #[inline]
    pub(crate) fn takes(&self, bytes: usize, persistence: Persistence) -> bool {
        self.persistence().is_none_or(|own| own == persistence && self.len() + bytes <= BYTES_MAX)
    }

    /// Begins an empty tail that can hold `bytes` of records.
    #[inline]
    pub(crate) fn open(&mut self, lsn: Lsn, persistence: Persistence, bytes: usize) {
        let open = self.0.get_or_insert_default();
        (open.lsn, open.persistence) = (lsn, persistence);
        open.records = ChunkBuilder::with_capacity(bytes);
    }

    /// Adds `count` records. Returns the bytes of their bodies if the queue `wants_bodies`.
    #[inline]
    pub(crate) fn append(
        &mut self,
        records: &[u8],
        count: u32,
        wants_bodies: bool,
        ttl_ms: Option<u64>,
    ) -> u64 {
        let open = self.0.get_or_insert_default();
        open.records.append_records(records);
        open.due_ms = open.due_ms.min(due_by_ttl_ms(open.records.received(), ttl_ms));
        let deadlines = open.records.flags() & FLAG_EXPIRES != 0;
        let wanted = Wanted { bodies: wants_bodies, deadlines, received: false };
        if wanted.is_nothing() {
            return 0;
        }
        let end = open.records.count();
        let (first, last) = (end - count, end - 1);
        let details = open.details.get_or_insert_default();
        details.append(first, records, count, wanted);
        open.due_ms = open.due_ms.min(details.earliest_deadline_ms(first, last));
        details.body_bytes(first, last)
    }

    /// Reports the bytes that each user published.
    pub(crate) fn divide(&self, to: impl FnMut(UserNumber, u64)) {
        if let Some(open) = &self.0 {
            open.records.shares().divide(self.len() as u64, to);
        }
    }

    /// Turns the tail into a chunk that starts at `first_seq`, and empties the tail.
    pub(crate) fn close<L: Copy>(&mut self, first_seq: Seq) -> Held<L> {
        let open = self.0.get_or_insert_default();
        let chunk = Arc::new(std::mem::take(&mut open.records).finish());
        let mut held = Held::new(first_seq, chunk, open.persistence, open.lsn);
        held.details = open.details.take().map(Arc::from);
        held.due_ms = std::mem::replace(&mut open.due_ms, NEVER_MS);
        held
    }
}
