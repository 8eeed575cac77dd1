//! Frames and packets may split a conversation anywhere.

use posthouse_amqp::frame::FrameKind;
use posthouse_amqp::handshake::protocol_header::AMQP_0_9_1;
use posthouse_amqp::method::write_method;
use posthouse_testkit::{
    Consume, FieldValue, Handshake, Method, Properties, Publish, Queue, expect_method, table, text,
};

use crate::behaviour::{broker, unique};

/// Returns a body in which swapped bytes would be noticed.
fn body(size: usize) -> Vec<u8> {
    (0..size as u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 24) as u8).collect()
}

#[test]
fn conversation_can_be_sent_byte_by_byte() {
    let handshake = Handshake::default();
    let mut out = AMQP_0_9_1.to_vec();
    let start_ok = Method::ConnectionStartOk {
        client_properties: handshake.properties.clone(),
        mechanism: "PLAIN",
        response: &handshake.response,
        locale: "en_US",
    };
    write_method(&mut out, 0, &start_ok);
    write_method(&mut out, 0, &Method::ConnectionTuneOk { channel_max: 9, frame_max: 4096, heartbeat: 0 });
    write_method(&mut out, 0, &Method::ConnectionOpen { vhost: "/" });
    write_method(&mut out, 1, &Method::ChannelOpen {});
    let queue = unique("bytewise");
    write_method(&mut out, 1, &Queue::exclusive(&queue).method());
    let bodies = [body(5000), Vec::new(), body(1)];
    for body in &bodies {
        Publish { body, ..Publish::to("", &queue) }.write(1, 4096, &mut out);
    }
    for _ in &bodies {
        write_method(&mut out, 1, &Method::BasicGet { queue: &queue, no_ack: true });
    }
    let mut peer = broker().socket();
    for byte in out.chunks(1) {
        peer.send_bytes(byte);
    }
    expect_method!(peer, 0, Method::ConnectionStart { .. });
    expect_method!(peer, 0, Method::ConnectionTune { .. });
    expect_method!(peer, 0, Method::ConnectionOpenOk {});
    peer.frame_max = 4096;
    expect_method!(peer, 1, Method::ChannelOpenOk {});
    expect_method!(peer, 1, Method::QueueDeclareOk { .. });
    for body in &bodies {
        assert!(peer.message(1).body == *body);
    }
}

#[test]
fn conversation_can_be_sent_in_pieces_of_any_size() {
    let mut peer = broker().peer();
    let queue = peer.server_named(1);
    let bodies: Vec<Vec<u8>> = (0..40).map(|i| body(i * 7)).collect();
    let mut out = Vec::new();
    for body in &bodies {
        Publish { body, ..Publish::to("", &queue) }.write(1, 131_072, &mut out);
    }
    for piece in [2, 3, 7, 8, 11, 64, 501] {
        for part in out.chunks(piece) {
            peer.send_bytes(part);
        }
        for body in &bodies {
            let received = peer.get(1, &queue, true).expect("a message");
            assert!(received.body == *body, "pieces of {piece}");
        }
        assert_eq!(peer.get(1, &queue, true), None);
    }
}

#[test]
fn bodies_can_be_split_into_frames_of_any_size() {
    let mut peer = broker().peer();
    let queue = peer.server_named(1);
    let body = body(1000);
    let mut header = Vec::new();
    Properties::default().encode(body.len() as u64, &mut header);
    for sizes in [vec![1000], vec![1, 999], vec![999, 1], vec![0, 500, 0, 500], vec![10; 100]] {
        peer.send(1, &Publish::to("", &queue).method());
        peer.send_frame(FrameKind::Header, 1, &header);
        let mut at = 0;
        for &size in &sizes {
            peer.send_frame(FrameKind::Body, 1, &body[at..at + size]);
            at += size;
        }
        let received = peer.get(1, &queue, true).expect("a message");
        assert!(received.body == body, "{sizes:?}");
    }
}

#[test]
fn bodies_are_delivered_in_frames_of_the_negotiated_size() {
    let broker = broker();
    let queue = unique("frames");
    let mut owner = broker.peer();
    owner.declare(1, &Queue { auto_delete: true, ..Queue::named(&queue) });
    let body = body(20_000);
    for frame_max in [4096, 8192, 131_072] {
        let handshake = Handshake { frame_max: Some(frame_max), ..Handshake::default() };
        let mut peer = broker.peer_with(&handshake);
        peer.publish_with(1, &Publish { body: &body, ..Publish::to("", &queue) });
        let received = peer.get(1, &queue, true).expect("a message");
        assert!(received.body == body);
        let most = frame_max as usize - 8;
        assert!(received.pieces.iter().all(|&piece| piece <= most), "{:?}", received.pieces);
        assert_eq!(received.pieces.len(), body.len().div_ceil(most), "{:?}", received.pieces);
        peer.close();
    }
    owner.delete(1, &queue);
}

