//! Keeps files from being rewritten while retention is about to empty them.
//!
//! Streams share files, and each removes its oldest messages at a moment of its own. So an old file dies piecemeal, and
//! a copy of the rest would be removed soon after it was made. A stream that has stopped growing may never remove that
//! rest, so the dead bytes that wait are limited.

use std::collections::HashMap;

use posthouse_model::ids::QueueId;
use posthouse_queue::stream::retention::Expiring;

use super::rewrite::LiveBytes;
use crate::checkpoint::QueueState;
use crate::segment::{SegmentId, SegmentStore};

/// Sums, for each file, the live bytes that are about to expire.
pub(super) struct ExpiringBytes {
    streams: HashMap<QueueId, Expiring>,
    bytes: LiveBytes,
}

impl ExpiringBytes {
    pub(super) fn of(streams: HashMap<QueueId, Expiring>) -> Self {
        Self { streams, bytes: LiveBytes::default() }
    }

    pub(super) fn add(&mut self, state: &QueueState) {
        let Some(&Expiring { below, .. }) = self.streams.get(&state.id) else { return };
        state
            .blocks
            .iter()
            .take_while(|block| block.first_seq < below)
            .for_each(|block| self.bytes.add(block));
    }

    pub(super) fn finish(self) -> Waiting {
        let most_bytes = self.streams.values().map(|stream| stream.waiting_bytes).sum();
        Waiting { expiring: self.bytes.by_file(), most_bytes }
    }
}

/// Which files may wait for retention.
pub(super) struct Waiting {
    expiring: HashMap<SegmentId, u64>,
    /// The most dead bytes in all of them.
    most_bytes: u64,
}

impl Waiting {
    /// Removes those from `files` whose live bytes are mostly about to expire. The list has the emptiest first. The
    /// fullest are the first to wait, because their copies would cost most and free least.
    pub(super) fn spare(
        &self,
        files: &mut Vec<SegmentId>,
        live: &HashMap<SegmentId, u64>,
        store: &SegmentStore,
    ) {
        let mut room = self.most_bytes;
        files.reverse();
        files.retain(|file| {
            let [live, expiring] = [live, &self.expiring].map(|bytes| bytes.get(file).copied().unwrap_or(0));
            let dead = store.size_of(*file).saturating_sub(live);
            let waits = expiring * 2 > live && dead <= room;
            if waits {
                room -= dead;
            }
            !waits
        });
        files.reverse();
    }
}
