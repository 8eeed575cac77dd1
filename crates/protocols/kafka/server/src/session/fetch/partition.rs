//! Reading one partition. Its reader stays where the last Fetch has ended, so that the next needs no search, and finds
//! the blocks that were read ahead from disk.
//!
//! Aborted and compacted records are gaps, so a response lists no aborted transactions.

use posthouse_kafka::batch::{Marker, TimeKind};
use posthouse_kafka::convert::Outgoing;
use posthouse_kafka::pack::compression_of;
use posthouse_kafka::{ErrorCode, Writer};
use posthouse_model::args::streams::StreamOffset;
use posthouse_model::ids::Seq;
use posthouse_node::log::{Ends, Log, LogError, ReadOptions, Reader};
use posthouse_node::session::client::Client;
use posthouse_node::session::permissions::Readable;
use posthouse_queue::delivery::run::{Limits, Run};
use posthouse_queue::stream::PackTerms;

use super::batches::{Batches, Body, copied_bytes};
use super::request::Asked;
use crate::partitions::{code_of, ends_of};

/// A client that fetches with an earlier version may not know Zstandard, so it gets all records uncompressed.
const CODECS_SINCE: i16 = 10;

#[derive(Debug)]
pub(super) struct Partition {
    pub(super) reader: Reader,
    /// The [base](Log::base) of its log, which only `offset` includes.
    base: Seq,
    is_committed: bool,
    has_codecs: bool,
    /// The offset that the client asks for.
    offset: Seq,
    /// All records below were taken, or are none for this client.
    next: Seq,
    /// Where the reader is.
    position: Seq,
    pub(super) ends: Ends,
    /// Whether the reader is at the end, and wakes the session when that moves.
    is_parked: bool,
    pub(super) awaits_disk: bool,
    /// Whether the response had no room for all that it has taken, so that no gap follows its records.
    is_cut: bool,
    bytes_left: usize,
    runs: Vec<Run>,
}

impl Partition {
    /// Begins the partition's part of a Fetch, with the reader of an `earlier` one if that fits. A new reader wakes the
    /// client's session with `slot`.
    pub(super) fn begin(
        earlier: Option<Self>,
        (client, slot): (&Client, u32),
        log: &Readable<Log>,
        asked: Asked,
        (version, is_committed): (i16, bool),
    ) -> Result<Self, ErrorCode> {
        let (ends, base) = (ends_of(log, asked.epoch)?, log.base());
        let offset = Seq::try_from(asked.offset).map_err(|_| ErrorCode::OffsetOutOfRange)?;
        // A consumer that comes from an earlier stream of the partition has read nothing of this one.
        let next = if base > 0 && offset <= base { ends.first } else { offset - base };
        if !(ends.first..=ends.end).contains(&next) {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        let (start, has_codecs) = (StreamOffset::Number(next), version >= CODECS_SINCE);
        let reader = match earlier.filter(|it| {
            it.reader.log().id() == log.id() && (it.is_committed, it.has_codecs) == (is_committed, has_codecs)
        }) {
            Some(Self { mut reader, position, .. }) => {
                if position != next {
                    reader.seek(start);
                }
                reader
            }
            None => {
                let packs = Some(match has_codecs {
                    true => PackTerms::Kafka(|_| true),
                    false => PackTerms::Kafka(|pack| compression_of(pack).is_none()),
                });
                let options = ReadOptions { start, filter: None, is_uncommitted: !is_committed, packs };
                log.reader(client, slot, options).map_err(|error| code_of(&error))?
            }
        };
        let (bytes_left, runs) = (asked.max_bytes.max(1), Vec::new());
        Ok(Self {
            reader,
            base,
            is_committed,
            has_codecs,
            offset,
            next,
            position: next,
            ends,
            is_parked: false,
            awaits_disk: false,
            is_cut: false,
            bytes_left,
            runs,
        })
    }

    /// Takes records up to its own limit and `max_bytes`. Returns their bytes.
    pub(super) fn take(&mut self, max_bytes: usize) -> Result<usize, ErrorCode> {
        let mut bytes = 0;
        self.is_parked = false;
        while bytes < max_bytes && self.bytes_left > 0 {
            let limits = Limits { messages: u32::MAX, bytes: self.bytes_left.min(max_bytes - bytes) };
            let (known, next) = (self.runs.len(), self.next);
            let taken = match self.reader.take_uncounted(limits, &mut self.runs) {
                Err(LogError::Unreadable(_)) if !self.runs.is_empty() => {
                    // The records before the damage are sent first. The next Fetch seeks, and gets the error.
                    (self.position, self.bytes_left) = (Seq::MAX, 0);
                    break;
                }
                taken => taken.map_err(|error| code_of(&error))?,
            };
            (self.position, self.awaits_disk) = (taken.next, taken.awaits_disk);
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
                self.is_parked =
                    self.next >= if self.is_committed { self.ends.stable } else { self.ends.end };
                break;
            }
            if self.runs[known..].last().is_some_and(|run| run.pack().is_some()) {
                // The next pack does not fit. Another take would return it all the same.
                self.bytes_left = 0;
            }
        }
        Ok(bytes)
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes_left == 0
    }

