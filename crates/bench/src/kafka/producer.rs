//! A producer: one batch in each request, and many requests under way.

use std::ops::Range;
use std::time::SystemTime;

use anyhow::Result;
use posthouse_client::socket::Socket;
use posthouse_kafka::ApiKey;
use posthouse_kafka::batch::{BatchWriter, MAX_RECORDS, Record, TimeKind};

use super::connection::{Connection, TIMEOUT_MS, expect_partition, next_response, write_request};
use crate::payload;
use crate::publishing::{Prepared, Publishes};
use crate::window::Window;

const ACKS_OF_ALL: i16 = -1;

/// The requests of one producer. The correlation id of each is the number of records so far, modulo 2^32.
pub(super) struct Batches {
    producer: u16,
    partition: (String, i32),
    value: Vec<u8>,
    max_records: u64,
    request: Vec<u8>,
    sent: u64,
}

impl Batches {
    pub(super) fn new(producer: u16, partition: (String, i32), size: usize, batch_bytes: usize) -> Self {
        let max_records = ((batch_bytes / size.max(1)) as u64).clamp(1, MAX_RECORDS.into());
        Self { producer, partition, value: payload::blank(size), max_records, request: Vec::new(), sent: 0 }
    }
}

impl Prepared for Batches {
    fn sent(&self) -> u64 {
        self.sent
    }

    fn stamp(&mut self, wanted: u64, nanos: u64) -> (u64, Range<usize>) {
        let Self { producer, partition: (topic, partition), value, request, sent, .. } = self;
        let (count, varying) = (wanted.min(self.max_records), payload::varying(value.len()));
        let time_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
        request.clear();
        write_request(request, (ApiKey::Produce, 3), (*sent + count) as i32, |request| {
            request.nullable_string(None).i16(ACKS_OF_ALL).i32(TIMEOUT_MS);
            request.length(Some(1)).string(topic).length(Some(1)).i32(*partition).bytes_in_place(|out| {
                let mut batch = BatchWriter::new(out, TimeKind::Created);
                for offset in 0..count {
                    payload::stamp(&mut value[..varying], payload::word(*producer, *sent + offset), nanos);
                    batch.push(offset, &Record { time_ms, value: Some(value), ..Record::default() });
                }
                batch.finish();
            });
        });
        *sent += count;
        (count, 0..request.len())
    }

    fn bytes(&self, range: Range<usize>) -> &[u8] {
        &self.request[range]
    }
}

pub(super) struct Producer(pub(super) Connection);

impl Publishes for Producer {
    fn socket(&self) -> &Socket {
        &self.0.0.socket
    }

    fn read(&mut self) -> Result<bool> {
        self.0.0.read()
    }

    fn take_answers(&mut self, mut window: Option<&mut Window>, nanos: u64, _: &mut Vec<u8>) -> Result<()> {
        let input = &mut self.0.0.input;
        while let Some((used, id, mut fields)) = next_response(input.data())? {
            expect_partition(&mut fields, ApiKey::Produce)?;
            if let Some(window) = &mut window {
                let last = window.oldest() + u64::from((id as u32).wrapping_sub(window.oldest() as u32));
                window.answer(last, true, false, nanos)?;
            }
            input.consume(used);
        }
        Ok(())
    }

    fn close(self, _: bool) -> Result<()> {
        Ok(())
    }
}
