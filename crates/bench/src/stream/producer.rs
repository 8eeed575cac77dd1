//! A publishing connection, and its prepared frames.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use posthouse_client::socket::Socket;
use posthouse_stream::wire::{Reader, Writer};
use posthouse_stream::{entry, key};

use super::connection::{Connection, next_frame};
use crate::payload;
use crate::publishing::{Prepared, Publishes};
use crate::window::Window;

/// Bytes of one write without a limit of rate or window.
const WRITE_BYTES: usize = 128 << 10;

/// Bytes of a Publish frame before its entries. The last four are their count.
const HEAD_BYTES: usize = 13;

/// Full frames, of which only numbers are patched. A message's publishing id is its sequence.
pub(super) struct Frames {
    bytes: Vec<u8>,
    per_frame: usize,
    entry_bytes: usize,
    /// The part of an entry that differs between bodies.
    varying: Range<usize>,
    producer: u16,
    sent: u64,
}

impl Frames {
    pub(super) fn new(producer: u16, size: usize, batch: usize, frame_max: u32) -> Result<Self> {
        let (mut message, mut frame) = (Vec::new(), Vec::new());
        entry::write_data(&mut message, &payload::blank(size));
        let entry_bytes = 12 + message.len();
        let room = if frame_max == 0 { usize::MAX } else { (frame_max as usize).saturating_sub(HEAD_BYTES) };
        let per_frame = batch.min(room / entry_bytes);
        ensure!(
            per_frame > 0,
            "expected a --size that fits the broker's frames of {frame_max} bytes, got {size}"
        );
        Writer::new(&mut frame, key::PUBLISH)
            .u8(0)
            .array(&vec![0; per_frame], |it, id| _ = it.u64(*id).bytes(&message));
        let (bytes, body) = (frame.repeat((WRITE_BYTES / frame.len()).max(1)), entry_bytes - size);
        Ok(Self {
            bytes,
            per_frame,
            entry_bytes,
            varying: body..body + payload::varying(size),
            producer,
            sent: 0,
        })
    }
}

impl Prepared for Frames {
    fn sent(&self) -> u64 {
        self.sent
    }

    fn stamp(&mut self, wanted: u64, nanos: u64) -> (u64, Range<usize>) {
        let (first, mut end) = (self.sent, 0);
        for frame in self.bytes.chunks_exact_mut(HEAD_BYTES + self.per_frame * self.entry_bytes) {
            let count = (wanted - (self.sent - first)).min(self.per_frame as u64) as usize;
            if count == 0 {
                break;
            }
            let bytes = HEAD_BYTES + count * self.entry_bytes;
            frame[..4].copy_from_slice(&(bytes as u32 - 4).to_be_bytes());
            frame[HEAD_BYTES - 4..HEAD_BYTES].copy_from_slice(&(count as u32).to_be_bytes());
            for entry in frame[HEAD_BYTES..bytes].chunks_exact_mut(self.entry_bytes) {
                entry[..8].copy_from_slice(&self.sent.to_be_bytes());
                payload::stamp(
                    &mut entry[self.varying.clone()],
                    payload::word(self.producer, self.sent),
                    nanos,
                );
                self.sent += 1;
            }
            end += bytes;
        }
        (self.sent - first, 0..end)
    }

    fn bytes(&self, range: Range<usize>) -> &[u8] {
        &self.bytes[range]
    }
}

/// A connection with one publisher, which has no name.
pub(super) struct Producer(Connection);

impl Producer {
    pub(super) fn new(mut connection: Connection, stream: &str) -> Result<Self> {
        let declared =
            connection.call(key::DECLARE_PUBLISHER, |fields| _ = fields.u8(0).string("").string(stream));
        declared.context("declaring a publisher").map(|()| Self(connection))
    }
}

impl Publishes for Producer {
    fn socket(&self) -> &Socket {
        &self.0.wire.socket
    }

    fn read(&mut self) -> Result<bool> {
        self.0.wire.read()
    }

    fn take_answers(&mut self, mut window: Option<&mut Window>, nanos: u64, _: &mut Vec<u8>) -> Result<()> {
        let input = &mut self.0.wire.input;
        while let Some(frame) = next_frame(input.data())? {
            if let (key::PUBLISH_CONFIRM, Some(window)) = (frame.key, &mut window) {
                let mut fields = Reader(frame.content);
                let (_, count) = (fields.u8()?, fields.u32()?);
                // Ids that continue the oldest unconfirmed one are recorded at once.
                let mut next = window.oldest();
                for _ in 0..count {
                    match fields.u64()?.saturating_add(1) {
                        tag if tag == next => next += 1,
                        tag => window.answer(tag, false, false, nanos)?,
                    }
                }
                if next > window.oldest() {
                    window.answer(next - 1, true, false, nanos)?;
                }
            }
            input.consume(frame.bytes());
        }
        Ok(())
    }

    fn close(self, _: bool) -> Result<()> {
        self.0.close()
    }
}
