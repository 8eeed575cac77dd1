//! Quorum queues on three nodes.

use std::collections::BTreeSet;

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_testkit::calls::{Consume, persistent};
use posthouse_testkit::{Method, Peer, Publish, Queue};

use crate::cluster::Cluster;
use crate::management::eventually;

pub(in crate::cluster) fn quorum(name: &str) -> Queue<'_> {
    let kind = ("x-queue-type".to_owned(), FieldValue::string("quorum"));
    Queue { arguments: FieldTable(vec![kind]), ..Queue::durable(name) }
}

pub(in crate::cluster) fn publish(peer: &mut Peer, body: &str) {
    let publish = Publish { body: body.as_bytes(), properties: persistent(), ..Publish::to("", "orders") };
    peer.publish_with(1, &publish);
}

/// Waits until all publishes up to this one are confirmed.
pub(in crate::cluster) fn await_confirm(peer: &mut Peer, last: u64) {
    loop {
        match peer.method(1).get() {
            Method::BasicAck { delivery_tag, .. } if delivery_tag == last => return,
            Method::BasicAck { .. } => {}
            other => panic!("{other:?}"),
        }
    }
}

impl Cluster {
    /// The index of the node that leads the queue.
    pub(in crate::cluster) fn leader(&self, running: &[usize]) -> usize {
        eventually(|| {
            let shown = self.nodes[running[0]].http().get("queues/%2F/orders");
            let node = shown["node"]
                .as_str()?
                .strip_prefix("rabbit-")?
                .strip_suffix("@test")?
                .parse::<usize>()
                .ok()?;
            running.contains(&(node - 1)).then_some(node - 1)
        })
    }
}

#[test]
fn replicated_queue_is_used_on_any_node_and_survives_its_leader() {
    let mut cluster = Cluster::start();
    let mut peers: Vec<_> = cluster.nodes.iter().map(|node| node.peer()).collect();
    peers[0].declare(1, &quorum("orders"));
    cluster.all_print(&[1, 2], &["list_queues"], "orders");
    let mut sent = BTreeSet::new();
    for (node, peer) in peers.iter_mut().enumerate() {
        peer.select_confirms(1);
        for number in 1..=20 {
            let body = format!("{node}.{number}");
            publish(peer, &body);
            sent.insert(body);
        }
        await_confirm(peer, 20);
    }
    drop(peers);
    let leader = cluster.leader(&[0, 1, 2]);
    let shown = eventually(|| {
        let shown = cluster.nodes[0].http().get("queues/%2F/orders");
        (shown["messages"] == 60).then_some(shown)
    });
    assert_eq!((shown["members"].as_array().unwrap().len(), &shown["members"]), (3, &shown["online"]));
    cluster.nodes[leader].kill();
    let (one, two) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut publisher = cluster.nodes[one].peer();
    publisher.select_confirms(1);
    publish(&mut publisher, "after");
    sent.insert("after".to_owned());
    await_confirm(&mut publisher, 1);

    let mut consumer = cluster.nodes[two].peer();
    consumer.consume(1, &Consume::from("orders"));
    let mut got = BTreeSet::new();
    while got.len() < sent.len() {
        let message = consumer.message(1);
        assert!(got.insert(message.text()), "{} came twice", message.text());
        consumer.ack(1, message.tag);
    }
    assert_eq!(got, sent);
    cluster.nodes[leader].start_again();
    cluster.all_print(&[0, 1, 2], &["list_queues", "name", "messages"], "orders\t0");
}

#[test]
fn converted_queue_stays_replicated_and_in_order() {
    let mut cluster = Cluster::start();
    cluster.nodes[0].peer().declare(1, &quorum("orders"));
    cluster.all_print(&[1, 2], &["list_queues"], "orders");
    let leader = cluster.leader(&[0, 1, 2]);
    cluster.nodes[leader].ctl(&["publish", "orders", "before"]);
    cluster.nodes[leader].ctl(&["convert_queue", "orders", "--to", "classic"]);
    cluster.nodes[leader].ctl(&["publish", "orders", "after"]);
    cluster.nodes[leader].kill();
    let survivors = [(leader + 1) % 3, (leader + 2) % 3];
    let follower = survivors[usize::from(cluster.leader(&survivors) == survivors[0])];
    let got = cluster.nodes[follower].ctl(&["get", "orders", "-s", "--count", "9", "--ack"]);
    let rows: Vec<Vec<_>> = got.lines().map(|line| line.split('\t').collect()).collect();
    let counts_and_bodies: Vec<_> = rows.iter().map(|row| (row[3], row[5])).collect();
    assert_eq!(counts_and_bodies, [("1", "before"), ("0", "after")]);
}

#[test]
fn queue_named_after_mqtt_is_replicated_like_others() {
    let cluster = Cluster::start();
    let mut peers: Vec<_> = cluster.nodes.iter().map(|node| node.peer()).collect();
    peers[0].declare(1, &quorum("mqtt-orders"));
    cluster.all_print(&[1, 2], &["list_queues"], "mqtt-orders");
    for peer in &mut peers {
        peer.select_confirms(1);
        peer.publish_with(1, &Publish { properties: persistent(), ..Publish::to("", "mqtt-orders") });
        await_confirm(peer, 1);
    }
    cluster.all_print(&[0, 1, 2], &["list_queues", "name", "messages"], "mqtt-orders\t3");
}

