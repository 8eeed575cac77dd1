//! Writes what a partition has taken as record batches: packs as they are, and the messages between them converted.

use std::ops::Range;

use posthouse_kafka::batch::{BatchWriter, Marker, TimeKind};
use posthouse_kafka::convert::Outgoing;
use posthouse_kafka::pack;
use posthouse_model::ids::Seq;
use posthouse_queue::delivery::run::Run;

/// The body of a pack is sent from its chunk if it has this size. Java's usual batches are just below 16 KiB.
const BY_REFERENCE_BYTES: usize = 8 << 10;

/// The body of a pack that was not copied.
pub(super) struct Body<'a> {
    /// The written bytes that precede it.
    pub(super) at: usize,
    pub(super) run: &'a Run,
    /// Its place in the run's chunk.
    pub(super) within: Range<usize>,
}

/// What a response has of one partition.
pub(super) struct Batches<'a> {
    pub(super) runs: &'a [Run],
    pub(super) marker: Option<Marker>,
    /// What the client's offsets have more than the runs' numbers.
    pub(super) base: Seq,
    /// That of messages which do not have their own.
    pub(super) times: TimeKind,
}

/// Returns about the bytes that writing a run appends.
pub(super) fn copied_bytes(run: &Run) -> usize {
    run.bytes() - run.pack().map(|pack| pack.body.len()).filter(|it| *it >= BY_REFERENCE_BYTES).unwrap_or(0)
}

impl<'a> Batches<'a> {
    /// Appends them to `out` and `bodies`, whose places count from the first batch. After each pack, message and
    /// marker, `fits` gets the bytes so far. If it refuses them, the output is of no use, and the result is the number
    /// of what did not fit, which is `Seq::MAX` for the marker.
    pub(super) fn write(
        &self,
        (out, bodies): (&mut Vec<u8>, &mut Vec<Body<'a>>),
        outgoing: &mut Outgoing,
        mut fits: impl FnMut(usize) -> bool,
    ) -> Option<Seq> {
        let (start, mut referred) = (out.len(), 0);
        let mut writer = BatchWriter::new(out, self.times);
        for run in self.runs {
            let Some((pack, stored)) = run.pack().zip(run.chunk.record_at(run.offset)) else {
                for (seq, stored) in run.records() {
                    let (record, times) = outgoing.timed_record_of(&stored);
                    writer.set_times(times.unwrap_or(self.times));
                    writer.push(self.base + seq, &record);
                    if !fits(writer.written() - start + referred) {
                        return Some(seq);
                    }
                }
                continue;
            };
            let out = writer.between_batches();
            pack::write_head(out, self.base + run.first_seq, &pack);
            if pack.body.len() < BY_REFERENCE_BYTES {
                out.extend_from_slice(pack.body);
            } else {
                let from = run.offset as usize + stored.body_offset();
                bodies.push(Body { at: out.len() - start, run, within: from..from + pack.body.len() });
                referred += pack.body.len();
            }
            if !fits(out.len() - start + referred) {
                return Some(run.first_seq);
            }
        }
        writer.finish();
        self.marker?.write(out);
        (!fits(out.len() - start + referred)).then_some(Seq::MAX)
    }
}
