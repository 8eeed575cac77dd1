//! Credit, outcomes, large messages, streams and alarms.

use posthouse_amqp10::composites::performatives::{Attach, Open, SETTLED};
use posthouse_amqp10::composites::states::{Modified, Rejected, Released, State};
use posthouse_amqp10::composites::termini::Source;
use posthouse_amqp10::composites::{OwnedMap, Text};
use posthouse_amqp10::types::Value;
use posthouse_testkit::amqp10::{message, source};
use posthouse_testkit::{Amqp10Peer, Broker, FieldValue, Options, Queue, table, text};

use super::{ACCEPTED, both_ways, start};

#[test]
fn settling_renews_no_credit_and_a_drain_uses_up_the_rest() {
    let (_broker, mut peer) = start();
    let (out, back) = both_ways(&mut peer, "q");
    peer.publish(out, &["a", "b", "c"]);
    peer.grant(back, 2, false);
    assert_eq!([(); 2].map(|()| peer.receive(back).unwrap().text()), ["a", "b"]);
    peer.settle(0, 1, ACCEPTED);
    assert_eq!(peer.drain(back, 0), []);
    assert_eq!(peer.texts(back), ["c"]);
    peer.publish(out, &["d"]);
    assert_eq!(peer.drain(back, 0), []);
    assert_eq!(peer.detach(back, true), "");
    let again = peer.receiver("again", source("/queues/q")).unwrap();
    assert_eq!(peer.texts(again), ["c", "d"]);
}

#[test]
fn publisher_gets_more_credit_than_its_first() {
    let (broker, mut peer) = start();
    let out = peer.sender("q").unwrap();
    (0..4000).for_each(|_| _ = peer.transfer(out, &message("m"), None));
    let flow = peer.flow(out);
    assert!(flow.delivery_count.unwrap() + flow.link_credit.unwrap() > 4096);
    peer.publish(out, &["last"]);
    assert_eq!(broker.peer().counts(1, "q").0, 4001);
}

#[test]
fn each_outcome_has_its_effect() {
    let (broker, mut peer) = start();
    let arguments =
        table([("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text("dead"))]);
    let mut other = broker.peer();
    other.declare(1, &Queue { arguments, ..Queue::durable("q") });
    other.declare(1, &Queue::durable("dead"));
    let (out, back) = both_ways(&mut peer, "/queues/q");
    peer.publish(out, &["accepted", "released", "failed", "rejected", "undeliverable"]);
    let modified = |delivery_failed, undeliverable_here| {
        State::Modified(Modified { delivery_failed, undeliverable_here, ..Modified::default() })
    };
    let (released, rejected) = (State::Released(Released {}), State::Rejected(Rejected::default()));
    let states = [ACCEPTED, released, modified(true, false), rejected, modified(false, true)];
    for (delivery, state) in peer.drain(back, 5).iter().zip(states) {
        peer.settle(delivery.id, delivery.id, state);
    }
    assert_eq!(peer.texts(back), ["released", "failed"]);
    other.await_counts(1, "dead", (2, 0));
}

#[test]
fn publisher_learns_of_unroutable_and_refused_messages() {
    let (broker, mut peer) = start();
    let arguments = table([("x-max-length", FieldValue::I32(1)), ("x-overflow", text("reject-publish"))]);
    broker.peer().declare(1, &Queue { arguments, ..Queue::durable("q") });
    let (full, nowhere) =
        (peer.sender("/queues/q").unwrap(), peer.sender("/exchanges/amq.direct/k").unwrap());
    let outcomes = [full, full, nowhere].map(|handle| peer.outcome(handle, &message("m"), None));
    assert_eq!(outcomes, ["accepted", "amqp:resource-limit-exceeded", "released"]);
}

#[test]
fn large_message_waits_for_the_window_in_its_middle() {
    let broker = Broker::start(Options::memory());
    let open = Open { max_frame_size: Some(512), ..Open::default() };
    let mut peer = Amqp10Peer::open(broker.address(), "guest", &open).unwrap();
    let ((out, back), large) = (both_ways(&mut peer, "q"), "0123456789".repeat(30_000));
    peer.publish(out, &[&large, "small"]);
    peer.window = 3;
    peer.grant(back, 5, true);
    // Its outcome follows the three frames.
    peer.publish(out, &["later"]);
    peer.window = 1 << 20;
    assert_eq!(peer.texts(back), [large.as_str(), "small", "later"]);
}

#[test]
fn message_that_is_too_large_for_a_settled_link_stays_in_its_queue() {
    let (broker, mut peer) = start();
    let out = peer.sender("q").unwrap();
    peer.publish(out, &["small", &"x".repeat(2000)]);
    let limited =
        Attach { max_message_size: Some(1000), snd_settle_mode: Some(SETTLED), ..Attach::default() };
    let (back, _) = peer
        .attach(Attach { name: Text("in"), is_receiver: true, source: Some(source("q")), ..limited })
        .unwrap();
    peer.grant(back, 5, false);
    assert_eq!(peer.detached(back), "amqp:link:message-size-exceeded");
    broker.peer().await_counts(1, "q", (1, 0));
}

#[test]
fn accepted_messages_survive_a_kill_and_a_drain_waits_for_them() {
    let mut broker = Broker::start(Options::log());
    let mut peer = Amqp10Peer::guest(broker.address());
    let out = peer.sender("q").unwrap();
    peer.publish(out, &["a", "b"]);
    broker.kill();
    broker.start_again();
    // After an orderly stop they are on disk only.
    broker.restart();
    let mut peer = Amqp10Peer::guest(broker.address());
    let back = peer.receiver("in", source("/queues/q")).unwrap();
    assert_eq!(peer.texts(back), ["a", "b"]);
}

#[test]
fn stream_that_management_declares_is_read_from_an_offset_with_a_filter() {
    let broker = Broker::start(Options::log());
    let mut peer = Amqp10Peer::guest(broker.address());
    let pair = both_ways(&mut peer, "/management");
    let body = OwnedMap::new(|map| {
        _ = map.string("arguments").map(|it| _ = it.string("x-queue-type").string("stream"))
    });
    assert_eq!(
        [(); 2].map(|()| peer.manage(pair, "PUT", "/queues/s", Value::Map(body.pairs()))),
        ["201", "200"]
    );
    let out = peer.sender("/queues/s").unwrap();
    peer.publish(out, &["a0", "a1", "b2", "a3"]);
    let filter = OwnedMap::new(|map| {
        map.symbol("rabbitmq:stream-offset-spec")
            .ulong(1)
            .symbol("amqp:sql-filter")
            .string("a.text LIKE 'a%'");
    });
    let back = peer.receiver("in", Source { filter: filter.pairs(), ..source("/queues/s") }).unwrap();
    assert_eq!(peer.texts(back), ["a1", "a3"]);
    assert_eq!(peer.manage(pair, "DELETE", "/queues/s", Value::Null), "200");
    assert_eq!(peer.detached(back), "amqp:resource-deleted");
}

#[test]
fn alarm_takes_credit_back_while_the_connection_goes_on_consuming() {
    let broker = Broker::start(Options::log().standalone("the alarm is that of one process"));
    let mut peer = Amqp10Peer::guest(broker.address());
    let (out, back) = both_ways(&mut peer, "q");
    peer.publish(out, &["a"]);
    broker.ctl(&["set_disk_free_limit", "1024GiB"]);
    assert_eq!(peer.flow(out).link_credit, Some(0));
    assert_eq!(peer.texts(back), ["a"]);
    broker.ctl(&["set_disk_free_limit", "1MiB"]);
    assert!(peer.flow(out).link_credit > Some(0));
}
