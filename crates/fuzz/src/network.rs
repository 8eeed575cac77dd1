//! What clients send. The input is tried both as a frame and as its payload, so that no length must be guessed.

use std::hint::black_box;

use futures_util::FutureExt;
use posthouse_amqp::frame;
use posthouse_amqp::messages::ack::Ack;
use posthouse_amqp::messages::publish::{PublishView, is_publish};
use posthouse_amqp::method::Method;
use posthouse_model::field::FieldTable;
use posthouse_model::message::props::{HeaderView, Properties};
use posthouse_mqtt::packet::{self, Packet, Version};
use posthouse_mqtt::topic;

use crate::written;

pub(crate) fn amqp(input: &[u8]) {
    if let Ok(Some((frame, length))) = frame::next_frame(input, usize::from(u16::MAX)) {
        assert_eq!(
            written(|out| frame::write_frame(out, frame.kind, frame.channel, frame.payload)),
            input[..length]
        );
    }
    method(input);
    content_header(input);
    if let Ok((table, _)) = FieldTable::decode(input) {
        // Bytes are compared, since a table with a NaN does not equal itself.
        let bytes = written(|out| table.encode(out));
        let (again, length) = FieldTable::decode(&bytes).expect("a table that was written here");
        assert_eq!((length, written(|out| again.encode(out))), (bytes.len(), bytes));
    }
}

/// The quick parsers agree with the general one, which reads what it writes.
fn method(payload: &[u8]) {
    let decoded = Method::decode(payload).ok();
    if is_publish(payload) {
        let quick = PublishView::parse(payload).ok().map(|view| {
            let PublishView { exchange, routing_key, mandatory, immediate, .. } = view;
            Method::BasicPublish { exchange, routing_key, mandatory, immediate }
        });
        assert_eq!(quick, decoded);
    }
    if let Some(Ack { delivery_tag, multiple }) = Ack::parse(payload) {
        assert_eq!(Some(Method::BasicAck { delivery_tag, multiple }), decoded);
    }
    if let Some(method) = decoded {
        let bytes = written(|out| method.encode_into(out));
        let again = Method::decode(&bytes).expect("a method that was written here");
        assert_eq!(written(|out| again.encode_into(out)), bytes);
    }
}

/// Whatever the broker makes of a valid header is a valid header.
fn content_header(payload: &[u8]) {
    let Ok(header) = HeaderView::parse(payload) else { return };
    if header.check_headers().is_err() {
        return;
    }
    let changed = [
        Some(header.persistent_by_default()),
        Some(header.with_reply_to(Some(b"queue"))),
        Some(header.with_headers(None)),
        header.without_header(b"BCC").expect("headers that were checked"),
        Properties::from_header(header).ok().map(|read| written(|out| read.encode(header.body_size(), out))),
    ];
    for bytes in changed.into_iter().flatten() {
        let again = HeaderView::parse(&bytes).expect("a header that was written here");
        again.check_headers().expect("headers that were written here");
        assert_eq!((again.body_size(), again.priority()), (header.body_size(), header.priority()));
    }
}

pub(crate) fn mqtt(input: &[u8]) {
    black_box(packet::next_frame(input, usize::from(u16::MAX)).is_ok());
    let [first, body @ ..] = input else { return };
    let Ok(Some((packet::Frame { kind, flags, .. }, _))) = packet::next_frame(&[*first, 0], 2) else {
        return;
    };
    for version in [Version::V31, Version::V311, Version::V5] {
        if let Ok(packet) = (packet::Frame { kind, flags, body }).read(version) {
            mqtt_packet(&packet, version);
        }
    }
}

fn mqtt_packet(packet: &Packet<'_>, version: Version) {
    let bytes = match packet {
        Packet::Connect(connect) => {
            black_box(connect.properties.iter().count());
            written(|out| packet::write_connect(out, connect))
        }
        Packet::Publish(publish) => written(|out| {
            black_box(publish.properties.iter().count());
            packet::write_publish(
                out,
                &publish.head,
                version,
                publish.properties.as_bytes(),
                publish.payload.len(),
            );
            out.extend_from_slice(publish.payload);
        }),
        Packet::Subscribe(subscribe) => {
            for (filter, _) in subscribe.filters.iter() {
                black_box(topic::Shared::read(filter).is_ok());
                if topic::check_name(filter).is_ok() {
                    assert!(topic::matches(filter, filter), "{filter:?} does not match itself");
                }
            }
            return;
        }
        _ => return,
    };
    let (frame, _) =
        packet::next_frame(&bytes, usize::MAX).ok().flatten().expect("a frame that was written here");
    assert_eq!(frame.read(version).ok().as_ref(), Some(packet));
}

/// A header of the PROXY protocol leaves alone what follows it.
pub(crate) fn proxy(input: &[u8]) {
    let read = |mut bytes: &[u8]| {
        let ends = posthouse_tls::proxy::read_header(&mut bytes).now_or_never().expect("a slice never waits");
        ends.ok().map(|ends| (ends, bytes.len()))
    };
    if let Some((ends, rest)) = read(input) {
        assert_eq!(read(&input[..input.len() - rest]), Some((ends, 0)));
    }
}
