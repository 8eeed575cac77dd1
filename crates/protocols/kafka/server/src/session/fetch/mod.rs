//! Fetch: records are gathered until there are enough or the client's time is over, and are then written as batches.
//!
//! In a fetch session (KIP-227), requests and responses name only the partitions that have changed. A connection has
//! at most one, which no other connection can use. Clients begin a new session when theirs is not found.

mod batches;
mod cursors;
mod partition;
mod request;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use posthouse_kafka::convert::Outgoing;
use posthouse_kafka::header::SIZE_BYTES;
use posthouse_kafka::{ErrorCode, Reader, Writer};
use posthouse_net::outbox::Outbox;
use posthouse_node::session::client::Client;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::memory::Purpose;

use crate::context::{Context, Halt};
use batches::Body;
use cursors::Cursor;
pub(super) use cursors::Cursors;
use partition::Partition;
use request::FetchRequest;

/// The most bytes of stored records in a response, whatever the client allows. The last record or pack may exceed it.
const MAX_BYTES: usize = 4 << 20;

/// The same when the responses of other clients have used up the memory.
const TIGHT_BYTES: usize = 64 << 10;

/// The longest wait. The records of a Fetch stay in memory meanwhile.
const MAX_WAIT_MS: u64 = 60_000;

/// A shorter wait may be over before a block is read from disk.
const SHORT_WAIT_MS: u64 = 100;

/// How long such a Fetch waits for its first records from disk. Kafka never answers without records that it has.
const DISK_WAIT: Duration = Duration::from_secs(2);

/// The memory beyond which a session ends: that of about 100,000 partitions.
const MAX_SESSION_BYTES: usize = 32 << 20;

#[derive(Clone, Copy, Debug)]
struct FetchSession {
    id: i32,
    /// That of its next request.
    epoch: i32,
    has_ids: bool,
}

/// A request that is not answered yet.
pub(super) struct Fetch {
    version: i16,
    is_flexible: bool,
    is_committed: bool,
    /// The id of its session or 0, or why the session cannot be used.
    session: Result<i32, ErrorCode>,
    /// The slots of the cursors that the response lists; none if it lists those that have changed.
    listed: Option<Vec<usize>>,
    /// The slots of the cursors that may have records.
    ready: Vec<usize>,
    min_bytes: usize,
    max_bytes: usize,
    /// The client's limit, which counts records as they are written. librdkafka may refuse a larger response.
    max_written: usize,
    /// Whether the client leaves no time to read from disk.
    is_hasty: bool,
    /// The bytes of the records that it has taken.
    pub(super) bytes: usize,
    /// Whether waiting is of no use: a partition has an error, or has all that it may have.
    is_complete: bool,
    deadline: Reply<()>,
}

impl Fetch {
    pub(super) fn begin(
        context: &mut Context<'_>,
        request: &mut Reader<'_>,
        cursors: &mut Cursors,
    ) -> Result<Self, Halt> {
        let request = FetchRequest::read(request)?;
        let (session, listed, ready) = match apply(&request, cursors) {
            Ok(listed) => {
                cursors.open(context, request.is_committed)?;
                // Only now, because a request that is held comes again.
                cursors.session = FetchSession::after(&request, cursors);
                (Ok(cursors.session.map_or(0, |session| session.id)), listed, cursors.due().collect())
            }
            Err(code) => (Err(code), Some(Vec::new()), Vec::new()),
        };
        let memory = context.client.broker.memory();
        let room = memory.room(Purpose::Output).min(memory.room(Purpose::Buffers));
        Ok(Self {
            version: context.header.version,
            is_flexible: context.is_flexible,
            is_committed: request.is_committed,
            session,
            listed,
            ready,
            min_bytes: request.min_bytes,
            max_bytes: request.max_bytes.clamp(1, (room / 4).clamp(TIGHT_BYTES, MAX_BYTES)),
            max_written: request.max_bytes,
            is_hasty: request.min_bytes == 0 || request.wait_ms < SHORT_WAIT_MS,
            bytes: 0,
            is_complete: session.is_err() || !cursors.wants_any(),
            deadline: Reply::new(tokio::time::sleep(Duration::from_millis(request.wait_ms.min(MAX_WAIT_MS)))),
        })
    }

