//! What compaction leaves of a batch is a batch again, with gaps between its offsets, which consumers get as it is.

use posthouse_compression::Compression;
use posthouse_model::message::chunk::{Chunk, ChunkBuilder};
use posthouse_model::message::pack::{Form, Pack, UNPACKED_BYTES_MAX, holes_of};
use posthouse_model::message::record::Record as Stored;

use super::batch_of;
use super::head::Details;
use crate::batch::{APPEND_TIME, Batch, BatchWriter, CRC_END, TimeKind, with_buffer};

/// Returns the compression of a pack of this form, if it has one.
pub fn compression_of(pack: &Pack<'_>) -> Option<Compression> {
    batch_of(pack).ok()?.0.compression
}

/// Returns a chunk with one pack for the messages that are `kept` of those which a pack was unpacked to, with this
/// compression and level. They keep their deltas. Returns none if they do not make one pack.
pub fn thin(stored: &Stored<'_>, kept: &Chunk, codec: Option<(Compression, i32)>) -> Option<Chunk> {
    let pack = Pack::of(stored)?;
    let (batch, frame_bytes) = batch_of(&pack).ok()?;
    let mut written = Vec::new();
    with_buffer(|buffer| {
        let mut records = batch.records(buffer, UNPACKED_BYTES_MAX).ok()?;
        let mut writer = BatchWriter::new(&mut written, TimeKind::of(batch.append_time_ms.is_some()));
        let mut wanted = kept.records().map(|message| pack.skipped + message.delta()).peekable();
        while let Some(record) = records.next_record().ok()? {
            if let Some(place) = wanted.next_if_eq(&u32::try_from(records.place()).ok()?) {
                writer.push(place.into(), &record);
            }
        }
        writer.finish();
        Some(())
    })?;
    let (thinned, _) = Batch::read(&written).ok().filter(|(thinned, _)| thinned.count == kept.count())?;
    let (mut details, mut compressed) = (Details::of(frame_bytes, thinned.head), Vec::new());
    // Another first time can lengthen the others.
    let mut body = Some(thinned.records).filter(|records| records.len() <= UNPACKED_BYTES_MAX)?;
    if let Some((compression, level)) = codec {
        compression.compress(level, body, &mut compressed).ok()?;
        details.set(
            CRC_END,
            &(compression as i16 | batch.append_time_ms.map_or(0, |_| APPEND_TIME)).to_be_bytes(),
        );
        body = &compressed;
    }
    let (first, holes) = (kept.record_at(0)?.delta(), holes_of(kept));
    let bytes = kept.bytes().len().min(UNPACKED_BYTES_MAX) as u32;
    let pack = Pack::whole(Form::Kafka, kept.end_delta() - first, bytes, details.seal(body), body);
    let mut chunk = ChunkBuilder::default();
    chunk.skip_to(first);
    chunk.push_pack(stored.flags(), stored.stamp(), stored.routes(), &pack.thinned(&holes));
    Some(chunk.finish())
}
