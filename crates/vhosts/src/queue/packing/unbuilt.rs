//! What a build without the feature `packs` has in their place.

use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::pack::UnpackError;
use posthouse_model::message::record::Record;
use posthouse_model::queue_settings::topic::TopicSettings;

/// Refuses a pack that another build has stored.
///
/// # Errors
/// Always.
pub fn unpack(_: &Record<'_>) -> Result<Chunk, UnpackError> {
    Err(UnpackError("this build lacks the feature `packs`, which comes with `kafka` or `stream`".to_owned()))
}

/// Leaves all records as they are.
pub(crate) fn compress(_: &Chunk, _: &TopicSettings) -> Option<Chunk> {
    None
}

pub(crate) fn repack(_: &Record<'_>, kept: Chunk, _: &TopicSettings) -> Chunk {
    kept
}