    /// Notes that the wanted cursor with this slot may have records.
    pub(super) fn wake(&mut self, slot: usize) {
        self.ready.extend(self.session.is_ok().then_some(slot));
    }

    /// Takes the records that there are. Returns whether the response is due; if not, the session is woken.
    pub(super) fn advance(&mut self, cursors: &mut Cursors, client: &Client) -> bool {
        let mut awaits_disk = false;
        for slot in self.ready.drain(..) {
            let cursor = &mut cursors.all[slot];
            if !std::mem::replace(&mut cursor.is_begun, true)
                && let Some(log) = &cursor.log
            {
                let earlier = std::mem::replace(&mut cursor.partition, Err(ErrorCode::None)).ok();
                cursor.partition = Partition::begin(
                    earlier,
                    (client, slot as u32),
                    log,
                    cursor.asked,
                    (self.version, self.is_committed),
                );
            }
            if let Ok(partition) = &mut cursor.partition {
                match partition.take(self.max_bytes.saturating_sub(self.bytes)) {
                    // A gap without records counts as one byte.
                    Ok(bytes) => self.bytes += bytes.max(partition.has_batches(self.version).into()),
                    Err(code) => cursor.partition = Err(code),
                }
            }
            self.is_complete |= cursor.partition.as_ref().map_or(true, Partition::is_full);
            awaits_disk |= cursor.partition.as_ref().is_ok_and(|it| it.awaits_disk);
        }
        if awaits_disk && self.bytes == 0 && std::mem::take(&mut self.is_hasty) {
            (self.min_bytes, self.deadline) = (1, Reply::new(tokio::time::sleep(DISK_WAIT)));
        }
        self.is_complete
            || self.bytes >= self.min_bytes.min(self.max_bytes)
            || self.deadline.check(client.waker()).is_some()
    }

    /// Appends the response. Returns the number of its records.
    pub(super) fn respond(
        &self,
        out: &mut Outbox,
        correlation_id: i32,
        cursors: &mut Cursors,
        outgoing: &mut Outgoing,
    ) -> u64 {
        let start = out.bytes.len();
        let (mut bodies, fits) = self.write(&mut out.bytes, correlation_id, cursors, outgoing);
        // Only now is the size known. Few responses are too large, because most records shrink when they are written.
        if !fits {
            let mut bytes = 0;
            for slot in cursors.due().collect::<Vec<_>>() {
                let cursor = &mut cursors.all[slot];
                if let Ok(partition) = &mut cursor.partition {
                    let room = cursor.asked.max_bytes.min(self.max_written.saturating_sub(bytes));
                    out.bytes.truncate(start);
                    bytes += partition.cut(&mut out.bytes, room, bytes == 0, self.version, outgoing);
                }
            }
            out.bytes.truncate(start);
            (bodies, _) = self.write(&mut out.bytes, correlation_id, cursors, outgoing);
        }
        for Body { at, run, within } in bodies {
            out.insert_piece(at, &run.chunk, within.start, within.end);
        }
        cursors.end_fetch()
    }

    /// Returns the bodies that it has left out, and whether the batches keep within the client's limits.
    fn write<'a>(
        &self,
        out: &mut Vec<u8>,
        correlation_id: i32,
        cursors: &'a Cursors,
        outgoing: &mut Outgoing,
    ) -> (Vec<Body<'a>>, bool) {
        let has_changed = |cursor: &&Cursor| match &cursor.partition {
            Ok(partition) => partition.has_batches(self.version) || cursor.told != Some(partition.offsets()),
            Err(_) => true,
        };
        let listed: Vec<_> = match &self.listed {
            Some(slots) => slots.iter().map(|slot| &cursors.all[*slot]).collect(),
            None => cursors.due().map(|slot| &cursors.all[slot]).filter(has_changed).collect(),
        };
        let topics = by_topic(&listed);
        out.reserve(listed.iter().flat_map(|it| &it.partition).map(Partition::copied_bytes).sum());
        let (start, mut bodies, mut all_bytes, mut fits) = (out.len(), Vec::new(), 0, true);
        let mut writer = Writer::after(std::mem::take(out), self.version, self.is_flexible);
        writer.i32(0).i32(correlation_id).tags().throttle_time(1);
        writer.since(7, |writer| writer.error(ErrorCode::of(&self.session)).i32(self.session.unwrap_or(0)));
        writer.structs(topics, |writer, of_topic| {
            of_topic[0].topic.write(writer).structs(of_topic, |writer, cursor| {
                let bytes = write_partition(writer, cursor, &mut bodies, outgoing);
                all_bytes += bytes;
                fits &= bytes <= cursor.asked.max_bytes;
            });
        });
        writer.tags();
        *out = writer.into_bytes();
        let size =
            out.len() - start - SIZE_BYTES + bodies.iter().map(|body| body.within.len()).sum::<usize>();
        out[start..][..SIZE_BYTES].copy_from_slice(&(size as u32).to_be_bytes());
        (bodies, fits && all_bytes <= self.max_written)
    }
}

