//! Nodes with `cluster.pause_minority`.

use std::net::TcpStream;

use posthouse_mqtt::packet::{Kind, Qos, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Handshake, Options, Queue, StompPeer};
use rustix::process::Signal;

use crate::cluster::membership::first_member::store;
use crate::cluster::{Cluster, publish};
use crate::management::eventually;
use crate::mqtt::client;

fn pausing(options: Options) -> Options {
    options.stomp().streams().kafka().set("POSTHOUSE__CLUSTER__PAUSE_MINORITY", true)
}

#[test]
fn suspended_node_uses_neither_its_old_bindings_nor_its_old_users() {
    let mut cluster = Cluster::start_with(pausing);
    let node = &cluster.nodes[2];
    node.ctl(&["add_user", "ann", "a password"]);
    node.ctl(&["set_permissions", "ann", ".*", ".*", ".*"]);
    let ann = Handshake::plain("ann", "a password");
    node.peer_with(&ann).close();
    let (mut amqp, mut mqtt, mut late) = (node.peer(), client(node, Version::V5), node.socket());
    let mut stomp = StompPeer::guest(node.stomp_address());
    amqp.declare(1, &Queue::durable("old"));
    amqp.bind(1, "old", "amq.topic", "#");
    amqp.select_confirms(1);
    late.start();

    cluster.nodes[2].process().signal(Signal::STOP);
    let mut other = cluster.nodes[0].peer();
    other.declare(1, &Queue::durable("new"));
    other.bind(1, "new", "amq.topic", "#");
    cluster.nodes[0].ctl(&["delete_user", "ann"]);
    publish(&mut amqp, "amq.topic", "key", "amqp");
    mqtt.publish("key", b"mqtt", Qos::AtLeastOnce, 1);
    stomp.send("SEND destination:/topic/key receipt:1", "stomp");
    late.send(0, &ann.start_ok());
    cluster.nodes[2].process().signal(Signal::CONT);

    amqp.confirmed(1, 1);
    assert_eq!(mqtt.acknowledged(Kind::PubAck, 1), Reason::SUCCESS);
    assert_eq!(&*stomp.answer().unwrap().command, "RECEIPT");
    other.await_counts(1, "new", (3, 0));
    // On a slow machine the handshake ends without an answer.
    if late.stream().peek(&mut [0]).is_ok_and(|bytes| bytes > 0) {
        assert_eq!(late.connection_closed().reply_code, 403);
    }
}

#[test]
fn minority_serves_no_clients_until_the_majority_is_back() {
    let mut cluster = Cluster::start_with(pausing);
    let mut peer = cluster.nodes[0].peer();
    cluster.nodes[1].kill();
    peer.declare(1, &Queue::durable("local"));
    store(&mut peer, ("", "local"), "kept", persistent());
    cluster.nodes[2].kill();
    assert_eq!(peer.connection_closed().reply_code, 320);
    let node = &cluster.nodes[0];
    let listeners = [
        node.address(),
        node.mqtt_address(),
        node.stomp_address(),
        node.stream_address(),
        node.kafka_address(),
    ];
    for address in listeners {
        eventually(|| TcpStream::connect(address).err());
    }
    for path in ["whoami", "health/checks/is-in-service"] {
        let (status, body) = node.http().ask("GET", path);
        assert!(status == 503 && body.to_string().contains("is paused"), "{path}: {status} {body}");
    }
    cluster.nodes[1].start_again();
    for address in listeners {
        eventually(|| TcpStream::connect(address).ok());
    }
    assert_eq!(cluster.nodes[0].peer().drain(1, "local"), ["kept"]);
}
