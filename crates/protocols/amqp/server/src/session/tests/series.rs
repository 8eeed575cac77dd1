//! Messages that are published and delivered in a series are treated as each would be alone.

use posthouse_amqp::frame::{self, FrameKind};
use posthouse_amqp::messages::content::write_content;
use posthouse_amqp::method::{Method, write_method};
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::props::Properties;
use posthouse_net::protocol::Session as _;
use proptest::prelude::*;

use super::{consume, counts, declare, input, send, session};
use crate::session::Session;
use posthouse_node::test_broker::broker;

const FRAME_MAX: u32 = 4096;

#[derive(Clone, Debug)]
struct Message {
    key: &'static str,
    header: Vec<u8>,
    body: Vec<u8>,
}

/// Runs of messages that differ only in the bytes of their bodies. Some have no queue, some are not plain, and some
/// take two body frames.
fn messages() -> impl Strategy<Value = Vec<Message>> {
    let with_header = |value| Some(FieldTable(vec![("h".into(), FieldValue::I32(value))]));
    let properties = vec![
        Properties::default(),
        Properties { delivery_mode: Some(2), ..Properties::default() },
        Properties { headers: with_header(1), ..Properties::default() },
        Properties { headers: with_header(2), ..Properties::default() },
        Properties { reply_to: Some("elsewhere".into()), ..Properties::default() },
    ];
    let (keys, sizes) = (&["q", "q", "q", "nowhere"][..], &[0, 1, 16, 4088, 4089][..]);
    let run =
        (prop::sample::select(keys), prop::sample::select(properties), prop::sample::select(sizes), 1..4u8);
    prop::collection::vec(run, 1..12).prop_map(|runs| {
        let mut messages = Vec::new();
        for (key, properties, size, count) in runs {
            let mut header = Vec::new();
            properties.encode(size as u64, &mut header);
            for _ in 0..count {
                messages.push(Message {
                    key,
                    header: header.clone(),
                    body: vec![messages.len() as u8; size],
                });
            }
        }
        messages
    })
}

fn encode(messages: &[Message], frame_max: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    for Message { key, header, body } in messages {
        let publish =
            Method::BasicPublish { exchange: "", routing_key: key, mandatory: false, immediate: false };
        write_method(&mut bytes, 1, &publish);
        write_content(&mut bytes, 1, header, body, frame_max);
    }
    bytes
}

/// Declares the queue `q` with a length limit, and publishes all messages in one read.
fn publish_all(session: &mut Session, messages: &[Message], length_max: usize) {
    let arguments = FieldTable(vec![
        ("x-max-length".into(), FieldValue::I32(length_max as i32)),
        ("x-overflow".into(), FieldValue::string("reject-publish")),
    ]);
    let (passive, durable, exclusive, auto_delete, nowait) = (false, false, false, false, true);
    let declare =
        Method::QueueDeclare { queue: "q", passive, durable, exclusive, auto_delete, nowait, arguments };
    send(session, &[declare, Method::ConfirmSelect { nowait }]);
    let bytes = encode(messages, FRAME_MAX);
    assert_eq!(session.input(&bytes, 0).unwrap(), bytes.len());
    session.end_batch();
}

/// Takes the session's output. Returns the numbers of the refused publishes, and the highest one that is answered.
fn answers(session: &mut Session) -> (Vec<u64>, u64) {
    let (out, mut refused, mut highest) = (std::mem::take(&mut session.out.bytes), Vec::new(), 0);
    let mut rest = &out[..];
    while let Some((method, after)) = frame::expect_frame(rest, FrameKind::Method, 1, FRAME_MAX as usize) {
        highest = highest.max(match Method::decode(method).unwrap() {
            Method::BasicAck { delivery_tag, .. } => delivery_tag,
            Method::BasicNack { delivery_tag, multiple: false, .. } => {
                refused.push(delivery_tag);
                delivery_tag
            }
            other => panic!("expected a confirm, got {other:?}"),
        });
        rest = after;
    }
    refused.sort_unstable();
    (refused, highest)
}

fn plain(size: usize) -> Message {
    let mut header = Vec::new();
    Properties::default().encode(size as u64, &mut header);
    Message { key: "q", header, body: vec![0; size] }
}

#[test]
fn series_in_a_transaction_waits_for_the_commit() {
    let broker = broker();
    let mut session = session(&broker);
    send(&mut session, &[declare("q")]);
    let series = encode(&vec![plain(1); 4], FRAME_MAX);
    input(&mut session, &series);
    send(&mut session, &[Method::TxSelect {}]);
    input(&mut session, &series);
    assert_eq!(counts(&broker, "q"), (4, 0));
    send(&mut session, &[Method::TxCommit {}]);
    assert_eq!(counts(&broker, "q"), (8, 0));
}

#[test]
fn oversized_message_ends_a_series_and_closes_the_channel() {
    let broker = broker();
    let (mut session, too_large) = (session(&broker), broker.settings().max_message_bytes as usize + 1);
    session.peer.frame_max = u32::MAX;
    send(&mut session, &[declare("q")]);
    let series = encode(&[plain(1), plain(1), plain(1), plain(too_large), plain(1)], u32::MAX);
    assert_eq!(input(&mut session, &series), ["ChannelClose"]);
    assert_eq!(counts(&broker, "q"), (3, 0));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn each_message_gets_its_own_answer_and_delivery(messages in messages(), length_max in 1..30usize) {
        let broker = broker();
        let mut session = session(&broker);
        session.peer.frame_max = FRAME_MAX;
        publish_all(&mut session, &messages, length_max);
        let routed = || (1..).zip(&messages).filter(|(_, message)| message.key == "q");
        let refused: Vec<u64> = routed().skip(length_max).map(|(number, _)| number).collect();
        prop_assert_eq!(answers(&mut session), (refused, messages.len() as u64));
        prop_assert_eq!(session.channel(1).unwrap().published.publish, messages.len() as u64);

        let mut expected = Vec::new();
        for (delivery_tag, (_, Message { header, body, .. })) in (1..).zip(routed().take(length_max)) {
            let (consumer_tag, redelivered, exchange, routing_key) = ("c", false, "", "q");
            let deliver = Method::BasicDeliver { consumer_tag, delivery_tag, redelivered, exchange, routing_key };
            write_method(&mut expected, 1, &deliver);
            write_content(&mut expected, 1, header, body, FRAME_MAX);
        }
        let mut bytes = Vec::new();
        write_method(&mut bytes, 1, &consume("q", "c", true, FieldTable::default()));
        session.input(&bytes, 0).unwrap();
        session.end_batch();
        prop_assert_eq!(counts(&broker, "q"), (0, 0));
        prop_assert!(session.out.bytes == expected, "the deliveries differ");
    }
}
