//! What a queue remembers of its clients beside their messages. Neither consuming nor paging frees that memory, so it
//! is charged to the queue's virtual host and raises no alarm.

/// A number of things and their memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Amount {
    /// How many there are.
    pub count: usize,
    /// The bytes of memory that they take.
    pub bytes: usize,
}

/// What one queue remembers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Kept {
    /// Offsets that consumers have stored.
    pub offsets: Amount,
    /// Names of publishers that number their messages.
    pub publishers: Amount,
    /// Values in the deduplication window.
    pub window: Amount,
    /// Entries of a stream's table.
    pub table: Amount,
}

impl Kept {
    /// Returns the bytes of memory of all parts.
    pub fn bytes(&self) -> usize {
        self.offsets.bytes + self.publishers.bytes + self.window.bytes + self.table.bytes
    }
}
