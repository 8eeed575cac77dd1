//! Clients of other protocols neither see a record's section nor can they make one.

use posthouse_amqp::frame::FrameKind;
use posthouse_model::message::props::Properties;
use posthouse_model::message::section;
use posthouse_testkit::{Broker, Consume, Options, Publish, Queue, table, text};

use super::originals::{BODIES, import};

#[test]
fn consumers_of_amqp_0_9_1_get_a_plain_content_header() {
    let broker = Broker::start(Options::log().http());
    for (channel, kind) in (2..).zip(["classic", "quorum", "stream"]) {
        let mut peer = broker.peer();
        peer.open_channel(channel);
        peer.declare(1, &Queue { arguments: table([("x-queue-type", text(kind))]), ..Queue::durable(kind) });
        import(&broker, kind);
        let mut received = Vec::new();
        if kind != "stream" {
            received.extend(peer.get(1, kind, true));
        }
        let first = [("x-stream-offset", text("first"))];
        let arguments = if kind == "stream" { table(first) } else { Default::default() };
        peer.prefetch(channel, 10, false);
        peer.consume(channel, &Consume { arguments, ..Consume::from(kind) });
        received.extend((received.len()..BODIES.len()).map(|_| peer.message(channel)));
        assert_eq!(Vec::from_iter(received.iter().map(|message| message.text())), BODIES);
        for (message, basic_type) in received.iter().zip(["kind", "kind", "kind", "amqp-1.0"]) {
            let (properties, mut encoded) = (message.properties(), Vec::new());
            properties.encode(message.text().len() as u64, &mut encoded);
            assert_eq!(message.header, encoded, "{kind}");
            assert_eq!(properties.message_id.as_deref(), Some("7"));
            assert_eq!(properties.message_type.as_deref(), Some(basic_type));
            assert_eq!(properties.headers.unwrap().get("colour"), Some(&text("red")));
        }
    }
}

#[test]
fn publisher_of_amqp_0_9_1_cannot_send_a_section() {
    let broker = Broker::shared();
    let (queue, mut header) = (broker.name("q"), Vec::new());
    broker.peer().declare(1, &Queue::durable(&queue));
    Properties::default().encode(0, &mut header);
    let class = [header[0], header[1]];
    section::push_field(&mut header, section::PROTOCOL, b"amqp1");
    for header in [header.clone(), [&class, &header[2..]].concat()] {
        let mut peer = broker.peer();
        peer.send(1, &Publish::to("", &queue).method());
        peer.send_frame(FrameKind::Header, 1, &header);
        peer.connection_closed();
    }
    assert_eq!(broker.peer().counts(1, &queue), (0, 0));
}