    /// Whether it has nothing for the client until the session is woken.
    pub(super) fn is_quiet(&self) -> bool {
        self.is_parked && self.base + self.next == self.offset
    }

    /// Whether a response of this version moves the client on.
    pub(super) fn has_batches(&self, version: i16) -> bool {
        !self.runs.is_empty() || self.marker(version).is_some()
    }

    /// The marker for the gap behind its records.
    fn marker(&self, version: i16) -> Option<Marker> {
        let from = self.runs.last().map_or(self.offset, |run| self.base + run.last_seq() + 1);
        Marker::over(from..self.base + self.next, self.offset, version).filter(|_| !self.is_cut)
    }

    /// The end, the stable end and the first offset, as the client counts them.
    pub(super) fn offsets(&self) -> [i64; 3] {
        [self.ends.end, self.ends.stable, self.ends.first].map(|it| (self.base + it) as i64)
    }

    /// About the bytes that [`Self::write_batches`] copies.
    pub(super) fn copied_bytes(&self) -> usize {
        self.runs.iter().map(copied_bytes).sum()
    }

    /// Returns the bytes of its batches, including those that it has added to `bodies`.
    pub(super) fn write_batches<'a>(
        &'a self,
        writer: &mut Writer,
        bodies: &mut Vec<Body<'a>>,
        outgoing: &mut Outgoing,
    ) -> usize {
        let (batches, known, mut bytes) = (self.batches(writer.version()), bodies.len(), 0);
        let start = writer.bytes_with_gaps(|out| {
            let before = out.len();
            batches.write((out, bodies), outgoing, |written| {
                bytes = written;
                true
            });
            bytes - (out.len() - before)
        });
        bodies[known..].iter_mut().for_each(|body| body.at += start);
        bytes
    }

    /// Keeps only what fits into `max_bytes`, which it tries at the end of `trial`, and returns the bytes of that. The
    /// first thing in a response always fits.
    pub(super) fn cut(
        &mut self,
        trial: &mut Vec<u8>,
        max_bytes: usize,
        mut is_first: bool,
        version: i16,
        outgoing: &mut Outgoing,
    ) -> usize {
        let mut bytes = 0;
        let beyond = self.batches(version).write((trial, &mut Vec::new()), outgoing, |written| {
            let fits = std::mem::take(&mut is_first) || written <= max_bytes;
            bytes = if fits { written } else { bytes };
            fits
        });
        if let Some(beyond) = beyond {
            if beyond < self.next {
                // While the runs still hold their blocks, so that tiered ones need not be fetched again.
                self.reader.seek(StreamOffset::Number(beyond));
                self.position = beyond;
            }
            self.runs.retain(|run| run.first_seq < beyond);
            if let Some(run) = self.runs.last_mut().filter(|run| run.last_seq() >= beyond) {
                run.count = (beyond - run.first_seq) as u32;
            }
            self.is_cut = true;
        }
        bytes
    }

    fn batches(&self, version: i16) -> Batches<'_> {
        let has_append_time = self.runs.iter().any(|run| run.pack().is_none())
            && self.reader.log().queue().lock().machine.settings().topic.has_append_time;
        Batches {
            runs: &self.runs,
            marker: self.marker(version),
            base: self.base,
            times: TimeKind::of(has_append_time),
        }
    }

    /// Lets go of its records, and returns their number.
    pub(super) fn release(&mut self) -> u64 {
        self.reader.count_delivered(&std::mem::take(&mut self.runs))
    }
}
