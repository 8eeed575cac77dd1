//! Large integers with py-amqp's type tag `L`, on which clients in Java, .NET and Go close their connection. The broker
//! delivers them as `l`, on every path and at any depth.

use posthouse_amqp::frame::FrameKind;
use posthouse_testkit::{
    Consume, FieldTable, FieldValue, Method, Peer, Properties, Publish, Queue, Received, table, text,
};

use crate::behaviour::{broker, unique};

/// A number whose bytes are letters, too, which must not be changed.
const NUMBER: [u8; 8] = *b"LlLLllLL";

/// Returns the content header that consumers get: numbers in the table, in an array, and in a table within that.
fn expected(body_bytes: usize) -> Vec<u8> {
    let number = || FieldValue::I64(i64::from_be_bytes(NUMBER));
    let inner = FieldValue::Table(table([("L", number()), ("text", text("L"))]));
    let array = FieldValue::Array(vec![number(), inner, FieldValue::Bytes(b"LL".to_vec())]);
    let headers = Some(table([("LLL", text("LlL")), ("number", number()), ("array", array)]));
    let mut header = Vec::new();
    Properties { headers, ..Properties::default() }.encode(body_bytes as u64, &mut header);
    header
}

/// Returns the same header as py-amqp sends it.
fn sent(body_bytes: usize) -> Vec<u8> {
    let mut header = expected(body_bytes);
    let tags: Vec<usize> = (1..header.len()).filter(|&at| header[at..].starts_with(&NUMBER)).collect();
    assert_eq!(tags.len(), 3);
    tags.iter().for_each(|at| header[at - 1] = b'L');
    header
}

/// Publishes the header with a body in these frames.
fn publish(peer: &mut Peer, publish: &Publish<'_>, pieces: &[&[u8]]) {
    peer.send(1, &publish.method());
    peer.send_frame(FrameKind::Header, 1, &sent(pieces.concat().len()));
    pieces.iter().for_each(|piece| peer.send_frame(FrameKind::Body, 1, piece));
}

/// Checks that a message has the published headers, besides the broker's own.
#[track_caller]
fn check(message: &Received) {
    let entries = &expected(0)[18..];
    let is_whole = message.header.windows(entries.len()).any(|window| window == entries);
    assert!(is_whole, "{}", message.header.escape_ascii());
}

#[test]
fn long_integers_are_delivered_with_the_tag_that_all_clients_know() {
    let mut peer = broker().peer();
    let queue = peer.server_named(1);
    publish(&mut peer, &Publish::to("", &queue), &[b"whole"]);
    publish(&mut peer, &Publish::to("", &queue), &[b"in ", b"pieces"]);
    publish(&mut peer, &Publish::to("", &queue), &[]);
    assert_eq!(peer.get(1, &queue, true).unwrap().header, expected(5));
    peer.consume(1, &Consume::no_ack(&queue));
    assert_eq!(peer.message(1).header, expected(9));
    assert_eq!(peer.message(1).header, expected(0));
    publish(
        &mut peer,
        &Publish { mandatory: true, ..Publish::to("amq.direct", &unique("nowhere")) },
        &[b"x"],
    );
    let returned = peer.message(1);
    assert_eq!((returned.reply.0, returned.header), (312, expected(1)));
}

#[test]
fn transactions_and_dead_letters_keep_them_readable() {
    let mut peer = broker().peer();
    let (queue, dead) = (unique("long"), peer.server_named(1));
    let arguments = table([("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text(&dead))]);
    peer.declare(1, &Queue { arguments, ..Queue::exclusive(&queue) });
    peer.call(1, &Method::TxSelect {});
    publish(&mut peer, &Publish::to("", &queue), &[b"x"]);
    peer.call(1, &Method::TxCommit {});
    let message = peer.get(1, &queue, false).unwrap();
    assert_eq!(message.header, expected(1));
    peer.open_channel(2);
    peer.consume(2, &Consume::no_ack(&dead));
    peer.send(1, &Method::BasicReject { delivery_tag: message.tag, requeue: false });
    peer.call(1, &Method::TxCommit {});
    check(&peer.message(2));
}

#[test]
fn quorum_queues_and_streams_add_to_readable_headers() {
    for queue_type in ["quorum", "stream"] {
        let mut peer = broker().peer();
        let queue = unique(queue_type);
        let arguments = table([("x-queue-type", text(queue_type))]);
        peer.declare(1, &Queue { arguments, ..Queue::durable(&queue) });
        peer.open_channel(2);
        peer.prefetch(2, 9, false);
        let arguments = match queue_type {
            "stream" => table([("x-stream-offset", text("first"))]),
            _ => FieldTable::default(),
        };
        peer.consume(2, &Consume { arguments, ..Consume::from(&queue) });
        publish(&mut peer, &Publish::to("", &queue), &[b"x"]);
        let message = peer.message(2);
        check(&message);
        if queue_type == "quorum" {
            peer.send(2, &Method::BasicReject { delivery_tag: message.tag, requeue: true });
            let again = peer.message(2);
            assert!(again.properties().headers.unwrap().get("x-delivery-count").is_some());
            check(&again);
        }
        peer.delete(1, &queue);
    }
}
