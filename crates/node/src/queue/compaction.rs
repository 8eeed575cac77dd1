//! Reads and writes for the [compaction](posthouse_queue::stream::compaction) of streams.

use std::hash::RandomState;
use std::sync::Arc;

use posthouse_model::ids::{Lsn, Seq};
use posthouse_model::message::chunk::Chunk;
use posthouse_queue::stream::compaction::{self, Keys, Owner, Rewrite};
use posthouse_queue::stream::directory::ToStore;
use posthouse_queue::stream::{Stream, filter_bytes};
use posthouse_storage::StorageError;
use posthouse_storage::engine::MessageStore;
use posthouse_storage::segment::{Class, Location};
use tracing::error;

use crate::clock;
use crate::queue::handle::QueueHandle;
use crate::queue::paging::read_chunk;
use crate::queue::services::Services;
use crate::queue::streams;
use crate::queue::update::update;
use crate::session::waker::ConsumerWaker;
use crate::workers::Stopping;

/// Keys that one pass can tell apart, in a table of 26 MB. A stream with more new ones takes several passes.
const KEYS_MAX: usize = 900_000;

/// Makes a pass over a stream, if one is due. Returns the bytes that it has freed.
pub(crate) fn compact(
    services: &Services,
    messages: Option<&MessageStore>,
    queue: &Arc<QueueHandle>,
    stopping: &Stopping,
) -> u64 {
    if !clock::is_trusted() {
        return 0;
    }
    let mut compactor = Compactor { services, messages, queue, stopping, freed_bytes: 0 };
    compaction::compact(&mut compactor, Keys::new([RandomState::new(), RandomState::new()], KEYS_MAX));
    compactor.freed_bytes
}

struct Compactor<'a> {
    services: &'a Services,
    messages: Option<&'a MessageStore>,
    queue: &'a Arc<QueueHandle>,
    stopping: &'a Stopping,
    freed_bytes: u64,
}

impl Compactor<'_> {
    fn report<T>(&self, result: Result<T, StorageError>) -> Option<T> {
        let report = |problem: &StorageError| {
            error!(queue = %self.queue.definition.name, %problem, "cannot compact a stream, will retry");
        };
        result.inspect_err(report).ok()
    }

    fn put_in_place(&self, rewrite: Rewrite, locations: Option<Vec<Location>>) -> Option<bool> {
        update(self.services, self.queue, |state, effects| {
            Some(state.machine.stream()?.replace_compacted(rewrite, locations, &mut effects.consumers))
        })?
    }
}

impl Owner<Location, ConsumerWaker> for Compactor<'_> {
    fn now_ms(&self) -> u64 {
        clock::now_ms()
    }

    fn has_segments(&self) -> bool {
        self.messages.is_some()
    }

    fn with_stream<R>(
        &mut self,
        change: impl FnOnce(&mut Stream<Location, ConsumerWaker>) -> R,
    ) -> Option<R> {
        if self.stopping.is_requested() {
            return None;
        }
        let durable = self.services.durable();
        let mut state = self.queue.lock();
        let stream = state.machine.stream()?;
        stream.synced(durable);
        Some(change(stream))
    }

    fn store_window(&mut self) -> Option<()> {
        let messages = self.messages?;
        // No snapshot replaces the stream between the plan and the write.
        let stored = messages.while_blocks_rest(|| {
            let mut writes = Vec::new();
            self.queue.lock().machine.stream()?.plan_migration(Lsn::MAX, &mut writes);
            self.report(streams::write(self.queue, messages.segments(), writes))
        });
        stored.ok()?
    }

    fn read(&mut self, first_seq: Seq, location: Location) -> Option<Arc<Chunk>> {
        read_chunk(self.services, self.queue, first_seq, location).ok()
    }

    fn replace(&mut self, rewrite: Rewrite) -> Option<()> {
        let freed_bytes = rewrite.freed_bytes;
        let Some(messages) = self.messages else { return self.put_in_place(rewrite, None)?.then_some(()) };
        let filter_bytes = self.with_stream(|stream| filter_bytes(stream.settings()))?;
        let block = |(first_seq, chunk): &(Seq, Arc<Chunk>)| {
            let write = ToStore { first_seq: *first_seq, pieces: vec![chunk.clone()], filter_bytes };
            streams::block_of(self.queue, &write)
        };
        let blocks: Vec<_> = rewrite.chunks.iter().map(block).collect();
        let locations = self.report(messages.segments().write(Class::Durable, &blocks))?;
        let replaced = messages.while_blocks_rest(|| self.put_in_place(rewrite, Some(locations.clone())));
        let Ok(Some(is_replaced)) = replaced else {
            // The stream is deleted, or the broker stops.
            locations.iter().for_each(|location| messages.segments().release(location));
            return None;
        };
        is_replaced.then(|| self.freed_bytes += freed_bytes)
    }
}
