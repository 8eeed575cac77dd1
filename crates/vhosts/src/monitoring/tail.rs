//! Buffers of live tails: copies of messages that pass an exchange or enter a queue, for operators to watch.
//!
//! A tail is neither queue nor binding. The publishing session copies a message into the tail's buffer without waiting.
//! If the buffer is full, or its reader is emptying it, the message is only counted. The reader is not woken: it polls
//! several times a second. It also unpacks the packs, which are copied as they are.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use posthouse_model::message::chunk::{Chunk, ChunkBuilder, Records};
use posthouse_model::message::record::{FLAG_PACKED, Record, stamp};
use posthouse_model::support::rare::Rare;
use posthouse_model::sync::Mutex;

use crate::queue::packing;

/// Limits of a buffer; the last message may exceed the byte limit.
const MESSAGES_MAX: usize = 1024;
const BYTES_MAX: usize = 1 << 20;

/// A tail of another node that was not polled for this long is removed: that node may have failed.
const ABANDONED_MS: u64 = 60_000;

/// The number of a node, and of a tail there.
pub type Watcher = (u16, u64);

/// A message that passes.
#[derive(Clone, Copy, Debug)]
pub struct Passing<'a> {
    /// Its `FLAG_*` bits.
    pub flags: u16,
    /// When it was received and from whom, as records have it.
    pub stamp: u64,
    /// Exchange and routing key as two short strings.
    pub route: &'a [u8],
    /// Its content header.
    pub header: &'a [u8],
    /// Its body, or the whole record of a pack.
    pub body: &'a [u8],
}

impl<'a> From<Record<'a>> for Passing<'a> {
    fn from(record: Record<'a>) -> Self {
        let (flags, stamp) = (record.flags(), stamp(record.received_ms(), record.publisher()));
        let body = if record.is_packed() { record.bytes() } else { record.body() };
        Self { flags, stamp, route: record.route(), header: record.header(), body }
    }
}

/// The buffer of one tail.
#[derive(Debug)]
pub struct Tail {
    /// Bytes of a body that are copied.
    body_bytes: usize,
    is_full: AtomicBool,
    missed: AtomicU64,
    buffer: Mutex<Buffer>,
    /// Who polls it over the cluster's links, and when last, by the uptime.
    watcher: Option<(Watcher, AtomicU64)>,
}

#[derive(Debug, Default)]
struct Buffer {
    builder: ChunkBuilder,
    /// Bytes of the whole bodies.
    sizes: Vec<usize>,
}

impl Buffer {
    fn is_full(&self) -> bool {
        self.builder.count() as usize >= MESSAGES_MAX || self.builder.bytes().len() >= BYTES_MAX
    }

    /// Copies messages while there is room, with at most `body_bytes` of each body. Returns their number.
    fn fill<'a>(&mut self, messages: impl Iterator<Item = Passing<'a>>, body_bytes: usize) -> u64 {
        let before = self.builder.count();
        for Passing { flags, stamp, route, header, body } in messages {
            if self.is_full() {
                break;
            }
            if flags & FLAG_PACKED == 0 {
                self.builder.push(flags, stamp, route, header, beginning(body, body_bytes));
            } else {
                self.builder.append_records(body);
            }
            self.sizes.push(body.len());
        }
        (self.builder.count() - before).into()
    }

    /// Replaces packs by their messages, as far as there is room.
    fn unpacked(self, body_bytes: usize) -> Self {
        let mut plain = Self::default();
        for (record, size) in Records::new(self.builder.bytes()).zip(self.sizes) {
            if plain.is_full() {
                break;
            } else if !record.is_packed() {
                plain.builder.append_records(record.bytes());
                plain.sizes.push(size);
            } else if let Ok(chunk) = packing::unpack(&record) {
                plain.fill(chunk.records().map(Passing::from), body_bytes);
            }
        }
        plain
    }
}

/// Messages that passed since the last poll.
#[derive(Debug)]
pub struct Caught {
    /// The messages, with the beginning of their bodies.
    pub chunk: Chunk,
    /// Bytes of each one's whole body.
    pub sizes: Vec<usize>,
    /// How many more passed.
    pub missed: u64,
}

impl Tail {
    /// Creates a tail that copies at most `body_bytes` of each body.
    pub fn new(body_bytes: usize) -> Self {
        let (is_full, missed, buffer) = (AtomicBool::new(false), AtomicU64::new(0), Mutex::default());
        Self { body_bytes, is_full, missed, buffer, watcher: None }
    }

    /// Copies messages, `count` in all, or counts them.
    fn catch<'a>(&self, count: u64, messages: impl Iterator<Item = Passing<'a>>) {
        let buffer = match self.is_full.load(Ordering::Relaxed) {
            true => None,
            false => self.buffer.try_lock(),
        };
        let mut copied = 0;
        if let Some(mut buffer) = buffer {
            copied = buffer.fill(messages, self.body_bytes);
            self.is_full.store(buffer.is_full(), Ordering::Relaxed);
        }
        if copied < count {
            self.missed.fetch_add(count - copied, Ordering::Relaxed);
        }
    }

    /// Empties the buffer.
    pub fn take(&self) -> Caught {
        let buffer = {
            let mut buffer = self.buffer.lock();
            self.is_full.store(false, Ordering::Relaxed);
            std::mem::take(&mut *buffer)
        };
        let passed = u64::from(buffer.builder.count()) + self.missed.swap(0, Ordering::Relaxed);
        let Buffer { builder, sizes } = buffer.unpacked(self.body_bytes);
        Caught { missed: passed - sizes.len() as u64, chunk: builder.finish(), sizes }
    }

    /// Stops copying: an idle publisher may hold the tail until its next message.
    #[inline]
    pub fn close(&self) {
        let mut buffer = self.buffer.lock();
        *buffer = Buffer::default();
        self.is_full.store(true, Ordering::Relaxed);
    }
}

