//! One publishing connection of any protocol: its pacing, window and completion.

use std::net::TcpStream;
use std::ops::Range;
use std::time::Instant;

use anyhow::{Result, bail};

use super::ahead::{Ahead, LOOK_AGAIN};
use super::event_loop::{Driven, Next};
use super::pace::{PATIENCE, Pace};
use super::results::histogram::Histogram;
use super::shared::{ProducerCounters, Shared, is_set};
use super::window::Window;
use posthouse_client::socket::Socket;

/// Messages that were encoded beforehand, many in one buffer.
pub(crate) trait Prepared {
    /// Messages numbered so far.
    fn sent(&self) -> u64;

    /// Numbers the next messages, at most `wanted`; returns how many, and their range for [`Self::bytes`].
    fn stamp(&mut self, wanted: u64, nanos: u64) -> (u64, Range<usize>);

    /// Returns the bytes of a range that [`Self::stamp`] returned.
    fn bytes(&self, range: Range<usize>) -> &[u8];
}

/// The protocol-specific part of a publishing connection.
pub(crate) trait Publishes {
    /// Returns the socket.
    fn socket(&self) -> &Socket;

    /// Reads once; returns whether there was any input.
    fn read(&mut self) -> Result<bool>;

    /// Returns how many messages the broker allows after `sent` ones, in a protocol with credit.
    fn credit(&self, _sent: u64) -> u64 {
        u64::MAX
    }

    /// Records the acknowledgements read at `nanos` in the window, and appends any required replies to `out`.
    fn take_answers(&mut self, window: Option<&mut Window>, nanos: u64, out: &mut Vec<u8>) -> Result<()>;

    /// Adds the broker's reason, if any, to a write error.
    fn why_closed(&mut self, error: std::io::Error) -> anyhow::Error {
        anyhow::Error::new(error).context("writing to the broker")
    }

    /// Closes the connection. Unless `all_confirmed`, waits until the broker has read everything.
    fn close(self, all_confirmed: bool) -> Result<()>;
}

/// A publisher's parameters, and the state that it shares with the run.
pub(crate) struct Task<'a> {
    /// Messages that the broker has not acknowledged; none where it acknowledges nothing.
    pub(crate) window: Option<Window>,
    /// Limits the messages that consumers have not received, if the broker may drop some.
    pub(crate) ahead: Option<Ahead<'a>>,
    /// How fast it publishes.
    pub(crate) pace: Pace,
    /// How many to publish; until the stop if `None`.
    pub(crate) quota: Option<u64>,
    /// Its counters.
    pub(crate) counters: &'a ProducerCounters,
    /// Flags and clock.
    pub(crate) shared: &'a Shared,
}

impl Task<'_> {
    /// Returns how many messages may be sent now, and what to wait for when there are none.
    fn capacity(&mut self, credit: u64, nanos: u64) -> (u64, Next) {
        let unanswered = self.window.as_ref().map_or(u64::MAX, Window::capacity).min(credit);
        let untaken = self.ahead.as_mut().map_or(u64::MAX, |ahead| ahead.capacity(self.shared, nanos));
        let when_full = if unanswered == 0 { Next::Read } else { Next::Time(LOOK_AGAIN) };
        (unanswered.min(untaken), when_full)
    }
}

/// A publisher ready to run.
pub(crate) struct Publishing<'a, P, M> {
    publisher: P,
    messages: M,
    /// The numbered messages that are not written yet.
    unwritten: Range<usize>,
    /// Bytes to write after those messages.
    out: Vec<u8>,
    task: Task<'a>,
    /// When it began, by the run's clock.
    started: Option<u64>,
    /// Whether the broker has held it back since it last was on schedule. Latencies then count from when a message was
    /// due: otherwise a stall would show only in the few messages that were under way.
    is_held_back: bool,
    /// When the broker last read data or acknowledged a message; checked after the last publish.
    progress: Option<Instant>,
}

/// The result of a publisher.
pub(crate) struct Published {
    /// Messages written.
    pub(crate) sent: u64,
    /// Messages refused by the broker.
    pub(crate) refused: u64,
    /// Write to acknowledgement.
    pub(crate) confirm_latency: Histogram,
}

