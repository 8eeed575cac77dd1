//! The settings that apply where a client, a queue or a virtual host says nothing.

use posthouse_testkit::{Broker, Consume, Handshake, Method, Options, Queue, expect_method, table, text};

#[test]
fn queue_type_of_the_broker_applies_unless_another_is_named() {
    let broker = Broker::start(Options::log().set("POSTHOUSE__SERVER__DEFAULT_QUEUE_TYPE", "quorum"));
    broker.ctl(&["add_vhost", "old", "--default-queue-type", "classic"]);
    broker.ctl(&["declare_queue", "-p", "old", "q"]);
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("plain"));
    peer.declare(
        1,
        &Queue { arguments: table([("x-queue-type", text("classic"))]), ..Queue::durable("named") },
    );
    peer.declare(1, &Queue::exclusive("own"));
    broker.peer().declare(1, &Queue::durable("plain"));
    assert_eq!(broker.ctl(&["list_queues", "name", "type"]), "named\tclassic\nown\tclassic\nplain\tquorum\n");
    assert_eq!(broker.ctl(&["list_queues", "-p", "old", "type"]), "classic\n");
}

#[test]
fn consumer_timeout_of_the_broker_requeues_late_deliveries() {
    let broker = Broker::start(Options::log().set("POSTHOUSE__AMQP__CONSUMER_TIMEOUT", "300ms"));
    broker.peer().declare(1, &Queue::durable("q"));
    let mut peer = broker.peer();
    peer.consume(1, &Consume::from("q"));
    assert_eq!(broker.ctl(&["list_consumers", "consumer_timeout"]), "300\n");
    peer.publish(1, "", "q", "late");
    peer.message(1);
    expect_method!(peer, 1, Method::BasicCancel { .. } => ());
    peer.await_counts(1, "q", (1, 0));
    assert!(peer.get(1, "q", false).is_some());
    peer.await_counts(1, "q", (1, 0));
}

#[test]
fn first_user_may_use_the_first_virtual_host() {
    let broker = Broker::start(Options::log().set("POSTHOUSE__SERVER__DEFAULT_VHOST", "shop"));
    assert_eq!(broker.ctl(&["list_vhosts"]), "shop\n");
    broker
        .peer_with(&Handshake { vhost: "shop".into(), ..Handshake::default() })
        .declare(1, &Queue::durable("q"));
}
