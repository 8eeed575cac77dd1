//! The loops of the producers and of the consumers.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::Args;
use crate::connection::{Connection, Poll};

/// As in `posthouse bench amqp`.
const WRITE_BYTES: usize = 128 << 10;
/// How far producers without a window get ahead: the server disconnects a consumer that is 64 MiB behind.
const AHEAD_BYTES: usize = 16 << 20;
const LOOK_AGAIN: Duration = Duration::from_millis(1);
const TICK: Duration = Duration::from_millis(50);
const PATIENCE: Duration = Duration::from_secs(60);

/// What the threads of a run share.
#[derive(Default)]
pub(crate) struct Progress {
    /// Publishes that JetStream has acknowledged.
    pub(crate) confirmed: AtomicUsize,
    /// Messages received.
    pub(crate) consumed: AtomicUsize,
    /// Whether the measured time has ended.
    pub(crate) is_over: AtomicBool,
}

/// Connects the producers, each with a subject for its acknowledgements.
pub(crate) fn producers(args: &Args) -> Result<Vec<Connection>> {
    (0..args.producers).map(|number| Connection::open(args.server, &format!("acks-{number}"))).collect()
}

/// Connects the consumers. Those of one queue share its messages.
pub(crate) fn consumers(args: &Args) -> Result<Vec<Connection>> {
    let stem = if args.confirm.is_some() { "deliver" } else { "load" };
    let open =
        |number: usize| Connection::open(args.server, &format!("{stem}-{} workers", number % args.queues));
    (0..args.consumers).map(open).collect()
}

/// Copies of one producer's message, enough for a write.
struct Batch {
    bytes: Vec<u8>,
    stride: usize,
    messages: usize,
}

impl Batch {
    fn new(producer: usize, args: &Args) -> Self {
        let reply = if args.confirm.is_some() { format!(" acks-{producer}") } else { String::new() };
        let (queue, size) = (producer % args.queues, args.size);
        let message = format!("PUB load-{queue}{reply} {size}\r\n{}\r\n", "x".repeat(size));
        let messages = WRITE_BYTES.div_ceil(message.len());
        Self { bytes: message.repeat(messages).into_bytes(), stride: message.len(), messages }
    }

    fn write(&self, to: &mut Connection, messages: usize) -> Result<()> {
        let mut firsts = (0..messages).step_by(self.messages);
        firsts
            .try_for_each(|first| to.write(&self.bytes[..self.stride * self.messages.min(messages - first)]))
    }
}

/// Publishes by core NATS as fast as the consumers receive.
pub(crate) fn publish(mut producers: Vec<Connection>, args: &Args, progress: &Progress) -> Result<()> {
    let batches: Vec<Batch> = (0..producers.len()).map(|number| Batch::new(number, args)).collect();
    let mut published = 0;
    while !progress.is_over.load(Relaxed) {
        for (producer, batch) in producers.iter_mut().zip(&batches) {
            if published > progress.consumed.load(Relaxed) + AHEAD_BYTES / batch.stride {
                std::thread::sleep(LOOK_AGAIN);
            } else {
                batch.write(producer, batch.messages)?;
                published += batch.messages;
            }
        }
    }
    Ok(())
}

/// Publishes to JetStream, and keeps each producer's window full. Returns the longest time without an acknowledgement.
pub(crate) fn publish_with_window(
    mut producers: Vec<Connection>,
    window: usize,
    args: &Args,
    progress: &Progress,
) -> Result<Duration> {
    let batches: Vec<Batch> = (0..producers.len()).map(|number| Batch::new(number, args)).collect();
    let fill = |producers: &mut [Connection]| {
        producers.iter_mut().zip(&batches).try_for_each(|(producer, batch)| batch.write(producer, window))
    };
    let mut poll = Poll::new(&producers)?;
    let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
    fill(&mut producers)?;
    loop {
        ensure!(last.elapsed() < PATIENCE, "no publish was acknowledged within {} s", PATIENCE.as_secs());
        let ready = poll.wait(args.retry.map_or(PATIENCE, Duration::from_millis))?;
        if ready.len() == 0 {
            fill(&mut producers)?;
        }
        for number in ready {
            let mut confirmed = 0;
            producers[number].read(|answer| {
                let is_refused = answer.starts_with(b"{\"error\"");
                ensure!(
                    !is_refused || args.retry.is_some(),
                    "a publish was refused: {}",
                    answer.escape_ascii()
                );
                confirmed += usize::from(!is_refused);
                Ok(())
            })?;
            if confirmed > 0 {
                let before = std::mem::replace(&mut last, Instant::now());
                longest = longest.max(last - before);
                progress.confirmed.fetch_add(confirmed, Relaxed);
                if progress.is_over.load(Relaxed) {
                    return Ok(longest);
                }
                batches[number].write(&mut producers[number], confirmed)?;
            }
        }
    }
}

/// Receives and acknowledges until the run is over.
pub(crate) fn consume(mut consumers: Vec<Connection>, progress: &Progress) -> Result<()> {
    let mut poll = Poll::new(&consumers)?;
    let mut consumed = 0;
    while !progress.is_over.load(Relaxed) {
        for number in poll.wait(TICK)? {
            consumers[number].read(|_| {
                consumed += 1;
                Ok(())
            })?;
            progress.consumed.store(consumed, Relaxed);
        }
    }
    Ok(())
}
