//! Consecutive messages often differ only in the bytes of their bodies. The frames of the first are then copied for the
//! others, which is cheaper than encoding them.

use std::ops::Range;

use posthouse_amqp::messages::content::max_payload;
use posthouse_amqp::messages::deliver::DeliverPrefix;
use posthouse_model::message::record::Record;
use posthouse_net::outbox::BY_REFERENCE_BYTES;

/// A delivery in the out-buffer.
pub(super) struct Template<'a> {
    record: Record<'a>,
    /// Where its frames are, without the body and the last octet.
    head: Range<usize>,
}

impl<'a> Template<'a> {
    /// Returns the template of the delivery that was just written from `start` on; none if its body was split or sent
    /// by reference.
    #[inline]
    pub(super) fn of_last(out: &[u8], start: usize, record: Record<'a>, frame_max: u32) -> Option<Self> {
        let body = record.body().len();
        let is_whole = body < BY_REFERENCE_BYTES && body <= max_payload(frame_max);
        is_whole.then(|| Self { record, head: start..out.len() - body - 1 })
    }

    /// Appends the delivery of a message of the same run, if it is like this one. Returns whether it is.
    #[inline(always)] // A call costs 60 instructions for each message.
    pub(super) fn repeat(
        &self,
        out: &mut Vec<u8>,
        prefix: &DeliverPrefix,
        record: &Record<'_>,
        tag: u64,
    ) -> bool {
        let is_alike = record.is_like(&self.record);
        if is_alike {
            prefix.write_again(out, self.head.clone(), tag, record.body());
        }
        is_alike
    }
}
