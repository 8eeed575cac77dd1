//! The client's side of the NATS protocol, without headers.
//!
//! ```text
//! PUB subject [reply] length \r\n body \r\n
//! MSG subject subscription [reply] length \r\n body \r\n
//! ```

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use rustix::io::retry_on_intr;

const READ_BYTES: usize = 256 << 10;
const END: &[u8] = b"\r\n";

/// A connection whose socket blocks.
pub(crate) struct Connection {
    stream: TcpStream,
    input: Vec<u8>,
    filled: usize,
    out: Vec<u8>,
    is_ready: bool,
}

impl Connection {
    /// Connects, and waits until the server has the subscription: a subject, and perhaps a group.
    pub(crate) fn open(server: SocketAddr, subscription: &str) -> Result<Self> {
        let stream = TcpStream::connect(server).with_context(|| server.to_string())?;
        stream.set_nodelay(true)?;
        let mut this =
            Self { stream, input: vec![0; READ_BYTES], filled: 0, out: Vec::new(), is_ready: false };
        this.write(format!("CONNECT {{\"verbose\":false}}\r\nSUB {subscription} 1\r\nPING\r\n").as_bytes())?;
        while !this.is_ready {
            this.read(|_| Ok(()))?;
        }
        Ok(this)
    }

    /// Writes all of these bytes.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.stream.write_all(bytes).context("writing to the server")
    }

    /// Reads once, and calls `on` with each body. Acknowledges the messages that have a reply subject, in one write.
    pub(crate) fn read(&mut self, mut on: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        let read = self.stream.read(&mut self.input[self.filled..])?;
        ensure!(
            read > 0,
            "the server has closed the connection, or sent more than {READ_BYTES} bytes at once"
        );
        self.filled += read;
        let mut rest = &self.input[..self.filled];
        while let Some(length) = rest.iter().position(|byte| *byte == b'\n') {
            let (line, mut after) = (rest[..length].trim_ascii_end(), &rest[length + 1..]);
            let mut words = line.split(|byte| *byte == b' ').filter(|word| !word.is_empty());
            match words.next().unwrap_or_default() {
                b"MSG" => {
                    let size: usize = str::from_utf8(words.next_back().unwrap_or_default())?.parse()?;
                    let Some((body, next)) = after.split_at_checked(size + END.len()) else { break };
                    on(&body[..size])?;
                    if let Some(reply) = words.nth(2) {
                        [b"PUB ", reply, b" 0", END, END]
                            .iter()
                            .for_each(|part| self.out.extend_from_slice(part));
                    }
                    after = next;
                }
                b"PING" => self.out.extend_from_slice(b"PONG\r\n"),
                b"PONG" => self.is_ready = true,
                b"INFO" => {}
                _ => bail!("expected a message, got {}", line.escape_ascii()),
            }
            rest = after;
        }
        let used = self.filled - rest.len();
        self.input.copy_within(used..self.filled, 0);
        self.filled -= used;
        self.stream.write_all(&self.out)?;
        self.out.clear();
        Ok(())
    }
}

/// Waits for input on several connections.
pub(crate) struct Poll {
    epoll: OwnedFd,
    events: Vec<epoll::Event>,
}

impl Poll {
    /// Watches these connections, which are numbered from 0.
    pub(crate) fn new(connections: &[Connection]) -> Result<Self> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        for (number, connection) in (0..).zip(connections) {
            epoll::add(&epoll, &connection.stream, epoll::EventData::new_u64(number), epoll::EventFlags::IN)?;
        }
        Ok(Self { epoll, events: Vec::with_capacity(connections.len().max(1)) })
    }

    /// Returns the numbers of the connections that have input; none if there is none within `limit`.
    pub(crate) fn wait(&mut self, limit: Duration) -> Result<impl ExactSizeIterator<Item = usize>> {
        let limit = Timespec::try_from(limit)?;
        retry_on_intr(|| epoll::wait(&self.epoll, spare_capacity(&mut self.events), Some(&limit)))?;
        Ok(self.events.drain(..).map(|event| event.data.u64() as usize))
    }
}
