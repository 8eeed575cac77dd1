//! From a producer's batch to what is stored. Consumers get a pack's bytes, so a batch stays as it came only if all of
//! them can read it. Any other is written anew.

use posthouse_compression::Compression;
use posthouse_model::message::pack::{Form, Pack, UNPACKED_BYTES_MAX};

use super::head::Details;
use crate::ErrorCode;
use crate::batch::{
    APPEND_TIME, Batch, BatchWriter, CRC_END, CRC_START, GREATEST_TIME_START, Head, Headers, Record, Records,
    Refusal, TimeKind,
};
use crate::convert::Incoming;

/// The unpacked bytes of a batch that is written anew without compression: what consumers fetch of a partition.
const UNCOMPRESSED_BYTES: usize = 1 << 20;

/// A batch whose records are all well-formed.
#[derive(Debug)]
pub struct Checked<'a> {
    batch: Batch<'a>,
    records: Records<'a>,
    is_regular: bool,
    /// About the bytes of the headers and bodies of its messages.
    message_bytes: usize,
    /// The greatest time that the producer has given to a record.
    pub greatest_time_ms: i64,
}

/// How a topic stores a batch.
#[derive(Clone, Copy, Debug)]
pub struct Storing {
    /// Whether all nodes know packs.
    pub may_pack: bool,
    /// The compression that it must have, and the level for compressing it anew.
    pub codec: Option<(Compression, i32)>,
    /// The time that replaces those of the producer.
    pub append_time_ms: Option<i64>,
    /// The bytes of an AMQP frame.
    pub frame_bytes: u32,
    /// The bytes of a stored record beside its header and body.
    pub overhead_bytes: usize,
}

/// What is stored of consecutive records.
#[derive(Clone, Copy, Debug)]
pub enum Part<'a> {
    /// One or more.
    Pack(Pack<'a>),
    /// The content header and the body of one.
    Message(&'a [u8], &'a [u8]),
}

type Store<'a> = dyn FnMut(Part<'_>) -> Result<(), Refusal> + 'a;

impl<'a> Checked<'a> {
    /// Reads the records of a batch, and shows each to `check` with its place.
    ///
    /// # Errors
    /// A record is malformed, or `check` has failed.
    #[inline]
    pub fn of(
        batch: Batch<'a>,
        records: Records<'a>,
        mut check: impl FnMut(u32, Record<'a>) -> Result<(), Refusal>,
    ) -> Result<Self, Refusal> {
        let (mut rest, mut place, mut message_bytes, mut greatest_time_ms) =
            (records.clone(), 0, 0, i64::MIN);
        while let Some(record) = rest.next_record().map_err(|refusal| refusal.of_record(place))? {
            message_bytes += Incoming::message_bytes(&record);
            greatest_time_ms = greatest_time_ms.max(record.time_ms);
            check(place, record)?;
            place += 1;
        }
        Ok(Self { batch, records, is_regular: rest.are_regular(), message_bytes, greatest_time_ms })
    }
}

impl Storing {
    /// Gives the parts of a batch to `store`, in order. Usually there is one, which refers to the producer's bytes.
    ///
    /// # Errors
    /// `store` has failed, or there is no memory to compress.
    pub fn store(&self, checked: Checked<'_>, store: &mut Store<'_>) -> Result<(), Refusal> {
        let Checked { batch, records, is_regular, message_bytes, greatest_time_ms } = checked;
        let bytes = message_bytes + batch.count as usize * self.overhead_bytes;
        let stays = self.may_pack
            && is_regular
            && bytes <= UNPACKED_BYTES_MAX
            && batch.compression == self.codec.map(|(compression, _)| compression)
            && batch.compression.is_none_or(|it| it.is_portable(batch.records, records.rest()));
        if !stays {
            return self.rebuild(records, store);
        }
        let mut details = self.details_of(batch.head);
        details.set(GREATEST_TIME_START, &self.append_time_ms.unwrap_or(greatest_time_ms).to_be_bytes());
        let body = batch.records;
        store(Part::Pack(Pack::whole(Form::Kafka, batch.count, bytes as u32, details.seal(body), body)))
    }

    /// Keeps no attribute of the producer. A batch that said it was transactional would never be followed by a marker.
    fn details_of(&self, head: &Head) -> Details {
        let compression = self.codec.map_or(0, |(compression, _)| compression as i16);
        let mut details = Details::of(self.frame_bytes, head);
        details.set(CRC_END, &(compression | self.append_time_ms.map_or(0, |_| APPEND_TIME)).to_be_bytes());
        details
    }

    fn rebuild(&self, mut records: Records<'_>, store: &mut Store<'_>) -> Result<(), Refusal> {
        let mut read = || -> Result<_, Refusal> {
            Ok(records.next_record()?.map(|record| {
                let record = Record { time_ms: self.append_time_ms.unwrap_or(record.time_ms), ..record };
                (record, self.overhead_bytes + Incoming::message_bytes(&record))
            }))
        };
        let times = TimeKind::of(self.append_time_ms.is_some());
        let part_bytes = if self.codec.is_some() { UNPACKED_BYTES_MAX } else { UNCOMPRESSED_BYTES };
        let (mut incoming, mut written, mut headers) = (Incoming::with_times(times), Vec::new(), Vec::new());
        let mut next = read()?;
        while let Some((first, first_bytes)) = next {
            if !self.may_pack || first_bytes > UNPACKED_BYTES_MAX {
                let header = incoming.header_of(&first, self.frame_bytes as usize);
                store(Part::Message(header, first.value.unwrap_or_default()))?;
                next = read()?;
                continue;
            }
            written.clear();
            let (mut writer, mut count, mut bytes) = (BatchWriter::new(&mut written, times), 0u32, 0);
            while let Some((record, more)) = next.filter(|(_, more)| count == 0 || bytes + more <= part_bytes)
            {
                headers.clear();
                record.headers.write(&mut headers);
                let headers = Headers { count: record.headers.count, bytes: &headers };
                writer.push(count.into(), &Record { headers, ..record });
                (count, bytes, next) = (count + 1, bytes + more, read()?);
            }
            writer.finish();
            self.store_written(&written, count, bytes as u32, store)?;
        }
        Ok(())
    }

    fn store_written(
        &self,
        batch: &[u8],
        count: u32,
        bytes: u32,
        store: &mut Store<'_>,
    ) -> Result<(), Refusal> {
        #[expect(clippy::expect_used, reason = "a record was written")]
        let (head, mut body) = batch[CRC_START..].split_first_chunk().expect("a batch has a head");
        let mut compressed = Vec::new();
        if let Some((compression, level)) = self.codec {
            let failed = |error| {
                Refusal::new(ErrorCode::RequestTimedOut, format!("cannot compress the batch: {error}"))
            };
            compression.compress(level, body, &mut compressed).map_err(failed)?;
            body = &compressed;
        }
        store(Part::Pack(Pack::whole(Form::Kafka, count, bytes, self.details_of(head).seal(body), body)))
    }
}
