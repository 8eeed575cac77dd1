//! A connection's socket and its buffers: read sizes, and when memory is released. Independent of the protocol.

use std::future::Future;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use posthouse_sockets::Stream;
use posthouse_tls::handed_over::HandedOver;
use posthouse_vhosts::memory::Holding;
use tokio::io::Interest;

use super::outbox::Outbox;
use super::protocol::FrameBytes;
use super::spare;
use super::transport::{Received, Transport};

/// The initial read size, also used while a connection is idle.
const READ_BYTES_MIN: usize = spare::BYTES;

/// The maximum read size.
const READ_BYTES_MAX: usize = 256 << 10;

/// A socket with its buffers.
pub(super) struct Io {
    pub(super) transport: Transport,
    /// Bytes that were read and not processed yet.
    pub(super) input: Vec<u8>,
    /// Bytes to be written while the connection is not open; then the session has them, and this is absent.
    pub(super) out: Option<Box<Outbox>>,
    read_bytes: usize,
    /// Whether the last read may have left something in the socket.
    pub(super) may_have_more: bool,
    /// Whether the socket did not take all of the last write.
    pub(super) is_write_blocked: bool,
    /// Wakes the task of an open connection through the [doorbell](super::doorbell). Here it keeps the task small.
    pub(super) waker: Waker,
    /// The [memory](super::memory) of an open connection; none while it holds next to nothing.
    pub(super) holding: Option<Box<Holding>>,
}

impl Io {
    /// Creates the buffers of a new connection.
    pub(super) fn new(transport: Transport) -> Self {
        Self {
            transport,
            input: Vec::new(),
            out: None,
            read_bytes: READ_BYTES_MIN,
            may_have_more: true,
            is_write_blocked: false,
            waker: Waker::noop().clone(),
            holding: None,
        }
    }

    /// A connection that began as HTTP.
    pub(super) fn upgraded(connection: HandedOver, text_frames: Option<FrameBytes>) -> io::Result<Self> {
        let HandedOver { socket, tls, early, .. } = connection;
        let mut io = Self { input: early, ..Self::new(Transport::upgraded(socket, tls, text_frames)) };
        io.transport.take_early(&mut io.input)?;
        Ok(io)
    }

    /// The socket.
    #[inline]
    pub(super) fn socket(&self) -> &Stream {
        &self.transport.socket
    }

    /// Reads without blocking; `None` if there is no input. 0 is the end of the stream.
    pub(super) fn try_read(&mut self) -> io::Result<Option<usize>> {
        spare::lend(&mut self.input);
        let Received { bytes, may_have_more } = self.transport.read(&mut self.input, self.read_bytes)?;
        self.may_have_more = may_have_more;
        let Some(bytes) = bytes else { return Ok(None) };
        if bytes >= self.read_bytes {
            self.read_bytes = (self.read_bytes * 4).min(READ_BYTES_MAX);
        }
        Ok(Some(bytes))
    }

    /// Resets the read size to the minimum: each read is charged to a quota at once, so smaller reads throttle more
    /// evenly.
    pub(super) fn read_little(&mut self) {
        self.read_bytes = READ_BYTES_MIN;
        self.input.shrink_to(self.input.len() + READ_BYTES_MIN);
    }

    /// Drops processed bytes from the front of the input.
    #[inline]
    pub(super) fn consume(&mut self, bytes: usize) {
        if bytes == self.input.len() {
            self.input.clear();
        } else {
            self.input.drain(..bytes);
        }
    }

    /// Gives up an idle connection's buffer before waiting, and any buffer that is mostly empty if memory `is_tight`.
    #[inline]
    pub(super) fn rest(&mut self, is_tight: bool) {
        if self.input.is_empty() && (is_tight || self.read_bytes == READ_BYTES_MIN) {
            spare::take_back(&mut self.input);
            self.transport.shrink();
        } else if is_tight && self.input.capacity() / 4 > self.input.len().max(READ_BYTES_MAX) {
            self.input.shrink_to_fit();
        }
    }

    /// Ends the count of its memory, and drops a large frame that will never be complete.
    pub(super) fn release(&mut self) {
        self.holding = None;
        if self.input.len() > 4 * READ_BYTES_MAX {
            self.input = Vec::new();
        }
    }

    /// Shrinks the buffers after a burst.
    pub(super) fn shrink(&mut self) {
        if self.input.is_empty() {
            self.input = Vec::new();
            self.read_bytes = READ_BYTES_MIN;
            self.transport.shrink();
        }
    }

    /// Writes all of `out`, however long the peer takes.
    pub(super) async fn write_all(&mut self) -> io::Result<()> {
        while !self.out.get_or_insert_default().write_to(&mut self.transport)? {
            self.socket().writable().await?;
        }
        Ok(())
    }

    /// Whether the peer has closed its side, as far as is known without reading.
    pub(super) fn hung_up(&self) -> bool {
        let ready = pin!(self.socket().ready(Interest::READABLE));
        let mut context = Context::from_waker(Waker::noop());
        matches!(ready.poll(&mut context), Poll::Ready(Ok(ready)) if ready.is_read_closed())
    }
}
