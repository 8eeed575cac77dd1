//! ListOffsets and OffsetForLeaderEpoch: where a consumer starts, and whether it can go on.
//!
//! Consumers see only records that no change of the leader can lose. So a client may know an earlier epoch of the
//! leader, and the log of every epoch ends where the partition does.

use futures_util::{StreamExt, stream};
use posthouse_kafka::convert::time_of;
use posthouse_kafka::{ErrorCode, Reader};
use posthouse_node::log::{LogError, Searchable};
use posthouse_node::session::client::Client;
use posthouse_vhosts::connection::reply::Reply;

use super::context::{Answer, Context};
use super::partitions::{code_of, ends_of, read_by_topic};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const GREATEST_TIME: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_TO_UPLOAD: i64 = -6;

/// Searches by time that one request has under way. Each may have a block in memory, or wait for an object.
const SEARCHES_MAX: usize = 16;

/// Stands for an offset, a time or an epoch that there is not.
const NONE: i64 = -1;

pub(super) fn list_offsets(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let (_replica, is_committed) = (request.i32()?, request.since(2, false, Reader::bool)?);
    let asked =
        read_by_topic(request, |partition| Ok((partition.since(4, -1, Reader::i32)?, partition.i64()?)))?;
    let (topics, mut writer) = (context.find_with(Client::log_to_search, asked)?, context.writer());
    Ok(Reply::new(async move {
        writer.throttle_time(2).length(Some(topics.len()));
        for (topic, partitions) in topics {
            writer.string(&topic).length(Some(partitions.len()));
            let version = writer.version();
            let searches = stream::iter(partitions).map(move |(number, partition)| async move {
                match partition {
                    Ok((log, asked)) => (number, find(&log, asked, is_committed, version).await),
                    Err(code) => (number, Err(code)),
                }
            });
            let mut searches = searches.buffered(SEARCHES_MAX);
            while let Some((number, found)) = searches.next().await {
                let (offset, time_ms) = found.unwrap_or((NONE, NONE));
                writer.i32(number).error(ErrorCode::of(&found)).i64(time_ms).i64(offset);
                writer.since(4, |writer| writer.i32(NONE as i32)).tags();
            }
            writer.tags();
        }
        writer
    }))
}

/// Returns an offset, and the time of its record if that was searched for.
async fn find(
    log: &Searchable,
    (epoch, time_ms): (i32, i64),
    is_committed: bool,
    version: i16,
) -> Result<(i64, i64), ErrorCode> {
    let ends = ends_of(log, epoch)?;
    let end = if is_committed { ends.stable } else { ends.end };
    let search = match (time_ms, version) {
        (LATEST, _) => return Ok(((log.base() + end) as i64, NONE)),
        (EARLIEST, _) => return Ok(((log.base() + ends.first) as i64, NONE)),
        (EARLIEST_LOCAL, 8..) | (LATEST_TIERED, 9..) | (EARLIEST_TO_UPLOAD, 11..) => {
            let tiered = log.tiered().map_err(|error| code_of(&error))?;
            let offset = (log.base() + tiered.end) as i64 - i64::from(time_ms == LATEST_TIERED);
            return Ok((if tiered.is_empty() && time_ms != EARLIEST_LOCAL { NONE } else { offset }, NONE));
        }
        (GREATEST_TIME, 7..) => log.find_greatest_time(time_of),
        (0.., _) => log.find_time(time_ms as u64, time_of),
        _ => return Err(ErrorCode::UnsupportedVersion),
    };
    let code = |error| match error {
        // Clients try again, and the store may be back by then.
        LogError::Unreadable(_) => ErrorCode::KafkaStorageError,
        other => code_of(&other),
    };
    let found = search.await.map_err(code)?.filter(|(offset, _)| *offset < end);
    Ok(found.map_or((NONE, NONE), |(offset, time_ms)| ((log.base() + offset) as i64, time_ms as i64)))
}

pub(super) fn offset_for_leader_epoch(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let _replica = request.since(3, -1, Reader::i32)?;
    let asked = read_by_topic(request, |partition| Ok((partition.i32()?, partition.i32()?)))?;
    let (topics, mut writer) = (context.find_with(Client::log_to_search, asked)?, context.writer());
    writer.throttle_time(2).structs(topics, |writer, (topic, partitions)| {
        writer.string(&topic).structs(partitions, |writer, (number, partition)| {
            let found = partition.and_then(|(log, (known, epoch))| {
                Ok((epoch, (log.base() + ends_of(&log, known)?.end) as i64))
            });
            let (epoch, end) = found.unwrap_or((NONE as i32, NONE));
            writer.error(ErrorCode::of(&found)).i32(number).i32(epoch).i64(end);
        });
    });
    Ok(Reply::ready(writer))
}
