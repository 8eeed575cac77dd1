//! Fetch: records are gathered until there are enough or the client's time is over, and are then written as batches.
//!
//! Aborted and compacted records are gaps, so a response lists no aborted transactions. Fetch sessions are declined,
//! and every request names all of its partitions.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use posthouse_kafka::batch::{BatchWriter, TimeKind, write_marker};
use posthouse_kafka::convert::Outgoing;
use posthouse_kafka::{ErrorCode, Reader, Writer, header};
use posthouse_model::ids::Seq;
use posthouse_node::log::{Ends, Log, Topics};
use posthouse_node::memory::Purpose;
use posthouse_node::session::client::Client;
use posthouse_node::session::permissions::Readable;
use posthouse_node::session::reply::Reply;
use posthouse_node::session::waker::SessionWaker;
use posthouse_queue::delivery::run::{Limits, Run};

use super::cursors::Cursors;
use crate::kafka::context::{Context, Halt};
use crate::kafka::partitions::{code_of, ends_of, read_by_topic};

/// The most bytes of stored records in a response, whatever the client allows. The last record may exceed it.
const MAX_BYTES: usize = 4 << 20;

/// The same when the responses of other clients have used up the memory.
const TIGHT_BYTES: usize = 64 << 10;

/// The longest wait. The records of a Fetch stay in memory meanwhile.
const MAX_WAIT_MS: u64 = 60_000;

/// A request that is not answered yet.
pub(super) struct Fetch {
    version: i16,
    error: ErrorCode,
    /// Each topic with the number of its entries in `partitions`.
    topics: Vec<(String, usize)>,
    partitions: Vec<(i32, Result<Partition, ErrorCode>)>,
    /// The place of each reader's partition, by its slot.
    places: HashMap<u32, usize>,
    /// The places of the partitions that may have records.
    ready: Vec<usize>,
    min_bytes: usize,
    max_bytes: usize,
    /// The bytes of the records that it has taken.
    pub(super) bytes: usize,
    /// Whether waiting is of no use: a partition has an error, or has all that it may have.
    is_complete: bool,
    deadline: Reply<()>,
}

struct Partition {
    log: Readable<Log>,
    /// The offset that the client asks for. It alone includes the [base](Log::base).
    offset: Seq,
    /// All records below were taken, or are none for this client.
    next: Seq,
    ends: Ends,
    bytes_left: usize,
    runs: Vec<Run>,
}

fn size(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or(0)
}

impl Fetch {
    pub(super) fn begin(
        context: &mut Context<'_>,
        request: &mut Reader<'_>,
        topics: &mut Topics,
        cursors: &mut Cursors,
    ) -> Result<Self, Halt> {
        let (_replica, wait_ms, min_bytes, max_bytes) =
            (request.i32()?, request.i32()?, request.i32()?, request.i32()?);
        let is_committed = request.bool()?;
        let (_session, session_epoch) =
            (request.since(7, 0, Reader::i32)?, request.since(7, -1, Reader::i32)?);
        let mut asked = read_by_topic(request, |partition| {
            let (epoch, offset) = (partition.since(9, -1, Reader::i32)?, partition.i64()?);
            let _start_of_follower = partition.since(5, -1, Reader::i64)?;
            Ok((epoch, offset, size(partition.i32()?)))
        })?;
        let is_incremental = session_epoch > 0;
        if is_incremental {
            asked.clear();
        }
        let wait = Duration::from_millis((size(wait_ms) as u64).min(MAX_WAIT_MS));
        let memory = context.client.broker.memory();
        let room = memory.room(Purpose::Output).min(memory.room(Purpose::Buffers));
        let mut fetch = Self {
            version: request.version(),
            error: if is_incremental { ErrorCode::FetchSessionIdNotFound } else { ErrorCode::None },
            topics: Vec::new(),
            partitions: Vec::new(),
            places: HashMap::new(),
            ready: Vec::new(),
            min_bytes: size(min_bytes),
            max_bytes: size(max_bytes).clamp(1, (room / 4).clamp(TIGHT_BYTES, MAX_BYTES)),
            bytes: 0,
            is_complete: asked.is_empty(),
            deadline: Reply::new(tokio::time::sleep(wait)),
        };
        let found = context.find_readable(topics, asked)?;
        let turn = cursors.begin_fetch();
        for (topic, partitions) in found {
            fetch.topics.push((topic, partitions.len()));
            for (number, partition) in partitions {
                let partition = partition
                    .and_then(|(log, asked)| fetch.place(context.client, cursors, log, asked, is_committed));
                fetch.is_complete |= partition.is_err();
                fetch.partitions.push((number, partition));
            }
        }
        // The partitions take turns at being first, so that none starves when others fill every response.
        let first = turn.checked_rem(fetch.ready.len() as u64).unwrap_or(0);
        fetch.ready.rotate_left(first as usize);
        Ok(fetch)
    }

