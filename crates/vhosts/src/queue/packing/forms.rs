//! Brings the forms of packs together with the crates that know them.

use std::sync::OnceLock;

use posthouse_compression::Compression;
use posthouse_model::fail_points;
use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::compressed;
use posthouse_model::message::pack::{Form, Pack, UnpackError};
use posthouse_model::message::record::Record;
use posthouse_model::queue_settings::topic::{CompressionType, TopicSettings};

/// What compaction resorts to where a producer has compressed better than the stream's levels do.
const STRONG_ZSTD: (Compression, i32) = (Compression::Zstd, 19);
const STRONG_GZIP: (Compression, i32) = (Compression::Gzip, 9);

/// The functions for packs that have the format of a protocol. They are handed in, so that a change to a protocol does
/// not rebuild the broker. Each is called once for a whole pack.
#[derive(Clone, Copy, Debug)]
pub struct Codecs {
    /// Unpacks a batch of Kafka.
    pub unpack_kafka: fn(&Record<'_>) -> Result<Chunk, UnpackError>,
    /// Returns the compression of a batch of Kafka.
    pub compression_of_kafka: fn(&Pack<'_>) -> Option<Compression>,
    /// Writes a batch of Kafka again, with only the messages that compaction has kept.
    pub thin_kafka: fn(&Record<'_>, &Chunk, Option<CodecAndLevel>) -> Option<Chunk>,
    /// Unpacks entries of the stream protocol.
    pub unpack_entries: fn(&Record<'_>) -> Result<Chunk, UnpackError>,
}

type CodecAndLevel = (Compression, i32);

/// Set by `posthouse_runtime` before a broker starts.
pub static CODECS: OnceLock<Codecs> = OnceLock::new();

/// Returns the messages that a pack stands for, as records whose deltas count from its first number.
///
/// # Errors
/// It is no pack, or a damaged one.
pub fn unpack(record: &Record<'_>) -> Result<Chunk, UnpackError> {
    let unknown = || UnpackError("expected a known form and compression, got others".to_owned());
    let pack = Pack::of(record).filter(|_| !fail_points::skips("fault.unpack")).ok_or_else(unknown)?;
    let chunk = match pack.form {
        Form::Kafka => (CODECS.get().ok_or_else(unknown)?.unpack_kafka)(record),
        Form::Entries => (CODECS.get().ok_or_else(unknown)?.unpack_entries)(record),
        Form::Records => compressed::unpack(&pack, |out| {
            let codec = compressed::code_of(&pack).and_then(Compression::from_code).ok_or_else(unknown)?;
            codec
                .decompress(pack.body, pack.unpacked_bytes as usize, out)
                .map_err(|it| UnpackError(it.to_string()))
        }),
    };
    Ok(pack.without_holes(chunk?))
}

/// Returns the compression that a stream prescribes, with its level.
pub fn codec_of(topic: &TopicSettings) -> Option<(Compression, i32)> {
    let codec = match topic.compression {
        CompressionType::Producer | CompressionType::Uncompressed => return None,
        CompressionType::Gzip => Compression::Gzip,
        CompressionType::Snappy => Compression::Snappy,
        CompressionType::Lz4 => Compression::Lz4,
        CompressionType::Zstd => Compression::Zstd,
    };
    Some(with_level(codec, topic))
}

fn with_level(codec: Compression, topic: &TopicSettings) -> (Compression, i32) {
    (codec, if codec == Compression::Gzip { topic.gzip_level.into() } else { topic.zstd_level })
}

/// Returns a chunk with its plain records compressed, if the stream asks for that and it saves space.
pub(crate) fn compress(chunk: &Chunk, topic: &TopicSettings) -> Option<Chunk> {
    compress_with(chunk, codec_of(topic)?)
}

/// Returns the smallest way to store the messages that compaction has `kept` of a pack. A batch of Kafka stays one.
pub(crate) fn repack(record: &Record<'_>, kept: Chunk, topic: &TopicSettings) -> Chunk {
    let Some(pack) = Pack::of(record) else { return kept };
    let own = match pack.form {
        Form::Kafka => CODECS.get().and_then(|codecs| (codecs.compression_of_kafka)(&pack)),
        Form::Records => compressed::code_of(&pack).and_then(Compression::from_code),
        Form::Entries => Some(Compression::Zstd),
    };
    let attempt = |codec: Option<(Compression, i32)>| match pack.form {
        Form::Kafka => (CODECS.get()?.thin_kafka)(record, &kept, codec),
        Form::Records | Form::Entries => compress_with(&kept, codec?),
    };
    let usual = attempt(own.map(|codec| with_level(codec, topic)));
    // A hole takes a bit, which is no reason to work harder.
    let limit = record.len() + pack.span.div_ceil(8) as usize;
    let has_grown = usual.iter().chain([&kept]).all(|chunk| chunk.bytes().len() > limit);
    // Not all of Kafka's clients read Zstandard.
    let strong = if own == Some(Compression::Zstd) { STRONG_ZSTD } else { STRONG_GZIP };
    let packed = usual.into_iter().chain(has_grown.then(|| attempt(Some(strong))).flatten());
    packed.fold(kept, |best, next| std::cmp::min_by_key(best, next, |chunk| chunk.bytes().len()))
}

fn compress_with(chunk: &Chunk, (codec, level): (Compression, i32)) -> Option<Chunk> {
    compressed::pack(chunk, codec as u8, |plain| {
        let mut body = Vec::new();
        codec.compress(level, plain, &mut body).ok().map(|()| body)
    })
}
