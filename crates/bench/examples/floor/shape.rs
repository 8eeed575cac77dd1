//! A publisher's messages usually differ only in their bodies' bytes. So one is parsed, and the next are compared.

use anyhow::Result;
use posthouse_amqp::frame::{Frame, FrameKind, OVERHEAD_BYTES, expect_frame};
use posthouse_amqp::messages::publish::PublishView;

use crate::queue::{self, Queue};

/// What publishes have in common.
pub(crate) struct Shape {
    /// The number of their queue.
    pub(crate) queue: usize,
    /// Where the header frame begins.
    pub(crate) content_at: usize,
    /// All bytes before those of the body.
    head: Vec<u8>,
    length: usize,
}

impl Shape {
    /// Parses the publish at the start of `bytes`, whose first frame is `method`. None if it is not complete.
    pub(crate) fn parse(bytes: &[u8], method: &Frame<'_>, queues: &mut Vec<Queue>) -> Result<Option<Self>> {
        let content_at = OVERHEAD_BYTES + method.payload.len();
        let expect = |bytes, kind| expect_frame(bytes, kind, method.channel, usize::MAX);
        let Some((_, rest)) = expect(&bytes[content_at..], FrameKind::Header) else { return Ok(None) };
        let Some((body, rest)) = expect(rest, FrameKind::Body) else { return Ok(None) };
        let queue = queue::find(queues, PublishView::parse(method.payload)?.routing_key);
        let length = bytes.len() - rest.len();
        Ok(Some(Self { queue, content_at, head: bytes[..length - 1 - body.len()].to_vec(), length }))
    }

    /// Returns the publish at the start of `bytes` and what follows it, if it is complete and of this shape.
    pub(crate) fn split<'a>(&self, bytes: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
        bytes.split_at_checked(self.length).filter(|(publish, _)| publish.starts_with(&self.head))
    }
}
