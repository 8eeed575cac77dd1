//! The fields of a Fetch. Those that only Kafka's followers set are passed over.

use std::sync::Arc;

use posthouse_kafka::{Reader, Uuid, WireError, Writer};

use crate::partitions::ByTopic;

/// The first version that names topics by their ids.
const WITH_IDS: i16 = 13;

/// How a client names a topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum TopicKey {
    Name(Arc<str>),
    Id(Uuid),
}

/// What a client asks of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Asked {
    /// The epoch of the leader that it knows, or -1.
    pub(super) epoch: i32,
    pub(super) offset: i64,
    pub(super) max_bytes: usize,
}

pub(super) struct FetchRequest {
    pub(super) wait_ms: u64,
    pub(super) min_bytes: usize,
    pub(super) max_bytes: usize,
    pub(super) is_committed: bool,
    pub(super) has_ids: bool,
    pub(super) session_id: i32,
    /// -1 without a session, 0 to begin one, and then counting its requests.
    pub(super) session_epoch: i32,
    pub(super) topics: ByTopic<TopicKey, Asked>,
    /// The partitions that leave the session.
    pub(super) forgotten: Vec<(TopicKey, Vec<i32>)>,
}

impl FetchRequest {
    pub(super) fn read(request: &mut Reader<'_>) -> Result<Self, WireError> {
        if request.version() < 15 {
            let _replica = request.i32()?;
        }
        Ok(Self {
            wait_ms: read_size(request)? as u64,
            min_bytes: read_size(request)?,
            max_bytes: read_size(request)?,
            is_committed: request.bool()?,
            has_ids: request.version() >= WITH_IDS,
            session_id: request.since(7, 0, Reader::i32)?,
            session_epoch: request.since(7, -1, Reader::i32)?,
            topics: request.structs(|topic| Ok((TopicKey::read(topic)?, topic.structs(read_partition)?)))?,
            forgotten: request.since(7, Vec::new(), |request| {
                request.structs(|topic| Ok((TopicKey::read(topic)?, topic.array(Reader::i32)?)))
            })?,
        })
    }

    /// Whether it names all its partitions, and not only the changes of its session.
    pub(super) fn is_full(&self) -> bool {
        matches!(self.session_epoch, -1 | 0)
    }
}

fn read_partition(partition: &mut Reader<'_>) -> Result<(i32, Asked), WireError> {
    let (number, epoch, offset) = (partition.i32()?, partition.since(9, -1, Reader::i32)?, partition.i64()?);
    let _of_follower = (partition.since(12, -1, Reader::i32)?, partition.since(5, -1, Reader::i64)?);
    Ok((number, Asked { epoch, offset, max_bytes: read_size(partition)? }))
}

fn read_size(fields: &mut Reader<'_>) -> Result<usize, WireError> {
    Ok(usize::try_from(fields.i32()?).unwrap_or(0))
}

impl TopicKey {
    fn read(fields: &mut Reader<'_>) -> Result<Self, WireError> {
        Ok(if fields.version() >= WITH_IDS {
            Self::Id(fields.uuid()?)
        } else {
            Self::Name(fields.string()?.into())
        })
    }

    pub(super) fn write<'a>(&self, writer: &'a mut Writer) -> &'a mut Writer {
        match self {
            Self::Name(name) => writer.string(name),
            Self::Id(id) => writer.uuid(*id),
        }
    }

    pub(super) fn name_bytes(&self) -> usize {
        if let Self::Name(name) = self { name.len() } else { 0 }
    }
}
