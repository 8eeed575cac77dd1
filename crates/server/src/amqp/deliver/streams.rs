//! Deliveries from streams: each has its message's number in its headers.

use posthouse_amqp::frame::OVERHEAD_BYTES;
use posthouse_amqp::{content, stream_offset};
use posthouse_queue::delivery::run::Run;

use super::delivery_headers::with_offset;
use super::{Consumer, push_body};
use crate::net::outbox::{BY_REFERENCE_BYTES, Outbox};

/// Encodes a run's deliveries.
pub(in crate::amqp) fn encode_run(
    out: &mut Outbox,
    consumer: &Consumer,
    run: &Run,
    first_tag: u64,
    frame_max: u32,
) {
    let prefix = &consumer.writer;
    let frame_bytes_max = content::max_payload(frame_max) + OVERHEAD_BYTES;
    let mut offset = run.offset;
    for (tag, number) in (first_tag..first_tag + u64::from(run.count)).zip(run.first_seq..) {
        let Some(record) = run.chunk.record_at(offset) else { return };
        let (route, header, body) = (record.route(), record.header(), record.body());
        let copied = if body.len() < BY_REFERENCE_BYTES { body.len() } else { 0 };
        out.bytes.reserve(prefix.head_bytes(route, header) + stream_offset::MORE_BYTES + copied + 8);
        prefix.write_method(&mut out.bytes, tag, run.redelivered, route);
        let start = out.bytes.len();
        stream_offset::write_header(&mut out.bytes, consumer.channel, header, number);
        if out.bytes.len() - start > frame_bytes_max {
            out.bytes.truncate(start);
            let header = with_offset(&record, number, frame_max);
            content::write_header(&mut out.bytes, consumer.channel, &header);
        }
        if body.len() < BY_REFERENCE_BYTES {
            content::write_body(&mut out.bytes, consumer.channel, body, frame_max);
        } else {
            push_body(out, consumer.channel, &run.chunk, offset, &record, frame_max);
        }
        offset += record.len() as u32;
    }
}