/// Returns a content header of this size for an empty message, nearly all of it in one header.
fn header_of(bytes: usize) -> (Properties, Vec<u8>) {
    let sized = |text: usize| {
        let headers = Some(table([("mine", FieldValue::string(&"x".repeat(text)))]));
        let (properties, mut header) = (Properties { headers, ..Properties::default() }, Vec::new());
        properties.encode(0, &mut header);
        (properties, header)
    };
    sized(bytes - sized(0).1.len())
}

#[test]
fn added_headers_are_shortened_to_fit_the_frame_size() {
    let broker = broker();
    let handshake = Handshake { frame_max: Some(4096), ..Handshake::default() };
    let mut peer = broker.peer_with(&handshake);
    let (properties, header) = header_of(4096 - 8);
    let (grave, quorum, stream) = (unique("grave"), unique("quorum"), unique("stream"));
    peer.declare(1, &Queue::named(&grave));
    let mut arguments = table([("x-queue-type", text("stream"))]);
    peer.declare(1, &Queue { arguments: arguments.clone(), ..Queue::durable(&stream) });
    arguments = table([
        ("x-queue-type", text("quorum")),
        ("x-dead-letter-exchange", text("")),
        ("x-dead-letter-routing-key", text(&grave)),
    ]);
    peer.declare(1, &Queue { arguments, ..Queue::durable(&quorum) });
    for queue in [&stream, &quorum] {
        peer.publish_with(1, &Publish { properties: properties.clone(), ..Publish::to("", queue) });
    }
    for requeue in [true, false] {
        let message = peer.get(1, &quorum, false).expect("a message");
        assert!(message.header == header, "{} bytes", message.header.len());
        peer.send(1, &Method::BasicReject { delivery_tag: message.tag, requeue });
    }
    peer.await_counts(1, &grave, (1, 0));
    let mut other = broker.peer();
    let whole = other.get(1, &grave, false).expect("a dead letter").properties().headers.unwrap();
    assert!(whole.get("x-death").is_some(), "this client takes larger frames");
    other.close();
    peer.await_counts(1, &grave, (1, 0));
    let letter = peer.get(1, &grave, true).expect("a dead letter");
    assert!(letter.header == header, "{} bytes", letter.header.len());
    peer.open_channel(2);
    peer.prefetch(2, 1, false);
    let arguments = table([("x-stream-offset", text("first"))]);
    peer.consume(2, &Consume { arguments, ..Consume::from(&stream) });
    let read = peer.message(2);
    assert!(read.header == header, "{} bytes", read.header.len());
    for queue in [&grave, &quorum, &stream] {
        peer.delete(1, queue);
    }
}

#[test]
fn channels_interleave_their_frames() {
    let mut peer = broker().peer();
    peer.open_channel(2);
    let queue = peer.server_named(1);
    let (one, two) = (body(300), body(200));
    let headers = [&one, &two].map(|body| {
        let mut header = Vec::new();
        Properties::default().encode(body.len() as u64, &mut header);
        header
    });
    peer.send(1, &Publish::to("", &queue).method());
    peer.send(2, &Publish::to("", &queue).method());
    peer.send_frame(FrameKind::Header, 2, &headers[1]);
    peer.send_frame(FrameKind::Header, 1, &headers[0]);
    peer.send_frame(FrameKind::Body, 1, &one[..100]);
    peer.send_frame(FrameKind::Heartbeat, 0, b"");
    peer.send_frame(FrameKind::Body, 2, &two);
    peer.send_frame(FrameKind::Body, 1, &one[100..]);
    // A channel's message enters its queue with its last frame.
    peer.expect_quiet(2);
    assert!(peer.get(1, &queue, true).expect("the message of channel 2").body == two);
    assert!(peer.get(1, &queue, true).expect("the message of channel 1").body == one);
}

#[test]
fn largest_body_arrives_complete() {
    const LARGEST: usize = 16 << 20;
    let mut peer = broker().peer();
    let queue = peer.server_named(1);
    peer.select_confirms(1);
    let body = body(LARGEST);
    peer.publish_with(1, &Publish { body: &body, ..Publish::to("", &queue) });
    peer.confirmed(1, 1);
    let received = peer.get(1, &queue, true).expect("a message");
    assert!(received.body == body, "{} bytes in {} frames", received.body.len(), received.pieces.len());
    let text = "PRECONDITION_FAILED - message size 16777217 is larger than configured max size 16777216";
    let body = [body, vec![0]].concat();
    peer.publish_with(1, &Publish { body: &body, ..Publish::to("", &queue) });
    peer.expect_channel_close(1, 406, text, (60, 40));
}
