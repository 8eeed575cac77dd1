//! Maintains the details of chunks where they are needed, and reads missing ones from disk.
//!
//! Bytes of bodies count only once they are known: until a chunk that a restart found in a segment has been surveyed,
//! a limit in bytes is not enforced by dropping.

use std::sync::Arc;

use posthouse_model::ids::{Seq, backlog_of};
use posthouse_model::message::chunk::Chunk;
use posthouse_model::queue_settings::QueueSettings;

use crate::backlog::Backlog;
use crate::chunks::details::Details;
use crate::queue::Queue;

impl<L: Copy, W: Clone> Queue<L, W> {
    /// Returns whether details are known of every chunk that needs them.
    #[inline]
    pub fn is_surveyed(&self) -> bool {
        self.backlogs().all(|backlog| backlog.chunks.unsurveyed() == 0)
    }

    /// Returns the chunks in segments whose details must be read, up to `most` bytes of records; `bytes_of` returns a
    /// block's size. [`Self::surveyed`] takes the results.
    pub fn plan_survey(&self, most: usize, bytes_of: impl Fn(L) -> usize) -> Vec<(Seq, L)> {
        let mut planned = 0;
        let unknown = self.backlogs().filter(|backlog| backlog.chunks.unsurveyed() > 0).flat_map(|backlog| {
            backlog.chunks.iter().filter(move |held| backlog.chunks.lacking(held).is_some())
        });
        let places = unknown.filter_map(|held| Some((held.first_seq, held.page_state.location()?)));
        let wanted = places.take_while(|&(_, location)| {
            let wanted = planned < most;
            planned += bytes_of(location);
            wanted
        });
        wanted.collect()
    }

    /// Takes the details from a chunk that was read.
    pub fn surveyed(&mut self, first_seq: Seq, chunk: &Chunk) {
        self.in_backlog(backlog_of(first_seq), |backlog, common| {
            backlog.surveyed(first_seq, chunk, common.settings.message_ttl_ms);
        });
    }
}

impl<L: Copy> Backlog<L> {
    /// As [`Queue::surveyed`], in a queue with that time to live.
    pub(crate) fn surveyed(&mut self, first_seq: Seq, chunk: &Chunk, ttl_ms: Option<u64>) {
        if let Some(index) = self.chunks.index_of(first_seq) {
            self.note_details(index, chunk, ttl_ms);
        }
    }

    /// Stores the wanted details that a chunk lacked.
    pub(crate) fn note_details(&mut self, index: usize, chunk: &Chunk, ttl_ms: Option<u64>) {
        let Some(held) = self.chunks.get(index) else { return };
        let Some(wanted) = self.chunks.lacking(held) else { return };
        let details = Details::of(chunk, held.span, wanted);
        self.counts.ready.bytes -= self.ready_bytes_of(index);
        self.counts.delayed.bytes -= self.delayed_bytes_of(index);
        self.chunks.set_details(index, Some(Arc::new(details)));
        self.counts.ready.bytes += self.ready_bytes_of(index);
        self.counts.delayed.bytes += self.delayed_bytes_of(index);
        self.chunks.set_received(index, chunk.received());
        self.note_chunk_due(index, ttl_ms);
    }

    /// Brings the details of all chunks in line with the settings.
    pub(crate) fn review_details(&mut self, settings: &QueueSettings) {
        self.close_tail();
        self.chunks.want_bodies(settings.max_length_bytes.is_some());
        self.counts.ready.bytes = 0;
        self.counts.delayed.bytes = 0;
        for index in 0..self.chunks.len() {
            if settings.message_ttl_ms.is_none() {
                self.chunks.want_received(index, false);
            }
            let Some(held) = self.chunks.get(index) else { break };
            if let (Some(wanted), Some(chunk)) = (self.chunks.lacking(held), held.page_state.chunk()) {
                let details = Details::of(chunk, held.span, wanted);
                self.chunks.set_details(index, Some(Arc::new(details)));
            } else {
                self.chunks.trim_details(index);
            }
            self.counts.ready.bytes += self.ready_bytes_of(index);
            self.counts.delayed.bytes += self.delayed_bytes_of(index);
        }
    }

    /// Returns the bytes of the bodies of a chunk's delayed messages.
    fn delayed_bytes_of(&self, index: usize) -> u64 {
        let has_delayed = self.counts.delayed.messages > 0;
        let Some(held) = self.chunks.get(index).filter(|_| has_delayed) else { return 0 };
        let delayed = self.delayed_within(held.first_seq, held.end_seq() - 1);
        delayed.map(|(first, last)| self.chunks.body_bytes(first, last)).sum()
    }

    /// Returns the bytes of the bodies of a chunk's ready messages.
    pub(crate) fn ready_bytes_of(&self, index: usize) -> u64 {
        let Some((held, details)) = self.chunks.get(index).and_then(|h| Some((h, h.details.as_ref()?)))
        else {
            return 0;
        };
        let end = held.end_seq();
        let returned = self.returned.within(held.first_seq, end - 1);
        let mut bytes = returned
            .map(|(first, last)| {
                details.body_bytes((first - held.first_seq) as u32, (last - held.first_seq) as u32)
            })
            .sum();
        let mut from = self.cursor.clamp(held.first_seq, end) - held.first_seq;
        while let Some((first, last)) = self.next_untouched(held, from as u32) {
            bytes += details.body_bytes(first, last);
            from = u64::from(last) + 1;
        }
        bytes
    }
}
