//! The log has the messages of a compressed stream at their full size, and a start, a restore or a standby stores them
//! that way. The limit of bytes waits until they are compressed, or it would remove what the stream had room for.

use posthouse_model::ids::Seq;

use super::Stream;
use super::retention::Limits;

impl<L: Copy, W: Clone> Stream<L, W> {
    /// Returns the number below which blocks were recovered, until [`Self::end_replay`].
    pub fn replayed_below(&self) -> Option<Seq> {
        self.replayed_below
    }

    /// Returns the first number and the place of the last block that ends at or below `seq`.
    pub fn stored_before(&self, seq: Seq) -> Option<(Seq, L)> {
        let block = self.blocks.get(self.blocks.index_at_or_after(seq).checked_sub(1)?)?;
        Some((block.first_seq, block.stored?.0))
    }

    /// Returns whether it has more bytes than its limit would have left it.
    pub fn is_oversized(&self) -> bool {
        let Limits { max_bytes, segment_bytes, .. } = Limits::of(&self.settings);
        max_bytes.is_some_and(|most| self.local_bytes() > most.saturating_add(segment_bytes))
    }

    /// Puts the limit of bytes in force.
    pub fn end_replay(&mut self) {
        self.replayed_below = None;
        self.apply_limits();
    }

    pub(super) fn apply_limits(&mut self) {
        let mut limits = Limits::of(&self.settings);
        limits
            .max_bytes
            .take_if(|_| self.replayed_below.is_some() && self.settings.topic.compression.compresses());
        self.retention.set_limits(limits);
    }
}
