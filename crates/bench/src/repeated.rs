//! Prepared messages: a buffer of many copies of one, in which only an identifier, the sequence and the time are
//! patched before it is written.

use std::ops::Range;

use crate::payload;
use crate::publishing::Prepared;

/// Bytes of one write without a limit of rate or window.
const WRITE_BYTES: usize = 128 << 10;

/// The identifier by which the broker acknowledges a message.
#[derive(Clone, Copy)]
pub(crate) struct Identifier {
    /// Where it is in the message.
    pub(crate) at: usize,
    /// Writes that of a sequence to the start of the bytes.
    pub(crate) write: fn(&mut [u8], u64),
}

/// The messages of one publisher.
pub(crate) struct Repeated {
    bytes: Vec<u8>,
    stride: usize,
    identifier: Option<Identifier>,
    /// The part of the body that differs between messages.
    varying: Range<usize>,
    publisher: u16,
    /// Messages stamped so far.
    sent: u64,
}

impl Repeated {
    /// Encodes as many messages as one write takes. Each has a body of `size` bytes between `head` and `tail`.
    pub(crate) fn new(
        publisher: u16,
        head: &[u8],
        size: usize,
        tail: &[u8],
        identifier: Option<Identifier>,
    ) -> Self {
        let one = [head, &payload::blank(size), tail].concat();
        let bytes = one.repeat((WRITE_BYTES / one.len()).max(1));
        let varying = head.len()..head.len() + payload::varying(size);
        Self { bytes, stride: one.len(), identifier, varying, publisher, sent: 0 }
    }
}

impl Prepared for Repeated {
    fn sent(&self) -> u64 {
        self.sent
    }

    fn stamp(&mut self, wanted: u64, nanos: u64) -> (u64, Range<usize>) {
        let n = (self.bytes.len() / self.stride).min(usize::try_from(wanted).unwrap_or(usize::MAX));
        let range = 0..n * self.stride;
        for (one, sequence) in self.bytes[range.clone()].chunks_exact_mut(self.stride).zip(self.sent..) {
            if let Some(Identifier { at, write }) = self.identifier {
                write(&mut one[at..], sequence);
            }
            payload::stamp(&mut one[self.varying.clone()], payload::word(self.publisher, sequence), nanos);
        }
        self.sent += n as u64;
        (n as u64, range)
    }

    fn bytes(&self, range: Range<usize>) -> &[u8] {
        &self.bytes[range]
    }
}
