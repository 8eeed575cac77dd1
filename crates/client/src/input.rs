//! Bytes that were read from a broker and not processed.

use std::io::{ErrorKind, Read};

use anyhow::{Context, Result, bail};

use super::socket::Socket;

/// Bytes of one read at most.
const READ_BYTES: usize = 256 << 10;

/// The input buffer. An incomplete packet moves to the front before the next read, so each packet is contiguous and
/// there is always capacity for another read.
pub struct Input {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
}

impl Default for Input {
    fn default() -> Self {
        Self::new()
    }
}

impl Input {
    /// Creates an empty buffer.
    pub fn new() -> Self {
        Self { bytes: vec![0; 2 * READ_BYTES], start: 0, end: 0 }
    }

    /// Returns the unprocessed bytes.
    pub fn data(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    /// Drops the first `n` bytes.
    pub fn consume(&mut self, n: usize) {
        self.start += n;
    }

    /// Reads once. `Ok(false)` when nothing came within a [`TICK`](super::TICK); end of stream is an error.
    pub fn fill(&mut self, mut stream: &Socket) -> Result<bool> {
        self.bytes.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        self.start = 0;
        if self.bytes.len() - self.end < READ_BYTES {
            self.bytes.resize(2 * self.bytes.len(), 0);
        }
        match stream.read(&mut self.bytes[self.end..self.end + READ_BYTES]) {
            Ok(0) => bail!("the broker closed the connection"),
            Ok(n) => {
                self.end += n;
                Ok(true)
            }
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(false),
            Err(e) => Err(e).context("reading from the broker"),
        }
    }
}
