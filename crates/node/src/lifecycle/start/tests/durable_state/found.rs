//! The durable state of a live queue, in a form that can be compared.

use posthouse_model::message::record::Record;
use posthouse_model::queue_record::attempts::Attempts;
use posthouse_queue::chunks::{PageState, Persistence};
use posthouse_storage::segment::SegmentStore;

use super::*;

/// The state of a queue that must survive a restart.
#[derive(Default, PartialEq, Debug)]
pub(super) struct Found {
    /// Of each priority.
    pub(super) next: BTreeMap<QueueId, Seq>,
    pub(super) messages: BTreeMap<Seq, Message>,
    pub(super) notes: BTreeMap<Vec<u8>, Vec<u8>>,
}

#[derive(PartialEq, Debug)]
pub(super) struct Message {
    number: u64,
    flags: u16,
    pub(super) received_ms: u64,
    header: Vec<u8>,
    pub(super) attempts: Attempts,
    pub(super) delayed_until_ms: Option<u64>,
    pub(super) delivered_from_ms: Option<u64>,
}

impl Message {
    fn of(record: &Record<'_>) -> Self {
        Self {
            number: number_of(record.body()),
            flags: record.flags(),
            received_ms: record.received_ms(),
            header: record.header().to_vec(),
            attempts: Attempts::default(),
            delayed_until_ms: None,
            delivered_from_ms: None,
        }
    }
}

impl Found {
    pub(super) fn of(id: QueueId, machine: &mut Machine, segments: &SegmentStore) -> Self {
        if let Some(queue) = machine.queue() {
            // Closes the open tails, too.
            queue.close_tails_below(Lsn::MAX);
        }
        let mut found = Self::default();
        let mut add = |first_seq: Seq, page_state: &PageState<_>, is_there: &dyn Fn(Seq) -> bool| {
            let read = || segments.read(&page_state.location().unwrap(), id, first_seq).unwrap();
            let chunk = page_state.chunk().cloned().unwrap_or_else(|| Arc::new(read()));
            for record in chunk.records() {
                let seq = first_seq + Seq::from(record.delta());
                if is_there(seq) {
                    found.messages.insert(seq, Message::of(&record));
                }
            }
        };
        match machine {
            Machine::Queue(queue) => {
                let held = queue.backlogs().flat_map(|backlog| backlog.held());
                for held in held.filter(|held| held.persistence == Persistence::Persistent) {
                    let is_there = |seq| !held.is_settled((seq - held.first_seq) as u32);
                    add(held.first_seq, &held.page_state, &is_there);
                }
            }
            Machine::Stream(stream) => {
                for chunk_view in stream.peek(0, usize::MAX) {
                    let there = chunk_view.ready[0];
                    add(chunk_view.first_seq, &chunk_view.page_state, &|seq| {
                        (there.first..=there.last).contains(&seq)
                    });
                }
                let offsets = stream.stored_offsets().into_iter().map(|of| (of.name, of.next));
                let publishers = stream.known_publishers().into_iter().map(|of| (of.name, of.last_id));
                let notes = offsets.chain(publishers);
                found.notes = notes.map(|(name, value)| (name.into(), value.to_le_bytes().into())).collect();
            }
        }
        for state in machine.states(id, Lsn::MAX, posthouse_vhosts::clock::now_ms()).finish() {
            found.next.insert(state.id, state.next_seq);
            for (seq, message) in &mut found.messages {
                let covers = |first: Seq, last: Seq| (first..=last).contains(seq);
                let attempts = state.attempts.iter().find(|range| covers(range.first, range.last));
                message.attempts = attempts.map_or(message.attempts, |range| range.attempts);
                let delay = state.delays.iter().find(|range| covers(range.first, range.last));
                message.delayed_until_ms = delay.map(|range| range.due_ms).or(message.delayed_until_ms);
                let time = state.delivery_times.iter().find(|range| covers(range.first, range.last));
                message.delivered_from_ms = time.map(|range| range.due_ms).or(message.delivered_from_ms);
            }
            if machine.stream().is_none() {
                found.notes.extend(state.notes.into_iter().map(|note| (note.key, note.value)));
            }
        }
        found
    }
}