impl<P: Publishes, M: Prepared> Driven for Publishing<'_, P, M> {
    fn stream(&self) -> &TcpStream {
        self.publisher.socket().tcp()
    }

    fn has_unsent(&self) -> bool {
        self.publisher.socket().has_unsent()
    }

    fn turn(&mut self) -> Result<Next> {
        self.take_answers()?;
        let is_stopped = is_set(&self.task.shared.stop);
        if !self.write()? {
            return if is_stopped { self.patience(Next::Write) } else { Ok(Next::Write) };
        }
        let now = self.task.shared.nanos();
        let started = *self.started.get_or_insert(now);
        let sent = self.messages.sent();
        let left = self.task.quota.map_or(u64::MAX, |quota| quota - sent);
        if left == 0 || is_stopped {
            return if self.outstanding() == 0 { Ok(Next::End) } else { self.patience(Next::Read) };
        }
        let (capacity, when_full) = self.task.capacity(self.publisher.credit(sent), now);
        let (due, wait) = self.task.pace.due(sent, now - started);
        self.is_held_back = capacity == 0 || self.is_held_back && due > 0;
        let due_at = self.task.pace.time_of(sent).filter(|_| self.is_held_back);
        match left.min(capacity).min(due) {
            0 if capacity == 0 => Ok(when_full),
            0 => Ok(Next::Time(wait)),
            n => self.publish(n, due_at.map_or(now, |nanos| now.min(started + nanos))),
        }
    }
}

impl<'a, P: Publishes, M: Prepared> Publishing<'a, P, M> {
    /// Prepares a connection to publish these messages and makes it non-blocking.
    pub(crate) fn new(publisher: P, messages: M, task: Task<'a>) -> Result<Self> {
        publisher.socket().tcp().set_nonblocking(true)?;
        let (unwritten, out) = (0..0, Vec::new());
        Ok(Self {
            publisher,
            messages,
            unwritten,
            out,
            task,
            started: None,
            is_held_back: false,
            progress: None,
        })
    }

    /// Waits until the broker has processed everything and closes the connection, after the last turn.
    pub(crate) fn finish(self) -> Result<Published> {
        self.publisher.socket().tcp().set_nonblocking(false)?;
        let sent = self.messages.sent();
        self.publisher.close(self.task.window.is_some())?;
        let refused = self.task.window.as_ref().map_or(0, Window::refused);
        let confirm_latency = self.task.window.map_or_else(Histogram::default, Window::into_latency);
        Ok(Published { sent, refused, confirm_latency })
    }

    fn publish(&mut self, n: u64, nanos: u64) -> Result<Next> {
        let (n, range) = self.messages.stamp(n, nanos);
        self.unwritten = range;
        if let Some(window) = &mut self.task.window {
            window.sent(n, nanos);
        }
        let written = self.write()?;
        self.task.counters.published.set(self.messages.sent());
        let next = match &self.task.window {
            _ if !written => Next::Write,
            Some(window) if window.capacity() == 0 => Next::Read,
            _ => Next::Turn,
        };
        self.is_held_back |= next != Next::Turn;
        Ok(next)
    }

    /// Writes pending output; returns whether all of it was written.
    fn write(&mut self) -> Result<bool> {
        loop {
            let is_message = !self.unwritten.is_empty();
            let bytes = if is_message { self.messages.bytes(self.unwritten.clone()) } else { &self.out };
            if bytes.is_empty() {
                return Ok(true);
            }
            match self.publisher.socket().write_now(bytes) {
                Ok(0) => return Ok(false),
                Ok(written) if is_message => self.unwritten.start += written,
                Ok(written) => drop(self.out.drain(..written)),
                Err(error) => return Err(self.publisher.why_closed(error)),
            }
            self.progress = None;
        }
    }

    /// Reads once and processes the acknowledgements.
    fn take_answers(&mut self) -> Result<()> {
        if !self.publisher.read()? {
            return Ok(());
        }
        self.progress = None;
        if let Some(window) = &mut self.task.window {
            // A run with a quota has no warm-up, and its first confirms may come before the flag is set.
            window.set_measuring(self.task.quota.is_some() || is_set(&self.task.shared.measuring));
        }
        let (window, nanos) = (self.task.window.as_mut(), self.task.shared.nanos());
        self.publisher.take_answers(window, nanos, &mut self.out)?;
        if let Some(window) = &self.task.window {
            self.task.counters.confirmed.set(window.confirmed());
        }
        Ok(())
    }

    fn outstanding(&self) -> u64 {
        self.task.window.as_ref().map_or(0, Window::outstanding)
    }

    /// Limits the time without progress after the stop.
    fn patience(&mut self, next: Next) -> Result<Next> {
        if self.progress.get_or_insert_with(Instant::now).elapsed() <= PATIENCE {
            return Ok(next);
        }
        let seconds = PATIENCE.as_secs();
        match self.outstanding() {
            _ if next == Next::Write => bail!("the broker has read no data for {seconds} s"),
            outstanding => bail!("{outstanding} publishes were not confirmed within {seconds} s"),
        }
    }
}
