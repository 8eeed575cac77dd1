//! The leader's end: reads the contents of a snapshot.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use posthouse_cluster::copying::Outgoing;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::chunk::Chunk;
use posthouse_queue::chunks::PageState;
use posthouse_queue::durable::BlockRef;
use posthouse_queue::stream::compaction::Pause;
use posthouse_queue::stream::replication::Gathered;

use super::parts::{CopiedState, Part, Piece};
use crate::broker::Broker;
use crate::queue::handle::QueueHandle;
use crate::queue::paging::{Unread, read_chunk};
use crate::queue::services::Services;

/// Bytes after which a part is complete.
const PART_BYTES: usize = 1 << 20;

/// Attempts to read a chunk that is being moved or is temporarily unreadable, and the delay between them.
const ATTEMPTS: u32 = 50;
const PAUSE: Duration = Duration::from_millis(100);

/// A snapshot that is being sent.
pub(in crate::cluster::replicated) struct OutgoingSnapshot {
    broker: Weak<Broker>,
    /// The states still to be sent, with their queues; the notes of the group have none.
    states: std::vec::IntoIter<(Option<Arc<QueueHandle>>, CopiedState)>,
    /// The queue whose state was sent last, with its priority, and its other blocks.
    current: Option<(Arc<QueueHandle>, QueueId, std::vec::IntoIter<BlockRef<()>>)>,
    /// Its streams are not compacted while they are read.
    _pauses: Vec<Pause>,
}

impl OutgoingSnapshot {
    /// Creates a snapshot of these states. Their messages are read as they are sent.
    pub(in crate::cluster::replicated) fn new(
        broker: Weak<Broker>,
        states: Vec<(Option<Arc<QueueHandle>>, CopiedState)>,
    ) -> Self {
        let queues = states.iter().filter_map(|(queue, _)| queue.as_ref());
        let pauses =
            queues.filter_map(|queue| Some(queue.lock().machine.stream()?.pause_compaction())).collect();
        Self { broker, states: states.into_iter(), current: None, _pauses: pauses }
    }
}

impl Outgoing for OutgoingSnapshot {
    fn next(&mut self) -> io::Result<Option<Vec<Bytes>>> {
        let broker = self.broker.upgrade().ok_or_else(|| io::Error::other("the broker has ended"))?;
        let mut part = Part::new();
        while part.bytes < PART_BYTES {
            if let Some((queue, id, blocks)) = &mut self.current
                && let Some(block) = blocks.next()
            {
                if let Some(chunk) = read(broker.services(), queue, &block)? {
                    let (queue, first_seq, records) =
                        (*id, block.first_seq, Bytes::from_owner(Records(chunk)));
                    part.push(Piece::Messages { queue, first_seq, records });
                }
                continue;
            }
            let Some((queue, state)) = self.states.next() else { break };
            self.current = queue.map(|queue| (queue, state.id, state.blocks.clone().into_iter()));
            part.push(Piece::State(state));
        }
        Ok(part.finish())
    }
}

/// A block's messages; none when all of them are removed.
fn read(
    services: &Services,
    queue: &Arc<QueueHandle>,
    block: &BlockRef<()>,
) -> io::Result<Option<Arc<Chunk>>> {
    if queue.has_stream_here {
        return gather(services, queue, block);
    }
    let chunk = find(services, queue, block.first_seq)?;
    Ok(chunk.map(|chunk| match &block.settled {
        Some(settled) if settled.count() > block.span / 2 => Arc::new(chunk.without(settled)),
        _ => chunk,
    }))
}

/// Like `read`, for a stream, whose blocks may have grown since.
fn gather(
    services: &Services,
    queue: &Arc<QueueHandle>,
    block: &BlockRef<()>,
) -> io::Result<Option<Arc<Chunk>>> {
    let (mut gathered, mut attempts) = (Gathered::new(block.first_seq, block.span), 0);
    while let Some(next) = gathered.next() {
        let views = queue.lock().machine.stream().map(|stream| stream.peek(next, 0)).unwrap_or_default();
        let Some((view, ready)) = views.first().and_then(|view| Some((view, view.ready.first()?))) else {
            break;
        };
        let (first_seq, end) = (view.first_seq, ready.last + 1);
        let chunk = match &view.page_state {
            PageState::Memory(chunk) | PageState::Both(chunk, _) => Ok(chunk.clone()),
            PageState::Stored(location) | PageState::Loading(location) => {
                read_chunk(services, queue, first_seq, *location)
            }
        };
        match chunk {
            Ok(chunk) if (first_seq, end) == (block.first_seq, block.first_seq + Seq::from(block.span)) => {
                return Ok(Some(chunk));
            }
            Ok(chunk) => gathered.take((first_seq, end), &chunk),
            Err(_) if attempts == ATTEMPTS => return Err(unreadable(queue)),
            Err(unread) => {
                attempts += 1;
                if unread == Unread::Later {
                    std::thread::sleep(PAUSE);
                }
            }
        }
    }
    Ok(gathered.finish().map(Arc::new))
}

fn find(services: &Services, queue: &Arc<QueueHandle>, first_seq: Seq) -> io::Result<Option<Arc<Chunk>>> {
    for _ in 0..ATTEMPTS {
        let page_state = {
            let mut state = queue.lock();
            state.machine.queue().and_then(|machine| machine.page_state(first_seq))
        };
        let location = match page_state {
            None => return Ok(None),
            Some(PageState::Memory(chunk) | PageState::Both(chunk, _)) => return Ok(Some(chunk)),
            Some(PageState::Stored(location) | PageState::Loading(location)) => location,
        };
        match read_chunk(services, queue, first_seq, location) {
            Ok(chunk) => return Ok(Some(chunk)),
            Err(Unread::Moved) => {}
            Err(Unread::Later) => std::thread::sleep(PAUSE),
        }
    }
    Err(unreadable(queue))
}

fn unreadable(queue: &QueueHandle) -> io::Error {
    io::Error::other(format!("cannot read messages of queue '{}'", queue.definition.name))
}

/// A chunk's records, which go out without being copied.
struct Records(Arc<Chunk>);

impl AsRef<[u8]> for Records {
    fn as_ref(&self) -> &[u8] {
        self.0.bytes()
    }
}
