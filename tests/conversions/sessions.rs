//! What a session of AMQP 1.0 has published, another one receives, wherever the message has been in between.

use posthouse_amqp10::composites::Symbol;
use posthouse_amqp10::composites::states::{Rejected, State};
use posthouse_amqp10::composites::termini::Source;
use posthouse_amqp10::message::Sections;
use posthouse_amqp10::types::Value;
use posthouse_testkit::amqp10::source;
use posthouse_testkit::{Amqp10Peer, Broker, Options, Queue, table, text};

use super::originals::{import_lines, payloads};
use crate::amqp10::with_annotations;

/// Waits until a queue has the messages, and browses them.
#[track_caller]
fn assert_unchanged(broker: &Broker, queue: &str) {
    broker.peer().await_counts(1, queue, (4, 0));
    let mut peer = Amqp10Peer::guest(broker.address());
    let browser = peer.receiver("in", Source { distribution_mode: Some(Symbol("copy")), ..source(queue) });
    let received = peer.drain(browser.unwrap(), 9);
    assert_eq!(received.len(), 4);
    for (delivery, sent) in received.iter().zip(payloads()) {
        let [got, sent] = [&delivery.payload, &sent].map(|payload| Sections::parse(payload).unwrap());
        assert_eq!([got.prefix, got.body, got.footer], [sent.prefix, sent.body, sent.footer]);
        assert_eq!((got.header.durable, got.annotations.get("x-own")), (true, Ok(Some(Value::Char('c')))));
    }
}

#[test]
fn message_is_unchanged_after_a_schedule_a_crash_its_death_a_move_and_an_import() {
    let mut broker = Broker::start(Options::log().http());
    let mut peer = broker.peer();
    let arguments =
        table([("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text("grave"))]);
    peer.declare(1, &Queue { arguments, ..Queue::durable("q") });
    peer.declare(
        1,
        &Queue { arguments: table([("x-queue-type", text("quorum"))]), ..Queue::durable("aside") },
    );
    peer.declare(1, &Queue::durable("grave"));
    peer.declare(1, &Queue::durable("copy"));
    let mut peer = Amqp10Peer::guest(broker.address());
    let out = peer.sender("/queues/q").unwrap();
    for payload in payloads() {
        let payload = with_annotations(&payload, |map| {
            map.symbol("x-delay").long(1).symbol("x-own").value(Value::Char('c'));
        });
        assert_eq!(peer.outcome(out, &payload, None), "accepted");
    }
    assert_unchanged(&broker, "q");
    broker.kill();
    broker.start_again();
    assert_unchanged(&broker, "q");
    let mut peer = Amqp10Peer::guest(broker.address());
    let back = peer.receiver("in", source("/queues/q")).unwrap();
    peer.drain(back, 4);
    peer.settle(0, 3, State::Rejected(Rejected::default()));
    assert_unchanged(&broker, "grave");
    broker.ctl(&["move_messages", "grave", "aside"]);
    assert_unchanged(&broker, "aside");
    import_lines(&broker, "copy", &broker.ctl(&["export_messages", "aside"]));
    assert_unchanged(&broker, "copy");
}