    /// Places the reader of the partition that is added next.
    fn place(
        &mut self,
        client: &Client,
        cursors: &mut Cursors,
        log: Readable<Log>,
        (epoch, offset, max_bytes): (i32, i64, usize),
        is_committed: bool,
    ) -> Result<Partition, ErrorCode> {
        let ends = ends_of(&log, epoch)?;
        let (offset, base) = (Seq::try_from(offset).map_err(|_| ErrorCode::OffsetOutOfRange)?, log.base());
        // A consumer that comes from an earlier stream of the partition has read nothing of this one.
        let next = if base > 0 && offset <= base { ends.first } else { offset - base };
        if !(ends.first..=ends.end).contains(&next) {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        let slot = cursors.place(client, &log, next, !is_committed).map_err(|error| code_of(&error))?;
        self.places.insert(slot, self.partitions.len());
        self.ready.push(self.partitions.len());
        Ok(Partition { log, offset, next, ends, bytes_left: max_bytes.max(1), runs: Vec::new() })
    }

    /// Notes that the reader with this slot may have records.
    pub(super) fn wake(&mut self, slot: u32) {
        self.ready.extend(self.places.get(&slot));
    }

    /// Takes the records that there are. Returns whether the response is due; if not, the session is woken.
    pub(super) fn advance(&mut self, cursors: &mut Cursors, waker: &Arc<SessionWaker>) -> bool {
        for place in self.ready.drain(..) {
            let entry = &mut self.partitions[place].1;
            let Ok(partition) = entry else { continue };
            match partition.take(cursors, self.max_bytes.saturating_sub(self.bytes)) {
                Ok(bytes) => {
                    self.bytes += bytes;
                    self.is_complete |= partition.bytes_left == 0;
                }
                Err(code) => (*entry, self.is_complete) = (Err(code), true),
            }
        }
        self.is_complete
            || self.bytes >= self.min_bytes.min(self.max_bytes)
            || self.deadline.check(waker).is_some()
    }

    /// Appends the response. Returns the number of its records.
    pub(super) fn respond(&self, out: &mut Vec<u8>, correlation_id: i32, outgoing: &mut Outgoing) -> u64 {
        out.reserve(self.bytes);
        let start = out.len();
        let mut writer = Writer::after(std::mem::take(out), self.version, false);
        writer.i32(0).i32(correlation_id).throttle_time(1).since(7, |writer| writer.error(self.error).i32(0));
        let mut partitions = self.partitions.iter();
        writer.array(&self.topics, |writer, (topic, count)| {
            writer.string(topic).array(partitions.by_ref().take(*count), |writer, (number, partition)| {
                let ends = partition.as_ref().map(|partition| (partition.log.base(), partition.ends));
                let [end, stable, first] = ends
                    .map_or([-1; 3], |(base, it)| [it.end, it.stable, it.first].map(|it| (base + it) as i64));
                writer.i32(*number).error(ErrorCode::of(partition)).i64(end).i64(stable);
                // No aborted transactions, and no other replica to read from.
                writer
                    .since(5, |writer| writer.i64(first))
                    .length(Some(0))
                    .since(11, |writer| writer.i32(-1));
                writer.bytes_in_place(|out| {
                    partition.iter().for_each(|partition| partition.write(out, outgoing))
                });
            });
        });
        *out = writer.into_bytes();
        header::set_size(&mut out[start..]);
        let runs = self.partitions.iter().flat_map(|(_, partition)| partition).flat_map(|it| &it.runs);
        runs.map(|run| u64::from(run.count)).sum()
    }
}

impl Partition {
    /// Takes records up to its own limit and `max_bytes`. Returns their bytes, and 1 for a gap without records.
    fn take(&mut self, cursors: &mut Cursors, max_bytes: usize) -> Result<usize, ErrorCode> {
        let (from, mut bytes) = (self.next, 0);
        while bytes < max_bytes && self.bytes_left > 0 {
            let limits = Limits { messages: u32::MAX, bytes: self.bytes_left.min(max_bytes - bytes) };
            let (known, next) = (self.runs.len(), self.next);
            let taken =
                cursors.take(self.log.id(), limits, &mut self.runs).map_err(|error| code_of(&error))?;
            let resumed = self.runs.get(known).map_or(taken.next, |run| run.first_seq);
            if resumed > next && taken.ends.first > next {
                // Retention has overtaken the reader, which must not pass over records unnoticed.
                if known == 0 {
                    return Err(ErrorCode::OffsetOutOfRange);
                }
                self.runs.truncate(known);
                self.bytes_left = 0;
                break;
            }
            let more: usize = self.runs[known..].iter().map(Run::bytes).sum();
            (self.next, self.ends) = (taken.next.max(next), taken.ends);
            (bytes, self.bytes_left) = (bytes + more, self.bytes_left.saturating_sub(more));
            if !taken.has_more {
                break;
            }
        }
        Ok(bytes.max(usize::from(self.next > from)))
    }

    fn write(&self, out: &mut Vec<u8>, outgoing: &mut Outgoing) {
        let base = self.log.base();
        if !self.runs.is_empty() {
            let has_append_time = self.log.queue().lock().machine.settings().topic.has_append_time;
            let mut batch =
                BatchWriter::new(out, if has_append_time { TimeKind::Appended } else { TimeKind::Created });
            for (offset, stored) in self.runs.iter().flat_map(Run::records) {
                batch.push(base + offset, &outgoing.record_of(&stored));
            }
            batch.finish();
        }
        if base + self.next > self.runs.last().map_or(self.offset, |run| base + run.last_seq() + 1) {
            write_marker(out, base + self.next - 1);
        }
    }
}
