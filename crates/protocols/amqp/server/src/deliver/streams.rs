//! Deliveries from streams: each has its message's number in its headers.

use posthouse_amqp::frame::OVERHEAD_BYTES;
use posthouse_amqp::messages::{content, stream_offset};
use posthouse_model::message::section;
use posthouse_net::outbox::{BY_REFERENCE_BYTES, Outbox};
use posthouse_queue::delivery::run::Run;

use super::delivery_headers::with_offset;
use super::template::Template;
use super::{Consumer, Delivery, push_body};

/// Encodes a run's deliveries.
pub(crate) fn encode_run(out: &mut Outbox, consumer: &Consumer, run: &Run, first_tag: u64, frame_max: u32) {
    // With the place of the message's number in it.
    let (mut offset, mut template) = (run.offset, None::<(Template<'_>, usize)>);
    for (tag, number) in (first_tag..first_tag + u64::from(run.count)).zip(run.first_seq..) {
        let Some(record) = run.chunk.record_at(offset) else { return };
        let start = out.bytes.len();
        if let Some((last, number_at)) = &template
            && last.repeat(&mut out.bytes, &consumer.writer, &record, tag)
        {
            out.bytes[start + number_at..][..8].copy_from_slice(&number.to_be_bytes());
        } else {
            let number_at = encode(out, consumer, &Delivery { run, record, offset, tag }, number, frame_max);
            template =
                Template::of_last(&out.bytes, start, record, frame_max).zip(number_at.map(|at| at - start));
        }
        offset += record.len() as u32;
    }
}

/// Encodes a delivery. Returns where in the out-buffer the message's number is, unless its header had to be changed
/// in another way.
#[inline]
fn encode(
    out: &mut Outbox,
    consumer: &Consumer,
    delivery: &Delivery<'_>,
    number: u64,
    frame_max: u32,
) -> Option<usize> {
    let (prefix, Delivery { run, record, offset, tag }) = (&consumer.writer, delivery);
    let (route, header, body) = (record.route(), record.header(), record.body());
    let copied = if body.len() < BY_REFERENCE_BYTES { body.len() } else { 0 };
    out.bytes.reserve(prefix.head_bytes(route, header) + stream_offset::MORE_BYTES + copied + 8);
    prefix.write_method(&mut out.bytes, *tag, run.redelivered, route);
    let start = out.bytes.len();
    let mut number_at = stream_offset::write_header(&mut out.bytes, consumer.channel, header, number);
    if section::is_in(header) || out.bytes.len() - start > content::max_payload(frame_max) + OVERHEAD_BYTES {
        out.bytes.truncate(start);
        content::write_header(&mut out.bytes, consumer.channel, &with_offset(record, number, frame_max));
        number_at = None;
    }
    if body.len() < BY_REFERENCE_BYTES {
        content::write_body(&mut out.bytes, consumer.channel, body, frame_max);
    } else {
        push_body(out, consumer.channel, &run.chunk, *offset, record, frame_max);
    }
    number_at
}