/// Changes the cursors as a request asks, which can be repeated. Returns the slots of a full request, in its order.
fn apply(request: &FetchRequest, cursors: &mut Cursors) -> Result<Option<Vec<usize>>, ErrorCode> {
    if request.is_full() || cursors.bytes() > MAX_SESSION_BYTES {
        cursors.forget_all();
    }
    match cursors.session.filter(|session| session.id == request.session_id) {
        None if !request.is_full() => return Err(ErrorCode::FetchSessionIdNotFound),
        Some(it) if it.epoch != request.session_epoch => return Err(ErrorCode::InvalidFetchSessionEpoch),
        Some(it) if it.has_ids != request.has_ids => return Err(ErrorCode::FetchSessionTopicIdError),
        _ => {}
    }
    let mut added = Vec::new();
    request.topics.iter().for_each(|(topic, partitions)| cursors.want(topic, partitions, &mut added));
    if request.is_full() {
        return Ok(Some(added));
    }
    for slot in added {
        cursors.all[slot].told = None;
        cursors.wake(slot);
    }
    request.forgotten.iter().for_each(|(topic, numbers)| cursors.forget(topic, numbers));
    Ok(None)
}

impl FetchSession {
    /// Returns the session that a connection has after a request.
    fn after(request: &FetchRequest, cursors: &Cursors) -> Option<Self> {
        static BEGUN: AtomicU32 = AtomicU32::new(0);
        let id = match request.session_epoch {
            0 if cursors.bytes() <= MAX_SESSION_BYTES => {
                (BEGUN.fetch_add(1, Ordering::Relaxed) % i32::MAX as u32) as i32 + 1
            }
            1.. if cursors.wants_any() => request.session_id,
            _ => return None,
        };
        Some(Self { id, epoch: request.session_epoch.checked_add(1).unwrap_or(1), has_ids: request.has_ids })
    }
}

/// Groups cursors by their topics. Of a topic that a response names twice, some clients keep only one part.
fn by_topic<'a>(cursors: &[&'a Cursor]) -> Vec<Vec<&'a Cursor>> {
    let (mut topics, mut places) = (Vec::<Vec<_>>::new(), HashMap::new());
    for run in cursors.chunk_by(|a, b| a.topic == b.topic) {
        let place = *places.entry(&run[0].topic).or_insert(topics.len());
        match topics.get_mut(place) {
            Some(topic) => topic.extend(run),
            None => topics.push(run.to_vec()),
        }
    }
    topics
}

/// Returns the bytes of its batches.
fn write_partition<'a>(
    writer: &mut Writer,
    cursor: &'a Cursor,
    bodies: &mut Vec<Body<'a>>,
    outgoing: &mut Outgoing,
) -> usize {
    let [end, stable, first] = cursor.partition.as_ref().map_or([-1; 3], Partition::offsets);
    writer.i32(cursor.number).error(ErrorCode::of(&cursor.partition)).i64(end).i64(stable);
    // No aborted transactions, and no other replica to read from.
    writer.since(5, |writer| writer.i64(first)).length(Some(0)).since(11, |writer| writer.i32(-1));
    match &cursor.partition {
        Ok(partition) if partition.has_batches(writer.version()) => {
            partition.write_batches(writer, bodies, outgoing)
        }
        _ => {
            writer.bytes(&[]);
            0
        }
    }
}