/// Truncates a body to at most `most` bytes, at a character boundary.
fn beginning(body: &[u8], most: usize) -> &[u8] {
    let Some(cut) = body.get(..most).filter(|_| most < body.len()) else { return body };
    let is_inside = |end: &usize| body.get(*end).is_some_and(|byte| byte & 0xc0 == 0x80);
    // A character has four bytes at most. Bytes that are not text are cut anywhere.
    (most.saturating_sub(3)..=most).rev().find(|end| !is_inside(end)).map_or(cut, |end| &body[..end])
}

/// The tails that a message passes, or a queue has.
#[derive(Clone, Debug, Default)]
pub struct Tails(Rare<Vec<Arc<Tail>>>);

impl Tails {
    /// Whether there is no tail.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a tail.
    #[inline]
    pub fn add(&mut self, tail: Arc<Tail>) {
        self.0.push(tail);
    }

    /// Returns a watcher's tail, which is added if there is none, and removes abandoned ones.
    pub fn of_watcher(&mut self, watcher: Watcher, body_bytes: usize, now_ms: u64) -> Arc<Tail> {
        let mut found = None;
        self.0.retain(|tail| match &tail.watcher {
            Some((other, polled_ms)) if *other == watcher => {
                polled_ms.store(now_ms, Ordering::Relaxed);
                found = Some(tail.clone());
                true
            }
            Some((_, polled_ms)) => now_ms < polled_ms.load(Ordering::Relaxed) + ABANDONED_MS,
            None => true,
        });
        found.unwrap_or_else(|| {
            let tail = Arc::new(Tail { watcher: Some((watcher, now_ms.into())), ..Tail::new(body_bytes) });
            self.add(tail.clone());
            tail
        })
    }

    /// Removes a tail.
    #[inline]
    pub fn remove(&mut self, tail: &Arc<Tail>) {
        self.0.retain(|other| !Arc::ptr_eq(other, tail));
    }

    /// Copies a message to all tails.
    #[inline]
    pub fn show(&self, message: Passing<'_>) {
        self.0.iter().for_each(|tail| tail.catch(1, std::iter::once(message)));
    }

    /// Copies `count` records to all tails.
    #[inline]
    pub fn show_records(&self, records: &[u8], count: u32) {
        for tail in self.0.iter() {
            tail.catch(count.into(), Records::new(records).map(Passing::from));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(body: &[u8]) -> Passing<'_> {
        Passing { flags: 0, stamp: 5, route: b"\x01x\x01k", header: b"", body }
    }

    #[test]
    fn messages_beyond_the_buffer_are_counted() {
        let (tail, mut tails) = (Arc::new(Tail::new(3)), Tails::default());
        tails.add(tail.clone());
        let mut builder = ChunkBuilder::default();
        (0..1_000).for_each(|_| builder.push(0, 0, b"\x01x\x01k", b"", b"body"));
        tails.show_records(builder.bytes(), 1_000);
        tails.show_records(builder.bytes(), 1_000);
        tails.show(message(b"late"));
        let caught = tail.take();
        assert_eq!((caught.sizes.len(), caught.missed), (MESSAGES_MAX, 2_001 - MESSAGES_MAX as u64));
        assert!(caught.chunk.records().all(|record| record.body() == b"bod"));
        tails.show(message(b"x"));
        let caught = tail.take();
        assert_eq!((caught.sizes, caught.missed, caught.chunk.count()), (vec![1], 0, 1));
        tail.close();
        tails.show(message(b"x"));
        assert!(tail.take().sizes.is_empty());
        tails.remove(&tail);
        assert!(tails.is_empty());
    }

    #[test]
    fn watcher_keeps_its_tail_while_it_polls() {
        let mut tails = Tails::default();
        let (polled, abandoned) = (tails.of_watcher((1, 0), 9, 0), tails.of_watcher((2, 0), 9, 0));
        assert!(Arc::ptr_eq(&polled, &tails.of_watcher((1, 0), 9, ABANDONED_MS)));
        tails.show(message(b"x"));
        assert_eq!((polled.take().sizes.len(), abandoned.take().sizes.len()), (1, 0));
    }

    #[test]
    fn publishers_do_not_wait_while_the_buffer_is_emptied() {
        let tail = Tail::new(10);
        let reading = tail.buffer.lock();
        tail.catch(1, std::iter::once(message(b"x")));
        drop(reading);
        assert_eq!(tail.take().missed, 1);
    }

    #[test]
    fn bodies_are_cut_between_characters() {
        let text = "a\u{20ac}b".as_bytes();
        let lengths = [0, 1, 2, 3, 4, 5, 9].map(|most| beginning(text, most).len());
        assert_eq!(lengths, [0, 1, 1, 1, 4, 5, 5]);
        assert_eq!(beginning(&[0x80; 9], 5).len(), 5);
    }
}