#[test]
fn any_node_gets_purges_and_deletes() {
    let cluster = Cluster::start();
    let mut peers: Vec<_> = cluster.nodes.iter().map(|node| node.peer()).collect();
    peers[0].declare(1, &quorum("orders"));
    cluster.all_print(&[1, 2], &["list_queues"], "orders");
    for (node, peer) in peers.iter_mut().enumerate() {
        assert!(peer.get(1, "orders", true).is_none());
        peer.select_confirms(1);
        for number in 0..3 {
            publish(peer, &format!("{node}.{number}"));
        }
        // An unconfirmed message could arrive after the purge.
        await_confirm(peer, 3);
        let first = eventually(|| peer.get(1, "orders", false));
        assert_eq!(first.text(), format!("{node}.0"));
        peer.ack(1, first.tag);
        cluster.nodes[node].ctl(&["purge_queue", "orders"]);
    }
    // A queue in use is not deleted, whichever node its consumer is on.
    peers[1].consume(1, &Consume::from("orders"));
    cluster.all_print(&[0], &["list_queues", "name", "consumers"], "orders\t1");
    let if_unused = Method::QueueDelete { queue: "orders", if_unused: true, if_empty: false, nowait: false };
    peers[2].refused(1, &if_unused, 406, "PRECONDITION_FAILED - queue 'orders' in vhost '/' in use");
    peers[0].delete(1, "orders");
    cluster.none_prints(&[0, 1, 2], &["list_queues"], "orders");
}

#[test]
fn queue_that_is_declared_again_stays() {
    let cluster = Cluster::start();
    let mut peer = cluster.nodes[0].peer();
    peer.select_confirms(1);
    // Other nodes lead most of them.
    let names: Vec<_> = (0..12).map(|number| format!("q{number}")).collect();
    for round in 1..=5 {
        for name in &names {
            peer.delete(1, name);
            peer.declare(1, &quorum(name));
        }
        for name in &names {
            peer.publish_with(1, &Publish { properties: persistent(), ..Publish::to("", name) });
        }
        peer.confirmed_up_to(1, round * names.len() as u64);
        for name in &names {
            peer.await_counts(1, name, (1, 0));
        }
    }
}

#[test]
fn message_that_a_client_has_does_not_expire_when_another_node_leads() {
    let mut cluster = Cluster::start();
    let mut peer = cluster.nodes[0].peer();
    peer.declare(1, &quorum("dead"));
    let mut orders = quorum("orders");
    orders.arguments.0.extend([
        ("x-dead-letter-exchange".to_owned(), FieldValue::string("")),
        ("x-dead-letter-routing-key".to_owned(), FieldValue::string("dead")),
    ]);
    peer.declare(1, &orders);
    cluster.all_print(&[1, 2], &["list_queues"], "orders");
    let leader = cluster.leader(&[0, 1, 2]);
    let mut client = cluster.nodes[(leader + 1) % 3].peer();
    client.open_channel(2);
    client.prefetch(2, 1, false);
    client.consume(2, &Consume::from("orders"));
    let dead = |client: &mut Peer| eventually(|| client.get(1, "dead", true)).text();
    publish(&mut client, "held");
    let held = client.message(2);
    cluster.nodes[leader].ctl(&["set_policy", "short", "^orders$", r#"{"message-ttl":100}"#]);
    // Once this message has expired, the other one's TTL has passed too.
    publish(&mut client, "first");
    assert_eq!(dead(&mut client), "first");
    drop(peer);
    cluster.nodes[leader].kill();
    publish(&mut client, "second");
    // The new leader may not know that the first one was taken.
    let next = std::iter::repeat_with(|| dead(&mut client)).find(|text| text != "first");
    assert_eq!(next.unwrap(), "second", "it is in front of all later dead letters");
    client.ack(2, held.tag);
    cluster.all_print(&[(leader + 1) % 3], &["list_queues", "name", "messages"], "orders\t0");
}

#[test]
fn commits_are_answered_while_other_clients_change_quorum_queues() {
    let cluster = Cluster::start();
    std::thread::scope(|scope| {
        for (number, node) in cluster.nodes.iter().cycle().take(6).enumerate() {
            scope.spawn(move || {
                let (mut peer, name) = (node.peer(), &format!("work-{number}"));
                peer.declare(1, &quorum(name));
                peer.consume(1, &Consume::from(name));
                peer.open_channel(2);
                peer.call(2, &Method::TxSelect {});
                for _ in 0..100 {
                    peer.publish(1, "", name, "job");
                    let tag = peer.message(1).tag;
                    peer.ack(1, tag);
                    assert_eq!(peer.call(2, &Method::TxCommit {}).get(), Method::TxCommitOk {});
                }
            });
        }
    });
}
