//! Restores a live queue from its durable state.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_model::ids::{Seq, backlog_of};
use posthouse_model::message::chunk::Chunk;
use posthouse_model::queue_kind::QueueKind;
use posthouse_model::queue_record::attempts::AttemptRange;
use posthouse_model::queue_record::delays::DelayRange;
use posthouse_model::queue_settings::QueueSettings;

use super::{DurableQueue, Source};
use crate::admission::publisher_numbers::RestoredNote;
use crate::backlog::Recovered;
use crate::chunks::{Held, PageState};
use crate::machine::Machine;
use crate::notes::Note;
use crate::queue::Queue;
use crate::stream::directory::Block;
use crate::stream::{self, Stream};

/// A restored queue.
#[derive(Debug)]
pub struct Restored<L, W> {
    /// The queue.
    pub machine: Machine<L, W>,
    /// Notes to be logged before any message: they correct those of older brokers.
    pub corrections: Vec<Note>,
    /// The number of skipped notes of an unknown form.
    pub unknown_notes: usize,
}

/// Access to the chunks that are in segments.
pub trait Segments<L> {
    /// Returns the size of the records at a place, in bytes.
    fn bytes(&self, at: L) -> u32;

    /// Reads the chunk that begins at `first_seq`. Reports an error by itself, and returns none.
    fn read(&mut self, first_seq: Seq, at: L) -> Option<Arc<Chunk>>;
}

/// Restores a live queue from `states`: one for each priority that ever had a message, in ascending order.
///
/// Its settings may remove messages at once, as they do in a live queue: [`Machine::take_removed`] returns them.
/// Segments are read only if duplicates are recognized by the contents of messages.
pub fn restore<L: Copy, W: Clone>(
    kind: QueueKind,
    settings: QueueSettings,
    mut states: Vec<DurableQueue<L>>,
    segments: &mut impl Segments<L>,
    now_ms: u64,
) -> Restored<L, W> {
    states.iter_mut().for_each(DurableQueue::close);
    match kind {
        QueueKind::Classic | QueueKind::Quorum => restore_queue(settings, states, segments, now_ms),
        QueueKind::Stream => {
            let state = states.pop().unwrap_or_default();
            let (stream, unknown_notes) = restore_stream(settings, state, segments);
            Restored { machine: Machine::Stream(Box::new(stream)), corrections: Vec::new(), unknown_notes }
        }
    }
}

/// Restores a queue that another replica leads. Its settings are in force when it [leads](Machine::lead).
pub fn restore_following<L: Copy, W: Clone>(
    kind: QueueKind,
    settings: QueueSettings,
    mut states: Vec<DurableQueue<L>>,
    segments: &mut impl Segments<L>,
) -> Machine<L, W> {
    states.iter_mut().for_each(DurableQueue::close);
    if kind == QueueKind::Stream {
        let mut stream = restore_stream(settings, states.pop().unwrap_or_default(), segments).0;
        stream.follow();
        return Machine::Stream(Box::new(stream));
    }
    let (backlogs, known) = take_apart(states);
    Machine::Queue(Queue::following(backlogs, known, settings))
}

fn restore_queue<L: Copy, W: Clone>(
    settings: QueueSettings,
    states: Vec<DurableQueue<L>>,
    segments: &mut impl Segments<L>,
    now_ms: u64,
) -> Restored<L, W> {
    let mut queue = Queue::default();
    let (backlogs, known) = take_apart(states);
    backlogs.into_iter().for_each(|(backlog, found)| queue.recover_backlog(backlog, found));
    let (corrections, unknown_notes) = put_in_force(&mut queue, settings, known, segments, now_ms);
    Restored { machine: Machine::Queue(queue), corrections, unknown_notes }
}

/// Splits the states into the messages of each priority and the remaining state.
pub(crate) fn take_apart<L: Copy>(states: Vec<DurableQueue<L>>) -> (BTreeMap<u8, Recovered<L>>, Known) {
    let (mut backlogs, mut known) = (BTreeMap::new(), Known::default());
    for state in states {
        known.attempts.extend(state.attempts());
        known.delays.extend(state.delays());
        known.delivery_times.extend(state.delivery_times());
        known.notes.extend(state.notes);
        let chunks = state.chunks.into_iter().map(|chunk| {
            let page_state = match chunk.source {
                Source::Memory(records) => PageState::Memory(records),
                Source::Block(location) => PageState::Stored(location),
            };
            Held::recovered(chunk.first_seq, chunk.span, chunk.settled, page_state)
                .with_times(chunk.received, chunk.expires)
                .with_shares(chunk.shares)
        });
        let (next_seq, redelivered_below) = (state.next_seq, state.delivered_below);
        let found = Recovered { chunks: chunks.collect(), next_seq, redelivered_below };
        backlogs.insert(backlog_of(next_seq), found);
    }
    (backlogs, known)
}

