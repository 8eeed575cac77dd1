//! Streams, which clients read on any node.

use posthouse_mqtt::packet::{Qos, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::calls::{Consume, persistent};
use posthouse_testkit::{FieldValue, Method, Peer, Properties, Publish, Queue, expect_method, table, text};

use crate::cluster::Cluster;
use crate::management::eventually;
use crate::misbehaviour::stream_cache;
use crate::mqtt::client;

const OFFSET: &str = "x-stream-offset";
const NAME: &str = "x-stream-consumer-name";

/// A cluster with the stream `orders`, and a client on each node.
fn cluster_with_stream() -> (Cluster, Vec<Peer>) {
    let cluster = Cluster::start();
    let mut peers: Vec<_> = cluster.nodes.iter().map(|node| node.peer()).collect();
    let arguments = table([("x-queue-type", text("stream"))]);
    peers[0].declare(1, &Queue { arguments, ..Queue::durable("orders") });
    cluster.all_print(&[1, 2], &["list_queues"], "orders");
    (cluster, peers)
}

/// Publishes numbers, and waits until all are confirmed. Odd ones can be filtered.
fn publish(peer: &mut Peer, numbers: std::ops::Range<u64>) {
    peer.open_channel(9);
    peer.select_confirms(9);
    for number in numbers.clone() {
        let headers = (number % 2 == 1).then(|| table([("x-stream-filter-value", text("odd"))]));
        let properties = Properties { headers, ..persistent() };
        let body = number.to_string();
        peer.publish_with(9, &Publish { body: body.as_bytes(), properties, ..Publish::to("", "orders") });
    }
    peer.confirmed(9, numbers.end - numbers.start);
    peer.close_channel(9);
}

/// Starts a consumer on a new channel.
fn read<const N: usize>(peer: &mut Peer, channel: u16, prefetch: u16, arguments: [(&str, FieldValue); N]) {
    peer.open_channel(channel);
    peer.prefetch(channel, prefetch, false);
    peer.consume(channel, &Consume { arguments: table(arguments), ..Consume::from("orders") });
}

/// Expects these messages, each under its own offset.
#[track_caller]
fn expect(peer: &mut Peer, channel: u16, numbers: impl IntoIterator<Item = u64>) {
    for number in numbers {
        let message = peer.message(channel);
        let headers = message.properties().headers.unwrap();
        let offset = headers.get(OFFSET).and_then(FieldValue::as_int);
        assert_eq!((message.text(), offset), (number.to_string(), Some(number as i64)));
    }
}

#[test]
fn any_node_reads_a_stream_from_any_offset() {
    let (_cluster, mut peers) = cluster_with_stream();
    publish(&mut peers[0], 0..20);
    for peer in &mut peers {
        read(peer, 2, 50, [(OFFSET, text("first"))]);
        expect(peer, 2, 0..20);
        read(peer, 3, 50, [(OFFSET, FieldValue::I64(17))]);
        expect(peer, 3, 17..20);
        read(peer, 4, 50, [(OFFSET, text("last"))]);
        expect(peer, 4, 19..20);
        read(peer, 5, 50, [(OFFSET, text("next"))]);
        read(peer, 6, 50, [(OFFSET, FieldValue::Timestamp(1))]);
        expect(peer, 6, 0..20);
        read(peer, 7, 50, [(OFFSET, text("first")), ("x-stream-filter", text("odd"))]);
        expect(peer, 7, (0..20).filter(|number| number % 2 == 1));
        read(peer, 8, 3, [(OFFSET, text("first"))]);
        expect(peer, 8, 0..3);
        peer.expect_quiet(8);
        peer.ack(8, 1);
        expect(peer, 8, 3..4);
    }
    // A reader that has begun misses nothing.
    publish(&mut peers[2], 20..22);
    for peer in &mut peers {
        (2..=6).for_each(|channel| expect(peer, channel, 20..22));
        expect(peer, 7, 21..22);
    }
}

#[test]
fn any_node_serves_streams_to_devices() {
    let (cluster, mut peers) = cluster_with_stream();
    publish(&mut peers[0], 0..3);
    for node in &cluster.nodes {
        let mut device = client(node, Version::V5);
        assert_eq!(device.subscribe("$stream/orders?offset=1", Qos::AtMostOnce), Reason::SUCCESS);
        assert_eq!([(); 2].map(|()| device.message().payload), [b"1", b"2"]);
    }
}

#[test]
fn readers_resume_at_their_offsets_after_a_leader_change() {
    let (mut cluster, peers) = cluster_with_stream();
    let leader = cluster.leader(&[0, 1, 2]);
    let shown = cluster.nodes[leader].http().get("queues/%2F/orders");
    assert_eq!((shown["members"].as_array().unwrap().len(), &shown["members"]), (3, &shown["online"]));
    assert_eq!(shown["leader"], format!("rabbit-{}@test", leader + 1));
    let mut others: Vec<_> = peers.into_iter().enumerate().filter(|(node, _)| *node != leader).collect();
    let ((_, mut two), (_, mut one)) = (others.pop().unwrap(), others.pop().unwrap());

    publish(&mut one, 0..30);
    let arguments = [(OFFSET, text("first")), (NAME, text("app"))];
    read(&mut one, 2, 10, arguments.clone());
    expect(&mut one, 2, 0..10);
    read(&mut two, 2, 20, [(OFFSET, text("first"))]);
    expect(&mut two, 2, 0..20);
    read(&mut two, 3, 20, [(OFFSET, text("next"))]);
    cluster.nodes[leader].kill();
    publish(&mut one, 30..32);
    // The client keeps its unacknowledged messages.
    one.send(2, &Method::BasicAck { delivery_tag: 4, multiple: true });
    expect(&mut one, 2, 10..14);
    two.send(2, &Method::BasicAck { delivery_tag: 20, multiple: true });
    expect(&mut two, 2, 20..32);
    expect(&mut two, 3, 30..32);
    one.close_channel(2);
    let running: Vec<_> = (0..3).filter(|node| *node != leader).collect();
    cluster.all_print(&running, &["list_stream_tracking", "orders"], "app\t4");
    read(&mut two, 4, 5, arguments.clone());
    expect(&mut two, 4, 4..9);
    cluster.nodes[leader].start_again();
    cluster.all_print(&[leader], &["list_stream_tracking", "orders"], "app\t4");
}

#[test]
fn any_node_forgets_a_stored_offset() {
    let (cluster, mut peers) = cluster_with_stream();
    publish(&mut peers[0], 0..3);
    for (node, peer) in cluster.nodes.iter().zip(&mut peers) {
        read(peer, 2, 10, [(OFFSET, text("first")), (NAME, text("app"))]);
        expect(peer, 2, 0..3);
        peer.close_channel(2);
        cluster.all_print(&[0, 1, 2], &["list_stream_tracking", "orders"], "app\t0");
        node.ctl(&["reset_offset", "--stream", "orders", "--reference", "app"]);
        node.ctl_refused(&["reset_offset", "--stream", "orders", "--reference", "app"]);
    }
}

#[test]
fn reader_gets_each_offset_once_while_leaders_die_under_load() {
    const ROUND: u64 = 400;
    let (mut cluster, peers) = cluster_with_stream();
    drop(peers);
    let (mut next, mut confirmed) = (0, 0);
    for _ in 0..3 {
        let leader = cluster.leader(&[0, 1, 2]);
        let [mut publisher, mut reader] = [1, 2].map(|more| cluster.nodes[(leader + more) % 3].peer());
        read(&mut reader, 2, 100, [(OFFSET, FieldValue::I64(next as i64))]);
        publisher.select_confirms(1);
        let publish = |publisher: &mut Peer, numbers: std::ops::Range<u64>| {
            for number in numbers {
                publisher.publish(1, "", "orders", &number.to_string());
            }
        };
        publish(&mut publisher, confirmed..confirmed + ROUND / 2);
        cluster.nodes[leader].kill();
        publish(&mut publisher, confirmed + ROUND / 2..confirmed + ROUND);
        for number in next..confirmed + ROUND {
            expect(&mut reader, 2, number..=number);
            reader.ack(2, number - next + 1);
        }
        publisher.confirmed(1, ROUND);
        confirmed += ROUND;
        next = confirmed;
        cluster.nodes[leader].start_again();
        cluster.all_print(&[leader], &["await_online_nodes", "3"], "");
    }
    let mut peer = cluster.nodes[0].peer();
    read(&mut peer, 2, 2000, [(OFFSET, text("first"))]);
    expect(&mut peer, 2, 0..confirmed);
}

#[test]
fn all_nodes_apply_the_leaders_retention() {
    let mut cluster = Cluster::start();
    let mut peer = cluster.nodes[0].peer();
    let arguments = table([
        ("x-queue-type", text("stream")),
        ("x-max-length-bytes", FieldValue::I32(400_000)),
        ("x-stream-max-segment-size-bytes", FieldValue::I32(100_000)),
    ]);
    peer.declare(1, &Queue { arguments, ..Queue::durable("orders") });
    cluster.all_print(&[1, 2], &["list_queues"], "orders");
    peer.select_confirms(1);
    for number in 0..40 {
        peer.publish(1, "", "orders", &format!("{number:030000}"));
        // One by one, so that segments are as large as they should be.
        expect_method!(peer, 1, Method::BasicAck { .. });
    }
    drop(peer);
    let oldest = |cluster: &Cluster, running: &[usize]| {
        let mut peer = cluster.nodes[running[0]].peer();
        read(&mut peer, 2, 1, [(OFFSET, text("first"))]);
        peer.message(2).text().parse::<u64>().unwrap()
    };
    // The last removal is committed after the confirm of the message that caused it. 14 messages reach the limit,
    // and a segment has 4.
    let first = eventually(|| Some(oldest(&cluster, &[0, 1, 2])).filter(|first| *first >= 24));
    assert_eq!(first, 24);
    let leader = cluster.leader(&[0, 1, 2]);
    cluster.nodes[leader].kill();
    let running: Vec<_> = (0..3).filter(|node| *node != leader).collect();
    assert_eq!(oldest(&cluster, &running), first);
}

#[test]
fn one_reader_of_a_group_is_active_in_the_whole_cluster() {
    let (cluster, mut peers) = cluster_with_stream();
    publish(&mut peers[0], 0..10);
    let group = [
        (OFFSET, text("first")),
        (NAME, text("group")),
        ("x-single-active-consumer", FieldValue::Bool(true)),
    ];
    read(&mut peers[1], 2, 4, group.clone());
    expect(&mut peers[1], 2, 0..4);
    read(&mut peers[2], 2, 4, group.clone());
    peers[1].send(2, &Method::BasicAck { delivery_tag: 3, multiple: true });
    expect(&mut peers[1], 2, 4..7);
    peers[2].expect_quiet(2);
    cluster.all_print(&[0], &["list_stream_tracking", "orders"], "group\t3");
    peers.remove(1).close();
    expect(&mut peers[1], 2, 3..7);
}

#[test]
fn followers_keep_streams_within_their_cache() {
    let cluster = Cluster::start_with(stream_cache::with_small_cache);
    let sent = stream_cache::fill(&mut cluster.nodes[0].peer(), 16);
    cluster.nodes.iter().for_each(|node| stream_cache::await_paged_out(node, sent));
}
