//! Reads a queue's messages without taking them.

use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::record::Record;
use posthouse_queue::queue::browse::{ChunkView, MessageRun, Which};
use posthouse_queue::stream::unpacking::Unreadable;
use posthouse_storage::StorageError;
use posthouse_storage::segment::Location;

use crate::queue::handle::QueueHandle;
use crate::queue::paging::note_failed_read;
use crate::queue::services::Services;
use crate::queue::tier::Browsing;
use crate::queue::{packing, unpacking};

/// Bytes of records listed under one lock of the queue.
const STEP_BYTES: usize = 1 << 20;

/// Limit of retries for a chunk that was moved meanwhile.
pub const TRIES_MAX: u32 = 10;

/// Visits the selected messages in the next chunks, from number `from` on in its backlog and then in those of lower
/// priority. `look` gets each message's number, its run, and its record, and returns whether to continue. Returns the
/// number to continue from; none at the end, or when `look` returned false.
///
/// # Errors
/// A segment cannot be read. A chunk may have been settled or moved meanwhile: the caller must then retry. Or a
/// pack cannot be unpacked, or an object cannot be read.
pub fn walk(
    services: &Services,
    queue: &QueueHandle,
    which: Which,
    from: Seq,
    look: &mut dyn FnMut(Seq, &MessageRun, &Record<'_>) -> bool,
) -> Result<Option<Seq>, StorageError> {
    let peeked = peek(services, queue, which, from).map_err(|failure| unreadable(queue, &failure))?;
    let (mut next, mut unpacked_bytes) = (None, 0);
    for chunk_view in &peeked {
        let Some(chunk) = read(services, queue, chunk_view)? else { continue };
        for ready in &chunk_view.ready {
            let place = chunk.find((ready.first - chunk_view.first_seq) as u32);
            let mut offset = place.map_or(u32::MAX, |place| place.offset);
            while let Some(record) = chunk.record_at(offset) {
                let number = chunk_view.first_seq + Seq::from(record.delta());
                if number > ready.last {
                    break;
                }
                if record.is_packed() {
                    if unpacked_bytes >= STEP_BYTES {
                        return Ok(Some(number));
                    }
                    let unpacked = unpack(queue, number, &record)?;
                    unpacked_bytes += unpacked.bytes().len();
                    let all = unpacked.records().map(|it| (number + Seq::from(it.delta()), it));
                    let mut wanted = all.filter(|(number, _)| (ready.first..=ready.last).contains(number));
                    if !wanted.all(|(number, record)| look(number, ready, &record)) {
                        return Ok(None);
                    }
                } else if !look(number, ready, &record) {
                    return Ok(None);
                }
                offset += record.len() as u32;
            }
            next = Some(ready.last + 1);
        }
    }
    Ok(next)
}

fn peek(
    services: &Services,
    queue: &QueueHandle,
    which: Which,
    from: Seq,
) -> Result<Vec<ChunkView<Location>>, Unreadable> {
    let mut state = queue.lock();
    if state.deleted {
        return Ok(Vec::new());
    }
    if let Some(stream) = state.machine.stream().filter(|_| which != Which::Unacknowledged)
        && let from = from.max(stream.floor())
        && from < stream.local_floor()
    {
        let browsing = Browsing::new(&stream.object_with(from)?, from);
        drop(state);
        return browsing.peek(services);
    }
    Ok(state.machine.peek(which, from, STEP_BYTES, |location: Location| location.len as usize))
}

fn unreadable(queue: &QueueHandle, failure: &Unreadable) -> StorageError {
    StorageError::Unpack(unpacking::describe(queue, failure))
}

fn unpack(queue: &QueueHandle, first: Seq, pack: &Record<'_>) -> Result<Chunk, StorageError> {
    packing::unpack(pack).map_err(|error| {
        let numbers = first..first + Seq::from(pack.span());
        unreadable(queue, &Unreadable { numbers, error: error.to_string() })
    })
}

/// Returns a chunk from memory or disk; none if it is in neither, which happens only without storage.
fn read(
    services: &Services,
    queue: &QueueHandle,
    chunk_view: &ChunkView<Location>,
) -> Result<Option<Arc<Chunk>>, StorageError> {
    let segments = match (chunk_view.page_state.chunk(), services.segments()) {
        (Some(chunk), _) => return Ok(Some(chunk.clone())),
        (None, Some(segments)) => segments,
        (None, None) => return Ok(None),
    };
    let Some(location) = chunk_view.page_state.location() else { return Ok(None) };
    let read = segments.read(&location, queue.id, chunk_view.first_seq).inspect_err(|problem| {
        let state = queue.lock();
        if state.machine.lies_at(chunk_view.first_seq, location) {
            note_failed_read(services, queue, problem);
        }
    });
    read.map(|chunk| Some(Arc::new(chunk)))
}
