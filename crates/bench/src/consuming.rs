//! One consuming connection of any protocol: it receives, acknowledges and records messages.

use std::net::TcpStream;

use anyhow::{Context, Result};

use super::event_loop::{Driven, Next};
use super::payload;
use super::results::histogram::Histogram;
use super::results::tally::Stream;
use super::shared::{Counter, Shared, is_set};
use posthouse_client::socket::Socket;

/// A message that arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Delivery {
    /// Number of the queue it came from.
    pub(crate) queue: usize,
    /// The tag to acknowledge it with.
    pub(crate) tag: u64,
    /// Producer and sequence, if the body is long enough.
    pub(crate) word: Option<u64>,
    /// When it was sent, if the body is long enough.
    pub(crate) sent: Option<u64>,
    /// Whether it has the expected length and filler.
    pub(crate) intact: bool,
}

impl Delivery {
    /// Checks the body of a message from the only queue, against one whose varying part is zero.
    #[inline]
    pub(crate) fn of_body(body: &[u8], blank: &[u8]) -> Self {
        let (word, sent) = payload::read(body);
        let varying = payload::varying(blank.len());
        let intact = body.len() == blank.len() && body[varying..] == blank[varying..];
        Self { queue: 0, tag: 0, word, sent, intact }
    }
}

/// The protocol-specific part of a consuming connection.
pub(crate) trait Consumes {
    /// Returns the socket.
    fn socket(&self) -> &Socket;

    /// Reads once; returns whether there was any input.
    fn read(&mut self) -> Result<bool>;

    /// Calls `on` for every message that was read, and appends acknowledgements to `out`.
    fn take(&mut self, out: &mut Vec<u8>, on: impl FnMut(&Delivery)) -> Result<()>;

    /// Appends the acknowledgements of an incomplete batch, because no more messages may arrive.
    fn take_rest(&mut self, _out: &mut Vec<u8>) {}

    /// Writes the last acknowledgements and closes the connection.
    fn close(self, out: &[u8]) -> Result<()>;
}

/// The state that a consumer shares with the run.
pub(crate) struct Task<'a> {
    /// Whether to record latencies.
    pub(crate) latency: bool,
    /// Messages received.
    pub(crate) counter: &'a Counter,
    /// Flags and clock.
    pub(crate) shared: &'a Shared,
    /// The messages it received, for verification.
    pub(crate) seen: Seen,
}

/// A consumer ready to run.
pub(crate) struct Consuming<'a, C> {
    consumer: C,
    task: Task<'a>,
    /// Acknowledgements that are not written yet.
    out: Vec<u8>,
}

impl<C: Consumes> Driven for Consuming<'_, C> {
    fn stream(&self) -> &TcpStream {
        self.consumer.socket().tcp()
    }

    fn has_unsent(&self) -> bool {
        self.consumer.socket().has_unsent()
    }

    fn turn(&mut self) -> Result<Next> {
        let Self { consumer, task: Task { latency, counter, shared, seen }, out } = self;
        if is_set(&shared.quit) {
            return Ok(Next::End);
        }
        if consumer.read()? {
            let now = (*latency && is_set(&shared.measuring)).then(|| shared.nanos());
            consumer.take(out, |delivery| seen.take(delivery, now))?;
            counter.set(seen.received);
        } else {
            consumer.take_rest(out);
        }
        while !out.is_empty() {
            match consumer.socket().write_now(out).context("writing to the broker")? {
                0 => return Ok(Next::Write),
                written => drop(out.drain(..written)),
            }
        }
        Ok(Next::Read)
    }
}

impl<'a, C: Consumes> Consuming<'a, C> {
    /// Prepares a consumer to run and makes its connection non-blocking.
    pub(crate) fn new(consumer: C, task: Task<'a>) -> Result<Self> {
        consumer.socket().tcp().set_nonblocking(true)?;
        Ok(Self { consumer, task, out: Vec::new() })
    }

    /// Acknowledges the remaining messages and closes the connection, after the last turn.
    pub(crate) fn finish(mut self) -> Result<Seen> {
        self.consumer.socket().tcp().set_nonblocking(false)?;
        self.consumer.take_rest(&mut self.out);
        self.consumer.close(&self.out)?;
        Ok(self.task.seen)
    }
}

/// The messages that a consumer received, for verification.
pub(crate) struct Seen {
    /// By queue (numbered within this consumer), then by producer, then by series.
    pub(crate) streams: Vec<Stream>,
    producers: usize,
    /// A message's series is its sequence modulo this; order is checked within each series.
    series: u64,
    /// The delay of messages, which latencies do not include.
    delay_nanos: u64,
    /// Messages with wrong length or filler, or of an unknown producer.
    pub(crate) corrupted: u64,
    /// Messages received.
    pub(crate) received: u64,
    /// Send to receive.
    pub(crate) latency: Histogram,
}

impl Seen {
    /// Creates an empty record for these numbers of queues, producers and series, and this delay of messages.
    pub(crate) fn new(queues: usize, producers: usize, series: usize, delay_ms: u64) -> Self {
        let streams = vec![Stream::default(); queues * producers * series];
        Self {
            streams,
            producers,
            series: series as u64,
            delay_nanos: delay_ms.saturating_mul(1_000_000),
            corrupted: 0,
            received: 0,
            latency: Histogram::default(),
        }
    }

    #[inline]
    fn saw(&mut self, stream: usize, sequence: u64) {
        if self.series == 1 {
            return self.streams[stream].saw(sequence);
        }
        let (sequence, series) = (sequence / self.series, sequence % self.series);
        self.streams[stream * self.series as usize + series as usize].saw(sequence);
    }

    /// Records a message; `now` is set while latencies are measured.
    #[inline]
    fn take(&mut self, delivery: &Delivery, now: Option<u64>) {
        self.received += 1;
        if let Some(word) = delivery.word {
            let (producer, sequence) = payload::split(word);
            let producer = usize::from(producer);
            if delivery.intact && producer < self.producers {
                let stream = delivery.queue * self.producers + producer;
                self.saw(stream, sequence);
            } else {
                self.corrupted += 1;
            }
        } else {
            self.corrupted += u64::from(!delivery.intact);
        }
        if let (Some(now), Some(sent)) = (now, delivery.sent) {
            self.latency.record(now.saturating_sub(sent.saturating_add(self.delay_nanos)), 1);
        }
    }
}