/// The state of a queue beside its messages, all in ascending order.
#[derive(Default)]
pub(crate) struct Known {
    pub(crate) attempts: Vec<AttemptRange>,
    pub(crate) delays: Vec<DelayRange>,
    pub(crate) delivery_times: Vec<DelayRange>,
    /// Keys and values.
    pub(crate) notes: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Applies settings to a queue that has only its messages, and restores the state that these settings need. Returns the
/// corrections to be logged, and the number of notes of an unknown form.
pub(crate) fn put_in_force<L: Copy, W: Clone>(
    queue: &mut Queue<L, W>,
    settings: QueueSettings,
    known: Known,
    segments: &mut impl Segments<L>,
    now_ms: u64,
) -> (Vec<Note>, usize) {
    queue.was_restarted();
    let noted = remember(queue, known.notes);
    let is_unique = settings.unique;
    queue.set_settings(settings);
    // These depend on the settings.
    queue.restore_attempts(known.attempts);
    queue.restore_amended_delays(now_ms);
    queue.restore_delays(&known.delays, now_ms);
    queue.restore_times(&known.delivery_times, now_ms);
    if is_unique {
        learn_values(queue, segments);
    }
    noted
}

/// Restores the notes of a queue. Returns the corrections to be logged, and the number of notes of an unknown form.
fn remember<L: Copy, W: Clone>(
    queue: &mut Queue<L, W>,
    mut notes: Vec<(Vec<u8>, Vec<u8>)>,
) -> (Vec<Note>, usize) {
    let values: Vec<_> = notes.extract_if(.., |(key, _)| Note::is_of_values(key)).collect();
    let mut unknown = 0;
    if !values.is_empty() {
        unknown += queue.remember_values(values.iter().map(|(key, value)| (&key[..], &value[..])));
    }
    notes.retain(|(key, value)| !queue.restore_amendment(key, value));
    let mut corrections = Vec::new();
    for (key, value) in notes {
        match queue.remember_producer(&key, &value) {
            RestoredNote::Unknown => unknown += 1,
            RestoredNote::AsItSays => {}
            RestoredNote::NotThere(note) => corrections.push(note),
        }
    }
    (corrections, unknown)
}

/// Reads all messages of a queue that recognizes duplicates by their headers.
fn learn_values<L: Copy, W: Clone>(queue: &mut Queue<L, W>, segments: &mut impl Segments<L>) {
    for (first_seq, page_state) in queue.unlearned() {
        let records = page_state.chunk().cloned();
        let stored = || segments.read(first_seq, page_state.location()?);
        if let Some(records) = records.or_else(stored) {
            queue.learn_values(first_seq, &records);
        }
    }
    queue.end_learning();
}

/// Restores a stream from its complete chunks. Returns also the number of skipped notes of an unknown form.
pub(crate) fn restore_stream<L: Copy, W: Clone>(
    settings: QueueSettings,
    state: DurableQueue<L>,
    segments: &mut impl Segments<L>,
) -> (Stream<L, W>, usize) {
    // There may have been no message yet. Streams of earlier builds begin at 0, whatever their arguments say.
    let initial = settings.initial_offset;
    let first = state.chunks.front().map_or(initial, |chunk| initial.min(chunk.first_seq));
    let (floor, next_seq) = (state.recorded_floor().max(first), state.next_seq.max(first));
    let (mut blocks, mut recent, mut from_log) =
        (Vec::with_capacity(state.chunks.len()), Vec::new(), Vec::new());
    for chunk in state.chunks {
        if chunk.end() > state.covered {
            from_log.push((chunk.first_seq, chunk.source.clone()));
        }
        match chunk.source {
            Source::Memory(records) => recent.push((chunk.first_seq, records)),
            Source::Block(location) => {
                debug_assert!(recent.is_empty(), "messages in segments are older than those in memory");
                blocks.push(Block {
                    first_seq: chunk.first_seq,
                    span: chunk.span,
                    bytes: segments.bytes(location),
                    first_ms: chunk.received.first_ms,
                    last_ms: Some(chunk.received.last_ms).filter(|ms| *ms != u64::MAX).unwrap_or(0),
                    settled: chunk.settled.map(Box::new),
                    shares: chunk.shares,
                    stored: Some((location, chunk.span)),
                });
            }
        }
    }
    let mut stream = Stream::recover(settings, stream::Recovered { floor, next_seq, blocks, recent });
    let mut unknown_notes = 0;
    for (key, value) in &state.notes {
        unknown_notes += usize::from(!stream.remember(key, value));
    }
    if stream.local_floor() > floor {
        stream.drop_blocks(&mut Vec::new());
    }
    // Notes cover the publishers of messages in segments; for the others, the messages themselves are read.
    for (first_seq, source) in from_log {
        let records = match source {
            Source::Memory(records) => Some(records),
            Source::Block(location) => segments.read(first_seq, location),
        };
        if let Some(records) = records {
            stream.recall_publishers(first_seq, &records, state.covered);
        }
    }
    (stream, unknown_notes)
}
