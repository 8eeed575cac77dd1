//! Serving consumers: messages go from their queue's chunks into the connection's out-buffer.

pub(super) mod delivery_headers;
pub(super) mod get;
pub(super) mod streams;
mod template;
pub(super) mod unreadable;

use std::sync::Arc;

use posthouse_amqp::frame::END;
use posthouse_amqp::messages::content::{BodyFrames, max_payload};
use posthouse_amqp::messages::deliver::DeliverPrefix;
use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::record::Record;
use posthouse_model::message::section;
use posthouse_net::outbox::{BY_REFERENCE_BYTES, Outbox};
use posthouse_node::session::consuming::consumers;
use posthouse_queue::delivery::run::Run;

use super::channel;
use super::deliver::delivery_headers::with_attempts;
use super::deliver::template::Template;
use super::session::Session;

/// A consumer with the constant part of its deliveries.
pub(crate) type Consumer = consumers::Consumer<DeliverPrefix>;

impl Session {
    /// Serves the ready consumers while the out-buffer has capacity.
    pub(crate) fn deliver(&mut self) {
        while self.out.capacity() > 0 {
            let Some((slot, number)) = self.consuming.next_ready() else { break };
            let (bytes, frame_max) = (self.out.capacity(), self.peer.frame_max);
            let Some(channel) = channel::find(&mut self.channels, number) else { continue };
            let out = &mut self.out;
            let write = |consumer: &Consumer, run: &Run, first_tag| {
                if consumer.queue.is_stream {
                    streams::encode_run(out, consumer, run, first_tag, frame_max);
                } else {
                    encode_run(out, consumer, run, first_tag, frame_max);
                }
            };
            let (publishing, deliveries) = (&mut self.publishing, &mut channel.deliveries);
            self.consuming.serve(&self.client, publishing, deliveries, slot, bytes, write);
        }
    }
}

/// Encodes a run's deliveries.
fn encode_run(out: &mut Outbox, consumer: &Consumer, run: &Run, first_tag: u64, frame_max: u32) {
    let (was_requeued, header_most) = (run.attempts.are_reported(), max_payload(frame_max));
    let (mut offset, mut template) = (run.offset, None::<Template<'_>>);
    for tag in first_tag..first_tag + u64::from(run.count) {
        let Some(record) = run.chunk.record_at(offset) else { return };
        if !template.as_ref().is_some_and(|last| last.repeat(&mut out.bytes, &consumer.writer, &record, tag))
        {
            let (delivery, start) = (Delivery { run, record, offset, tag }, out.bytes.len());
            if was_requeued || record.header().len() > header_most || section::is_in(record.header()) {
                delivery.encode_changed(out, consumer, frame_max);
            } else {
                delivery.encode(out, consumer, record.header(), frame_max);
                template = Template::of_last(&out.bytes, start, record, frame_max);
            }
        }
        offset += record.len() as u32;
    }
}

/// A message on its way to a consumer.
struct Delivery<'a> {
    run: &'a Run,
    record: Record<'a>,
    offset: u32,
    tag: u64,
}

impl Delivery<'_> {
    #[inline(always)]
    fn encode(&self, out: &mut Outbox, consumer: &Consumer, header: &[u8], frame_max: u32) {
        let Self { run, record, offset, tag } = self;
        let (prefix, redelivered) = (&consumer.writer, run.redelivered || record.redelivered());
        let (route, body) = (record.route(), record.body());
        if body.len() < BY_REFERENCE_BYTES {
            prefix.write(&mut out.bytes, *tag, redelivered, route, header, body, frame_max);
        } else {
            prefix.write_head(&mut out.bytes, *tag, redelivered, route, header);
            push_body(out, consumer.channel, &run.chunk, *offset, record, frame_max);
        }
    }

    /// Encodes a delivery with a modified content header. Separate, so that the common path has nothing to free.
    #[cold]
    fn encode_changed(&self, out: &mut Outbox, consumer: &Consumer, frame_max: u32) {
        let header = with_attempts(&self.record, self.run.attempts, frame_max);
        self.encode(out, consumer, &header, frame_max);
    }
}

/// Adds a body's frames, its bytes by reference.
pub(crate) fn push_body(
    out: &mut Outbox,
    channel: u16,
    chunk: &Arc<Chunk>,
    offset: u32,
    record: &Record<'_>,
    frame_max: u32,
) {
    let start = offset as usize + record.body_offset();
    for frame in BodyFrames::new(channel, record.body().len(), frame_max) {
        out.bytes.extend_from_slice(&frame.head);
        out.push_piece(chunk, start + frame.range.start, start + frame.range.end);
        out.bytes.push(END);
    }
}
