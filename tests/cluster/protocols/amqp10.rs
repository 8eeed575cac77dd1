//! AMQP 1.0 through other nodes than a queue's leader.

use posthouse_amqp10::composites::performatives::{Close, Flow, Performative};
use posthouse_amqp10::composites::termini::Source;
use posthouse_amqp10::composites::{Flag, Symbol};
use posthouse_testkit::amqp10::{message, source};
use posthouse_testkit::{Amqp10Peer, FieldValue};

use crate::amqp10::ACCEPTED;
use crate::amqp10::jms::sole;
use crate::amqp10::outcomes::{answer, modified, next, note};
use crate::amqp10::timeouts::check_takeover;
use crate::cluster::Cluster;
use crate::cluster::replication::replicated::quorum;

#[test]
fn drain_asks_the_leader_and_accepted_messages_outlast_it() {
    let mut cluster = Cluster::start();
    cluster.nodes[1].peer().declare(1, &quorum("orders"));
    cluster.move_leaders(&["orders"], 0);
    let mut publisher = Amqp10Peer::guest(cluster.nodes[1].address());
    let connect = |node: usize| Amqp10Peer::open(cluster.nodes[node].address(), "guest", &sole("client"));
    let mut consumer = connect(2).unwrap();
    assert_eq!(connect(1).err().unwrap(), "amqp:invalid-field");
    let (out, back) =
        (publisher.sender("orders").unwrap(), consumer.receiver("in", source("orders")).unwrap());
    for round in 0..20 {
        assert_eq!(consumer.drain(back, 5), []);
        publisher.publish(out, &[&round.to_string()]);
        assert_eq!(consumer.texts(back), [round.to_string()]);
    }
    consumer.settle(0, 19, ACCEPTED);
    // The leader has the settlements once this is answered, and has committed them once a later message is accepted.
    consumer.detach(back, true);
    publisher.publish(out, &["a", "b"]);

    cluster.nodes[0].kill();
    publisher.publish(out, &["c"]);
    let back = consumer.receiver("again", source("orders")).unwrap();
    assert_eq!(consumer.texts(back), ["a", "b", "c"]);
    consumer.send(&Close::default(), &[]);
    assert_eq!(consumer.ended(), "close ");
    assert!(Amqp10Peer::open(cluster.nodes[1].address(), "guest", &sole("client")).is_ok());
}

#[test]
fn single_active_consumer_of_another_node_makes_way_after_a_timeout() {
    let (cluster, mut queue) = (Cluster::start(), quorum("q"));
    queue.arguments.0.push(("x-single-active-consumer".to_owned(), FieldValue::Bool(true)));
    cluster.nodes[1].peer().declare(1, &queue);
    cluster.move_leaders(&["q"], 0);
    let [slow, other] = [1, 2].map(|node| Amqp10Peer::guest(cluster.nodes[node].address()));
    check_takeover(slow, other);
}

#[test]
fn new_leader_has_the_annotations_and_counts_of_outcomes_and_tells_who_is_active() {
    let mut cluster = Cluster::start();
    let mut queue = quorum("orders");
    queue.arguments.0.push(("x-single-active-consumer".to_owned(), FieldValue::Bool(true)));
    cluster.nodes[1].peer().declare(1, &queue);
    cluster.move_leaders(&["orders"], 0);
    let [(mut first, active), (mut second, waiting)] = [(1, true), (2, false)].map(|(node, is_active)| {
        let mut peer = Amqp10Peer::guest(cluster.nodes[node].address());
        let link = peer.receiver("in", source("orders")).unwrap();
        assert_eq!(peer.flow(link).properties.0, Some(is_active));
        (peer, link)
    });
    let out = first.sender("orders").unwrap();
    first.publish(out, &["a"]);
    answer(&mut first, active, modified(true, &note("x-why", "busy")));
    assert_eq!((first.available(active), second.available(waiting)), (Some(1), Some(0)));
    // It is committed after the outcome.
    first.publish(out, &["b"]);

    cluster.nodes[0].kill();
    first.publish(out, &["c"]);
    first.detach(active, true);
    assert_eq!(second.flow(waiting).properties.0, Some(true));
    let again = next(&mut second, waiting);
    assert_eq!((again.text().as_str(), again.count(), again.annotations("x-why")), ("a", 1, vec!["busy"]));
}

#[test]
fn drain_is_answered_that_began_before_its_consumer_was_sent_to_a_leader() {
    let mut cluster = Cluster::start();
    cluster.nodes[1].peer().declare(1, &quorum("orders"));
    cluster.move_leaders(&["orders"], 1);
    let mut peer = Amqp10Peer::guest(cluster.nodes[0].address());
    let out = peer.sender("/queues/orders").unwrap();
    (1..3).for_each(|node| cluster.nodes[node].kill());
    // A browser waits for its connection's messages, as any consumer does for the definition of its queue.
    peer.transfer(out, &message("a"), None);
    let copying = Source { distribution_mode: Some(Symbol("copy")), ..source("/queues/orders") };
    let back = peer.receiver("in", copying).unwrap();
    peer.grant(back, 5, true);
    // The session's echo shows that the drain has begun.
    peer.send(&Flow { incoming_window: peer.window, echo: Flag(true), ..Flow::default() }, &[]);
    peer.expect(|frame, _| matches!(frame, Performative::Flow(Flow { handle: None, .. })).then_some(()));
    cluster.nodes[1].start_again();
    assert_eq!(peer.flow(back).delivery_count, Some(5));
}
