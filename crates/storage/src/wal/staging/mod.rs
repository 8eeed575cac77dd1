//! Records in memory until the writer thread writes them.

mod buffer;
mod entry_buffer;
pub mod lock_order;
mod stage;

use posthouse_model::ids::Lsn;
use posthouse_model::queue_record::Payload;

use crate::wal::log_format::{KIND_GROUP, RECORD_HEADER_BYTES, record_header};
use crate::wal::syncer::LARGE_SYNC_BYTES;

pub(super) use buffer::{Buffer, Cursor};
use buffer::{SharedBytes, SharedPart};
pub use entry_buffer::{EntryBuffer, Originals};
pub use stage::Stage;

/// Staged settlements of this many bytes are written without delay.
const LAZY_BYTES: usize = 256 * 1024;

/// A group of this size is closed and another one begun, because a record must fit into a log file.
const GROUP_BYTES_MAX: Lsn = 4 << 20;

/// The same for a group that must stay whole, and may get a file of its own: its length must fit into 32 bits.
const WHOLE_BYTES_MAX: Lsn = 1 << 30;

/// The writer thread's state, which decides whether it must be woken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Writer {
    /// Will check the buffer by itself.
    Awake,
    /// Sleeps until a record is staged, or written records must be synced.
    Idle,
    /// Sleeps until an urgent record is staged, or `settle_delay` is over.
    Dozing,
    /// Sleeps until the sync under way ends, or enough is staged to be written before that.
    AwaitingSync,
}

/// The state under the staging lock.
pub(super) struct Staging {
    pub(super) buffer: Buffer,
    /// Where the next record will be.
    pub(super) position: Lsn,
    pub(super) writer: Writer,
    /// No more will be staged; the writer thread ends when it has written everything.
    pub(super) closing: bool,
    /// The writer thread ended with an error: staged records are dropped.
    pub(super) stopped: bool,
    /// Records were taken from the buffer that may stay unsynced for `sync_delay`.
    pub(super) unsynced: bool,
    /// A waiter has requested a sync.
    pub(super) sync_wanted: bool,
    /// Another thread syncs the log.
    pub(super) is_syncing: bool,
    /// The group that records are added to.
    group: Option<OpenGroup>,
    /// The records are for entries, each of which is atomic.
    is_of_entries: bool,
}

/// Where a group begins.
#[derive(Clone, Copy)]
struct OpenGroup {
    /// In the buffer's bytes.
    at: usize,
    /// Its position.
    lsn: Lsn,
    /// The size at which another one is begun.
    bytes_max: Lsn,
}

impl Staging {
    pub(super) fn new(position: Lsn) -> Self {
        let buffer = Buffer { first: position, ..Buffer::default() };
        Self {
            buffer,
            position,
            writer: Writer::Idle,
            closing: false,
            stopped: false,
            unsynced: false,
            sync_wanted: false,
            is_syncing: false,
            group: None,
            is_of_entries: false,
        }
    }

    /// For entries of a replication group.
    pub(super) fn of_entries() -> Self {
        Self { is_of_entries: true, ..Self::new(0) }
    }

    pub(super) fn is_urgent(&self) -> bool {
        self.buffer.urgent || self.closing || self.sync_wanted || self.buffer.bytes.len() > LAZY_BYTES
    }

    /// Returns whether writing the staged records takes long enough to be worth doing during a sync.
    pub(super) fn is_large(&self) -> bool {
        !self.buffer.is_empty() && self.position - self.buffer.first >= LARGE_SYNC_BYTES
    }

    /// Returns whether there are records that become durable without delay only on request.
    pub(super) fn is_lazy(&self) -> bool {
        !self.buffer.strict && (self.unsynced || !self.buffer.is_empty())
    }

    /// Requests that all records so far are written and synced without delay. Returns whether the writer thread must be
    /// woken.
    pub(super) fn hurry(&mut self) -> bool {
        let waits = !self.buffer.is_empty();
        self.buffer.urgent |= waits;
        self.buffer.strict |= waits;
        self.sync_wanted |= self.unsynced;
        self.must_wake()
    }

    /// Returns whether the writer thread must be woken; the caller then does so.
    pub(super) fn must_wake(&mut self) -> bool {
        let wake = match self.writer {
            Writer::Awake => false,
            Writer::Idle => !self.buffer.is_empty() || self.closing || self.sync_wanted,
            Writer::Dozing => self.is_urgent(),
            Writer::AwaitingSync => self.is_large(),
        };
        if wake {
            self.writer = Writer::Awake;
        }
        wake
    }

    /// Begins a record, which its caller completes with a body of this length.
    fn record(&mut self, kind: u8, body_bytes: usize) {
        if let Some(group) = self.group
            && self.position - group.lsn >= group.bytes_max
        {
            self.close_group();
            self.open_group(group.bytes_max);
        }
        self.put_header(kind, body_bytes);
    }

    fn put_header(&mut self, kind: u8, body_bytes: usize) {
        let length = RECORD_HEADER_BYTES + body_bytes;
        #[expect(clippy::expect_used, reason = "messages are limited to an eighth of this by configuration")]
        let length = u32::try_from(length).expect("a log record is below 4 GiB");
        self.buffer.bytes.extend_from_slice(&record_header(kind, length));
        self.position += u64::from(length);
    }

    fn open_group(&mut self, bytes_max: Lsn) {
        self.group = Some(OpenGroup { at: self.buffer.bytes.len(), lsn: self.position, bytes_max });
        self.put_header(KIND_GROUP, 0);
    }

    /// Writes the length of the open group, or removes the group when it has no records.
    fn close_group(&mut self) {
        let Some(OpenGroup { at, lsn, .. }) = self.group.take() else { return };
        let length = self.position - lsn;
        if length == RECORD_HEADER_BYTES as u64 {
            self.buffer.bytes.truncate(at);
            self.position = lsn;
            return;
        }
        // Records staged after the log has stopped are dropped.
        if let Some(field) = self.buffer.bytes.get_mut(at..at + 4) {
            // The limits on a group and on its last record keep the length within 32 bits.
            field.copy_from_slice(&(length as u32).to_le_bytes());
        }
    }

    /// Ends a record with messages.
    fn payload(&mut self, payload: Payload<'_>) {
        match payload {
            Payload::Copy(bytes) => self.buffer.bytes.extend_from_slice(bytes),
            Payload::Shared(chunk) if !chunk.bytes().is_empty() => {
                let at = self.buffer.bytes.len();
                self.buffer.shared.push(SharedPart { at, bytes: SharedBytes::Chunk(chunk) });
            }
            Payload::Shared(_) => {}
        }
    }

    fn numbers(&mut self, numbers: [u64; 2]) {
        self.buffer.bytes.extend_from_slice(&numbers[0].to_le_bytes());
        self.buffer.bytes.extend_from_slice(&numbers[1].to_le_bytes());
    }
}
