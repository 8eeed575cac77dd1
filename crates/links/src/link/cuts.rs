//! Estimates the failed deliveries that a source has counted for messages which the link has not got.
//!
//! The count of the last delivery, and the cuts since, usually tell. But RabbitMQ puts a message behind the others that
//! have failed, so one that is always cut off, such as a large one, gets ahead of them unseen. That shows when the
//! queue is shorter after a cut than the acknowledgements explain.

#[derive(Default)]
pub(super) struct Cuts {
    /// Whether there has been one.
    pub(super) are_known: bool,
    likely: u64,
    /// As if every cut since the last new message had hit the same one. Failed messages come before new ones.
    at_most: u64,
    /// The ready messages when the source was opened; after a cut, without those acknowledged.
    expected: u64,
}

impl Cuts {
    /// Notes a delivery; for a redelivery, with the failures that the source has counted.
    pub(super) fn note_delivery(&mut self, failed: Option<u64>) {
        (self.likely, self.at_most) = failed.map_or((0, 0), |failed| (failed, self.at_most.max(failed)));
    }

    /// Notes a cut after so many acknowledgements. Returns the count that a message may have reached.
    pub(super) fn note_cut(&mut self, acked: u64) -> u64 {
        (self.are_known, self.likely, self.at_most) = (true, self.likely + 1, self.at_most + 1);
        self.expected = self.expected.saturating_sub(acked);
        self.likely
    }

    /// Notes that the source is open. Returns the count that missing messages may have reached; 0 without any.
    pub(super) fn note_opened(&mut self, ready: u64) -> u64 {
        let is_short = ready < std::mem::replace(&mut self.expected, ready);
        if ready == 0 && !is_short {
            self.note_delivery(None);
        }
        if is_short { self.at_most } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_between_deliveries_add_up_only_if_a_message_is_missing() {
        let mut cuts = Cuts::default();
        for ready in [100, 90, 80, 70] {
            assert_eq!(cuts.note_opened(ready), 0);
            cuts.note_delivery(Some(1));
            assert_eq!(cuts.note_cut(10), 2);
        }
        assert_eq!(cuts.note_opened(59), 5);
    }
}
