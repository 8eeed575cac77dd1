//! Clients of several nodes declare and delete the same names at the same time.

use std::thread;

use posthouse_mqtt::packet::{Kind, Qos, Version};
use posthouse_testkit::calls::persistent;
use posthouse_testkit::{
    Broker, Consume, Exchange, FieldTable, FieldValue, Method, Peer, Queue, table, text,
};
use rustix::process::Signal;
use serde_json::json;

use crate::cluster::Cluster;
use crate::cluster::membership::first_member::store;
use crate::cluster::replication::replicated::quorum;
use crate::mqtt::{client, expect};

const ROUNDS: usize = 10;

/// Returns the code that answers a declaration, 200 for success. The channel is open afterwards.
pub(in crate::cluster) fn reply_code(peer: &mut Peer) -> u16 {
    let Method::ChannelClose { reply_code, .. } = peer.method(1).get() else { return 200 };
    peer.send(1, &Method::ChannelCloseOk {});
    peer.open_channel(1);
    reply_code
}

/// Sends one method through each node. Checks that all but one are refused with `code`, and returns that one.
#[track_caller]
fn winner(peers: &mut [Peer], methods: &[Method<'_>; 3], code: u16) -> usize {
    peers.iter_mut().zip(methods).for_each(|(peer, method)| peer.send(1, method));
    let codes: Vec<_> = peers.iter_mut().map(reply_code).collect();
    assert_eq!(codes.iter().filter(|got| **got == code).count(), 2, "{methods:?}: {codes:?}");
    codes.iter().position(|got| *got == 200).unwrap()
}

#[test]
fn racing_declarations_have_one_winner() {
    let cluster = Cluster::start_with(|options| options.set("POSTHOUSE__SERVER__EVENT_EXCHANGE", "/"));
    let mut peers: Vec<_> = cluster.nodes.iter().map(Broker::peer).collect();
    for round in 0..ROUNDS {
        let name = &format!("exclusive-{round}");
        let owner = winner(&mut peers, &[(); 3].map(|()| Queue::exclusive(name).method()), 405);
        peers.iter_mut().for_each(|peer| store(peer, ("", name), "for the owner", persistent()));
        peers[owner].await_counts(1, name, (3, 0));

        let name = &format!("typed-{round}");
        let of_type =
            |kind| Queue { arguments: table([("x-queue-type", text(kind))]), ..Queue::durable(name) };
        let mut kinds = ["classic", "quorum", "stream"];
        kinds.rotate_left(round % 3);
        let kind = kinds[winner(&mut peers, &kinds.map(|kind| of_type(kind).method()), 406)];
        peers.iter_mut().for_each(|peer| _ = peer.declare(1, &of_type(kind)));

        let exchanges = ["direct", "fanout", "topic"].map(|kind| Exchange::named(name, kind));
        let first = winner(&mut peers, &exchanges.each_ref().map(Exchange::method), 406);
        peers.iter_mut().for_each(|peer| peer.declare_exchange(1, &exchanges[first]));

        for objects in ["queues", "exchanges"] {
            let put = |node: usize| {
                let arguments = json!({"x-max-length": node});
                let body =
                    json!({"type": exchanges[node].exchange_type, "durable": true, "arguments": arguments});
                let http = cluster.nodes[node].http();
                thread::spawn(move || http.send("PUT", &format!("{objects}/%2F/http-{round}"), &body).0)
            };
            let mut statuses = [0, 1, 2].map(put).map(|put| put.join().unwrap());
            statuses.sort_unstable();
            assert_eq!(statuses, [201, 400, 400], "{objects}");
        }
    }
    equivalent_declarations_share_one_creation(&cluster, &mut peers);
    freed_names_are_free_on_all_nodes(&cluster, &mut peers);
    exclusive_queue_works_as_a_lock(&cluster);
    refused_declarations_create_nothing(&cluster);
}

fn equivalent_declarations_share_one_creation(cluster: &Cluster, peers: &mut [Peer]) {
    let mut listener = cluster.nodes[0].peer();
    let events = listener.server_named(1);
    for key in ["queue.created", "exchange.created"] {
        listener.bind(1, &events, "amq.rabbitmq.event", key);
    }
    listener.consume(1, &Consume::no_ack(&events));
    for round in 0..ROUNDS {
        let name = &format!("same-{round}");
        for peer in &mut *peers {
            peer.send(1, &Exchange { nowait: true, ..Exchange::named(name, "fanout") }.method());
            peer.send(1, &Queue { nowait: true, ..Queue::durable(name) }.method());
            crate::cluster::publish(peer, "", name, "at once");
        }
        peers[0].await_counts(1, name, (3, 0));
        for _ in 0..2 {
            let headers = listener.message(1).properties().headers.unwrap();
            assert_eq!(headers.get("name"), Some(&text(name)));
            assert_eq!(headers.get("user_who_performed_action"), Some(&text("guest")));
        }
    }
}

fn freed_names_are_free_on_all_nodes(cluster: &Cluster, peers: &mut [Peer]) {
    let owners: Vec<_> = (0..ROUNDS).map(|round| cluster.nodes[round % 3].peer()).collect();
    for mut owner in owners {
        owner.declare(1, &Queue::exclusive("lock"));
        owner.close();
    }
    // The last consumer leaves on the queue's node, or on another one.
    for round in 0..2 * ROUNDS {
        peers[round % 3].declare(1, &Queue { auto_delete: true, ..Queue::durable("jobs") });
        store(&mut peers[round % 3], ("", "jobs"), "job", persistent());
        let consumer = &mut peers[(round + round % 2) % 3];
        let tag = consumer.consume(1, &Consume::no_ack("jobs"));
        assert_eq!(consumer.message(1).text(), "job");
        consumer.cancel(1, &tag);
    }
}

fn exclusive_queue_works_as_a_lock(cluster: &Cluster) {
    let contend = |mut peer: Peer, body: String| {
        for _ in 0..20 * ROUNDS {
            peer.send(1, &Queue::exclusive("contended").method());
            if reply_code(&mut peer) == 200 {
                store(&mut peer, ("", "contended"), &body, persistent());
                assert_eq!(peer.drain(1, "contended"), [body.as_str()]);
                peer.delete(1, "contended");
            }
        }
    };
    thread::scope(|scope| {
        for number in 0..6 {
            let peer = cluster.nodes[number % 3].peer();
            scope.spawn(move || contend(peer, number.to_string()));
        }
    });
}

fn refused_declarations_create_nothing(cluster: &Cluster) {
    let node = &cluster.nodes[1];
    let invalid =
        Queue { arguments: table([("x-max-length", FieldValue::I32(-1))]), ..Queue::durable("refused") };
    let mut peer = node.peer();
    peer.send(1, &invalid.method());
    assert_eq!(reply_code(&mut peer), 406);
    node.ctl(&["set_permissions", "guest", "^$", ".*", ".*"]);
    for method in [Queue::durable("refused").method(), Exchange::named("refused", "topic").method()] {
        peer.send(1, &method);
        assert_eq!(reply_code(&mut peer), 403);
    }
    for listing in ["list_queues", "list_exchanges"] {
        assert!(!cluster.nodes[2].ctl(&[listing]).contains("refused"));
    }
}

#[test]
fn declarations_of_a_lone_node_hold_up_no_other_client_and_lose_to_the_majority() {
    let mut cluster = Cluster::start();
    let losers =
        [(Queue::named("transient"), 406), (Queue::exclusive("exclusive"), 405), (quorum("same"), 200)];
    let mut lonely = [(); 3].map(|()| cluster.nodes[2].peer());
    let [mut binder, mut other, mut impatient] = [(); 3].map(|()| cluster.nodes[2].peer());
    binder.declare(1, &Queue::durable("known"));
    let mut listener = client(&cluster.nodes[2], Version::V5);
    listener.subscribe("first", Qos::AtMostOnce);
    (0..2).for_each(|node| cluster.nodes[node].kill());
    for (peer, (queue, _)) in lonely.iter_mut().zip(&losers) {
        peer.send(1, &queue.method());
        peer.publish(1, "", queue.queue, "early");
    }
    // An unread reply makes its socket end with a reset, which a node notices without reading.
    impatient.send(2, &Method::ChannelOpen {});
    impatient.send(1, &Queue::exclusive("abandoned").method());
    let (queue, exchange, arguments) = ("known", "amq.direct", FieldTable::default());
    binder.send(1, &Method::QueueBind { queue, exchange, routing_key: "pending", nowait: false, arguments });
    cluster.all_print(&[2], &["list_bindings"], "pending");
    drop(impatient);

    other.declare(1, &Queue::durable("known"));
    let [mut device, mut sensor] = [(); 2].map(|()| client(&cluster.nodes[2], Version::V5));
    device.subscribe("second", Qos::AtMostOnce);
    sensor.publish("second", b"local", Qos::AtLeastOnce, 1);
    sensor.acknowledged(Kind::PubAck, 1);
    expect(&mut device, "second", "local");

    cluster.nodes[2].process().signal(Signal::STOP);
    thread::scope(|scope| {
        cluster.nodes[..2].iter_mut().for_each(|node| _ = scope.spawn(|| node.start_again()))
    });
    let mut ahead = cluster.nodes[0].peer();
    losers.iter().for_each(|(queue, _)| _ = ahead.declare(1, &quorum(queue.queue)));
    cluster.nodes[2].process().signal(Signal::CONT);
    for (peer, (Queue { queue, .. }, code)) in lonely.iter_mut().zip(losers) {
        assert_eq!(reply_code(peer), code, "{queue}");
        store(peer, ("", queue), "late", persistent());
        assert_eq!(ahead.drain(1, queue), ["early", "late"][usize::from(code != 200)..], "{queue}");
    }
    assert_eq!(reply_code(&mut binder), 200);
    cluster.none_prints(&[0, 1, 2], &["list_queues"], "abandoned");
}
