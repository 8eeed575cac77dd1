//! A consumer gets the same answers through any node, and their effects show on all nodes at once.

use posthouse_mqtt::packet::{Qos, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::calls::Consume;
use posthouse_testkit::{Broker, FieldValue, Method, Queue, expect_method, table, text};

use super::leader_changes::expect_numbers;
use crate::cluster::replication::replicated::quorum;
use crate::cluster::{Cluster, name};
use crate::mqtt::bridges::relay::Relay;
use crate::mqtt::client;

#[test]
fn consumers_of_other_nodes_get_the_answers_of_a_single_broker() {
    let mut cluster = Cluster::start();
    for queue in [Queue::durable("classic"), quorum("quorum")] {
        cluster.nodes[0].peer().declare(1, &queue);
        one_rival_wins(&cluster, queue.queue);
        replies_follow_their_effects(&cluster, queue.queue);
        blocked_consumer_keeps_no_messages(&cluster, queue.queue);
        timeout_of_a_policy_applies(&cluster, queue.queue);
    }
    last_consumer_deletes_the_queue_on_all_nodes(&cluster);

    cluster.nodes[0].kill();
    let down = "NOT_FOUND - home node 'rabbit-1@test' of durable queue 'classic' in vhost '/' is down or inaccessible";
    let exclusive = Consume { exclusive: true, ..Consume::from("classic") };
    for method in [exclusive.method(), Method::BasicGet { queue: "classic", no_ack: true }] {
        cluster.nodes[1].peer().refused(1, &method, 404, down);
    }
    let mut worker = cluster.nodes[1].peer();
    worker.consume(1, &Consume::no_ack("classic"));
    cluster.nodes[0].start_again();
    cluster.nodes[2].peer().publish(1, "", "classic", "after the outage");
    while worker.message(1).body != b"after the outage" {}
}

fn one_rival_wins(cluster: &Cluster, queue: &str) {
    let mut rivals = [2, 1, 0].map(|node| cluster.nodes[node].peer());
    let exclusive = Consume { exclusive: true, ..Consume::from(queue) };
    rivals.iter_mut().for_each(|rival| rival.send(1, &exclusive.method()));
    let mut codes = rivals.each_mut().map(|rival| match rival.method(1).get() {
        Method::BasicConsumeOk { .. } => 200,
        Method::ChannelClose { reply_code, .. } => reply_code,
        other => panic!("{other:?}"),
    });
    codes.sort_unstable();
    assert_eq!(codes, [200, 403, 403]);
    let reasons = [0, 1, 2].map(|node| {
        client(&cluster.nodes[node], Version::V5).subscribe(&format!("$queue/{queue}"), Qos::AtMostOnce)
    });
    assert!(reasons[0] != Reason::SUCCESS && reasons == [reasons[0]; 3], "{reasons:?}");
    rivals.into_iter().for_each(|rival| rival.close());
}

fn replies_follow_their_effects(cluster: &Cluster, queue: &str) {
    let mut observer = cluster.nodes[0].peer();
    cluster.publish_range(queue, 0..1);
    for round in 0..12 {
        let mut peer =
            cluster.consumer_on(1 + round % 2, 0, &Consume { consumer_tag: "c", ..Consume::from(queue) });
        assert_eq!(observer.counts(1, queue), (0, 1));
        peer.message(1);
        match round % 3 {
            0 => peer.close(),
            1 => peer.close_channel(1),
            _ => {
                peer.cancel(1, "c");
                assert_eq!(observer.counts(1, queue), (0, 0));
                peer.call(1, &Method::BasicRecover { requeue: true });
            }
        }
        assert_eq!(observer.counts(1, queue), (1, 0));
    }
    assert_eq!(observer.drain(1, queue), ["0"]);
}

/// Consumers that share a limit each ask their leader for all of it.
fn blocked_consumer_keeps_no_messages(cluster: &Cluster, queue: &str) {
    let mut peer = cluster.nodes[1].peer();
    let local = peer.server_named(1);
    peer.prefetch(1, 1, true);
    peer.consume(1, &Consume::from(queue));
    peer.consume(1, &Consume::from(&local));
    peer.publish(1, "", &local, "takes the only credit");
    peer.message(1);
    cluster.publish_range(queue, 0..1);
    let mut other = cluster.consumer_on(2, 0, &Consume::no_ack(queue));
    expect_numbers(&mut other, 0..1, false);
    [peer, other].into_iter().for_each(|peer| peer.close());
}

fn timeout_of_a_policy_applies(cluster: &Cluster, queue: &str) {
    cluster.nodes[0].ctl(&["set_policy", queue, queue, r#"{"consumer-timeout":100}"#]);
    cluster.publish_range(queue, 0..1);
    let mut getter = cluster.nodes[1].peer();
    getter.get(1, queue, false).unwrap();
    let mut slow = cluster.consumer_on(2, 0, &Consume::from(queue));
    expect_numbers(&mut slow, 0..1, true);
    expect_method!(slow, 1, Method::BasicCancel { .. });
}

fn last_consumer_deletes_the_queue_on_all_nodes(cluster: &Cluster) {
    let mut peers = [0, 1, 2].map(|node| cluster.nodes[node].peer());
    for round in 0..6 {
        // Other arguments would be refused by a node that still knows the queue.
        let arguments = table([("x-max-length", FieldValue::I64(round as i64))]);
        peers[round % 3].declare(1, &Queue { auto_delete: true, arguments, ..Queue::durable("brief") });
        let consumer = &mut peers[(round + 2) % 3];
        let tag = consumer.consume(1, &Consume::from("brief"));
        consumer.cancel(1, &tag);
    }
}

#[test]
fn active_consumers_stay_active_when_their_links_break() {
    let mut cluster = Cluster::start_nodes(1, |_, options| options);
    // The second node is only reached through the relay.
    let (relay, mut options) = (Relay::start(), cluster.options_of(&name(1), 0));
    let (_, address) = options.listeners.iter_mut().find(|(flag, _)| *flag == "--cluster").unwrap();
    *address = address.replace("127.0.0.1", "127.0.0.2");
    let target = address.parse().ok();
    relay.lead_to(target);
    cluster.nodes.push(Broker::start(options.flag("--cluster-advertise", relay.address)));
    cluster.nodes[1].ctl(&["join_cluster", &name(0)]);

    let single = || ("x-single-active-consumer", FieldValue::Bool(true));
    let mut pairs = ["classic", "quorum", "stream"].map(|kind| {
        let mut queue = Queue { arguments: table([("x-queue-type", text(kind))]), ..Queue::durable(kind) };
        let mut consume = Consume::from(kind);
        match kind {
            "stream" => consume.arguments = table([single(), ("x-stream-consumer-name", text("app"))]),
            _ => queue.arguments.0.extend(table([single()]).0),
        }
        cluster.nodes[0].peer().declare(1, &queue);
        (kind, [1, 0].map(|node| cluster.consumer_on(node, 9, &consume)))
    });
    for round in 0..4 {
        for (queue, [active, _]) in &mut pairs {
            cluster.publish_range(queue, round..round + 1);
            let message = active.message(1);
            assert_eq!(message.text(), round.to_string());
            if round % 2 == 0 {
                active.ack(1, message.tag);
            }
        }
        relay.lead_to(target);
    }
}
