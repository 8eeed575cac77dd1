//! Every node shows and controls the whole cluster.

use std::time::{Duration, Instant};

use posthouse_mqtt::packet::{Kind, Qos, Version};
use posthouse_testkit::calls::Consume;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{
    Broker, FieldValue, Handshake, HttpClient, MqttPeer, Peer, Queue, TIMEOUT, program, table, text,
};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::queues::schedules::{now_ms, schedule};
use crate::cluster::replication::replicated::quorum;
use crate::cluster::{Cluster, name, publish};
use crate::management::eventually;

const ALL: [usize; 3] = [0, 1, 2];

/// Waits until a value is as expected.
#[track_caller]
fn becomes(expected: &Value, mut read: impl FnMut() -> Value) {
    let deadline = Instant::now() + TIMEOUT;
    let found = eventually(|| Some(read()).filter(|found| found == expected || Instant::now() >= deadline));
    assert_eq!(found, *expected);
}

/// Waits until each node has this at a JSON pointer of a path.
#[track_caller]
fn all_show(nodes: &[Broker], path: &str, pointer: &str, expected: Value) {
    for node in nodes {
        becomes(&expected, || node.http().ask("GET", path).1.pointer(pointer).cloned().unwrap_or_default());
    }
}

fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

/// Sums the samples of a metric over all labels and nodes.
pub(in crate::cluster) fn metric(nodes: &[Broker], path: &str, name: &str) -> Value {
    let texts: String =
        nodes.iter().map(|node| HttpClient::stranger(node.metrics_address()).text(path).1).collect();
    let lines = texts.lines().filter(|line| line.split([' ', '{']).next() == Some(name));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum::<u64>().into()
}

fn publish_confirmed(node: &Broker, queue: &str, count: u64) {
    let mut peer = node.peer();
    peer.select_confirms(1);
    (0..count).for_each(|_| publish(&mut peer, "", queue, "m"));
    peer.confirmed_up_to(1, count);
    peer.close();
}

fn warnings(node: &Broker, command: &str) -> String {
    let output = program().args(["ctl", "--data-dir"]).arg(node.data_dir()).arg(command).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Adds a user who may log in and connect, and use no queue.
fn add_ann(node: &Broker) -> HttpClient {
    node.ctl(&["add_user", "ann", "a password"]);
    node.ctl(&["set_user_tags", "ann", "management"]);
    node.ctl(&["set_permissions", "ann", "^$", "^$", "^$"]);
    HttpClient::new(node.http_address(), "ann", "a password")
}

#[test]
fn clients_are_listed_watched_and_closed_through_any_node() {
    let cluster = Cluster::start();
    lists_and_closes_connections(&cluster);
    shows_mqtt_clients(&cluster);
    streams_events_and_messages(&cluster.nodes);
    lists_the_tags_of_sole_consumers(&cluster.nodes);
}

fn lists_the_tags_of_sole_consumers(nodes: &[Broker]) {
    let (mut home, mut consumer) = (nodes[0].peer(), nodes[1].peer());
    let arguments = table([("x-single-active-consumer", FieldValue::Bool(true))]);
    home.declare(1, &Queue { arguments, ..Queue::durable("sole-active") });
    home.declare(1, &Queue::durable("sole-exclusive"));
    let active = consumer.consume(1, &Consume::from("sole-active"));
    home.consume(1, &Consume::from("sole-active"));
    let exclusive = consumer.consume(1, &Consume { exclusive: true, ..Consume::from("sole-exclusive") });
    all_show(nodes, "queues?page=1&name=sole", "/items/0/single_active_consumer_tag", json!(active));
    all_show(nodes, "queues?page=1&name=sole", "/items/1/exclusive_consumer_tag", json!(exclusive));
}

fn lists_and_closes_connections(cluster: &Cluster) {
    let nodes = &cluster.nodes[..];
    let (http, ann) = (nodes[0].http(), add_ann(&nodes[0]));
    let mut guests = [1, 2, 2].map(|node| nodes[node].peer());
    let mut of_ann = [1, 2].map(|node| nodes[node].peer_with(&Handshake::plain("ann", "a password")));
    all_show(nodes, "overview", "/object_totals/connections", json!(5));
    all_show(nodes, "channels?page=1&page_size=1", "/total_count", json!(5));
    for order in ["", "sort=user", "sort=peer_port&sort_reverse=true", "sort_reverse=true"] {
        let path = format!("connections?columns=peer_port&{order}");
        let all = http.get(&path);
        all_show(nodes, &format!("{path}&page=2&page_size=2"), "/items", json!([all[2], all[3]]));
    }
    assert_eq!(column(&ann.get("connections"), "node"), json!([name(1), name(2)]));
    assert_eq!(column(&ann.get("channels"), "user"), json!(["ann", "ann"]));
    assert_eq!(ann.get("overview")["object_totals"]["connections"], 2);
    let first = http.get("connections")[0]["name"].as_str().unwrap().replace(' ', "%20").replace('>', "%3E");
    all_show(nodes, &format!("channels/{first}%20(1)"), "/node", json!(name(1)));
    let first = format!("connections/{first}");
    assert_eq!(["GET", "DELETE"].map(|method| ann.ask(method, &first).0), [401; 2]);
    assert_eq!(http.ask("DELETE", "connections/nobody").0, 404);

    let is_closed =
        |peer: &mut Peer, reason: &str| assert!(peer.connection_closed().reply_text.contains(reason));
    assert_eq!(http.clone().with_header("x-reason: by name").ask("DELETE", &first).0, 204);
    is_closed(&mut guests[0], "by name");
    let pids = nodes[0].ctl(&["list_connections", "pid", "node"]);
    let pid = pids.lines().find_map(|line| line.strip_suffix(&format!("\t{}", name(2)))).unwrap();
    nodes[1].ctl(&["close_connection", pid, "by pid"]);
    is_closed(&mut guests[1], "by pid");
    assert_eq!(http.ask("DELETE", "connections/username/ann").0, 204);
    of_ann.iter_mut().for_each(|peer| is_closed(peer, "management API"));
    nodes[0].ctl(&["close_all_connections", "-p", "/", "by vhost"]);
    is_closed(&mut guests[2], "by vhost");

    assert!(http.get(&format!("logs?node={}", name(2))).to_string().contains("by vhost"));
    assert!(http.get(&format!("nodes/{}?memory=true", name(2)))["memory"].is_object());
    assert!(http.get(&format!("auth/attempts/{}/source", name(2))).to_string().contains("ann"));
    assert_eq!(http.ask("GET", "nodes/nobody/memory").0, 404);
}

fn shows_mqtt_clients(cluster: &Cluster) {
    let nodes = &cluster.nodes[..];
    let open = |node: &Broker, id: &str, clean| {
        let mut peer = MqttPeer::open(node.mqtt_address(), &connect(id, Version::V311, clean)).0;
        peer.subscribe(id, Qos::AtLeastOnce);
        peer
    };
    let lamp = open(&nodes[2], "lamp", true);
    all_show(nodes, "mqtt/connections", "/0/node", json!(name(2)));
    all_show(nodes, "mqtt/sessions/%2F", "/0/subscriptions", json!(1));
    all_show(nodes, "mqtt/sessions/%2F/lamp", "/topics/0/filter", json!("lamp"));
    all_show(nodes, "mqtt/subscriptions/%2F", "/0/client_id", json!("lamp"));
    all_show(nodes, "queues?page=1&name=lampqos1", "/items/0/consumers", json!(1));
    all_show(
        nodes,
        "queues/%2F/mqtt-subscription-lampqos1",
        "/consumer_details/0/channel_details/node",
        json!(name(2)),
    );
    all_show(nodes, "queues/%2F/mqtt-subscription-lampqos1/bindings", "/1/routing_key", json!("lamp"));
    all_show(nodes, "exchanges/%2F/amq.topic/bindings/source", "/0/routing_key", json!("lamp"));
    cluster.all_print(&ALL, &["list_bindings"], "lampqos1\tqueue\tlamp");
    for command in ["list_mqtt_connections", "list_mqtt_sessions", "list_queues", "list_consumers"] {
        cluster.all_print(&ALL, &[command], "lamp");
    }
    for node in nodes {
        let (status, exported) = node.http().ask("GET", "definitions");
        assert!(status == 200 && !exported.to_string().contains("mqtt.clients."), "{exported}");
    }
    drop(lamp);
    drop(open(&nodes[1], "lamp", true));
    all_show(nodes, "mqtt/disconnects?columns=unexpected", "", json!([{"unexpected": 2}]));

    let _sessions = ALL.map(|node| {
        let id = format!("meter{node}");
        let (mut meter, mut sender) = (open(&nodes[node], &id, false), open(&nodes[node], "sender", true));
        sender.publish(&id, b"m", Qos::AtLeastOnce, 1);
        sender.acknowledged(Kind::PubAck, 1);
        meter.message();
        meter
    });
    for node in ALL {
        let queue = format!("queues/%2F/mqtt-subscription-meter{node}qos1.cluster");
        all_show(&nodes[..1], &queue, "/message_stats/deliver", json!(1));
    }
    becomes(&json!(3), || metric(nodes, "metrics", "rabbitmq_global_messages_delivered_total"));
}

fn streams_events_and_messages(nodes: &[Broker]) {
    let mut events = nodes[0].http().stream("events?name=queue.created");
    let mut tail = nodes[0].http().stream("exchanges/%2F/amq.fanout/tail");
    let mut ids = Vec::new();
    for node in [2, 0, 1] {
        let mut peer = nodes[node].peer();
        peer.declare(1, &Queue::durable(&format!("q{node}")));
        let event = events.data();
        assert_eq!(event["fields"]["name"], format!("q{node}"));
        assert_eq!(
            (&event["node"], &event["fields"]["user_who_performed_action"]),
            (&json!(name(node)), &json!("guest"))
        );
        ids.push(events.last_id.clone());
        peer.publish(1, "amq.fanout", "", &name(node));
        assert_eq!(tail.data()["payload"], name(node));
    }
    let mut resumed = nodes[2].http().stream(&format!("events?name=queue.created&after={}", ids[0]));
    assert_eq!([(); 2].map(|()| resumed.data()["fields"]["name"].take()), ["q0", "q1"]);
    assert_eq!(nodes[2].http().ask("GET", "events?after=1-x").0, 400);

    let mut peer = nodes[1].peer();
    peer.bind(1, "q1", "amq.rabbitmq.trace", "publish.#");
    nodes[0].ctl(&["trace_on"]);
    publish_confirmed(&nodes[2], "q2", 1);
    peer.await_counts(1, "q1", (1, 0));
}

#[test]
fn totals_problems_and_metrics_count_everything_once() {
    let cluster = Cluster::start();
    let nodes = &cluster.nodes[..];
    let mut peers = ALL.map(|node| nodes[node].peer());
    peers[0].declare(1, &quorum("replicated"));
    peers[1].declare(1, &Queue::durable("classic"));
    peers[2].declare(1, &Queue::durable("idle"));
    peers[0].consume(1, &Consume::from("idle"));
    for node in nodes {
        for (queue, count) in [("replicated", 30), ("classic", 3)] {
            publish_confirmed(node, queue, count);
        }
    }
    all_show(
        nodes,
        "overview?lengths_age=5&lengths_incr=1",
        "/queue_totals/messages_details/samples/0/sample",
        json!(99),
    );
    all_show(nodes, "overview", "/object_totals/queues", json!(3));
    cluster.all_print(
        &ALL,
        &["status"],
        "\nconnections: 3\nchannels: 3\nqueues: 3\nconsumers: 1\nmessages_ready: 99\n",
    );
    cluster.all_print(&[0, 2], &["status"], "node_connections: 1\nnode_messages: 90\n");
    all_show(nodes, "overview", "/object_totals/consumers", json!(1));
    all_show(nodes, "vhosts", "/0/message_stats/publish", json!(99));
    all_show(nodes, "exchanges/%2F", "/0/message_stats/publish_in", json!(99));
    all_show(
        nodes,
        "queues/%2F/classic?lengths_age=5&lengths_incr=1",
        "/messages_details/samples/0/sample",
        json!(9),
    );
    let longest = json!([{"name": "replicated"}, {"name": "classic"}]);
    all_show(nodes, "queues?only=no_consumer&sort=messages&sort_reverse=true&columns=name", "", longest);
    all_show(nodes, "problems", "/0/count", json!(2));
    peers.iter_mut().for_each(|peer| publish(peer, "", "nowhere", "m"));
    all_show(nodes, "problems", "/1/exchanges", json!([{"name": "", "messages": 3}]));
    for path in ["metrics", "metrics/per-object"] {
        for (name, sum) in [
            ("rabbitmq_queue_messages", 99),
            ("rabbitmq_queue_messages_published_total", 99),
            ("rabbitmq_queues", 3),
            ("rabbitmq_queues_created_total", 3),
            ("rabbitmq_queue_consumers", 1),
            ("rabbitmq_global_consumers", 1),
        ] {
            assert_eq!(metric(nodes, path, name), sum, "{path}: {name}");
        }
    }
    shows_dead_letters_and_scheduled_messages(&cluster, &mut peers);
}

fn shows_dead_letters_and_scheduled_messages(cluster: &Cluster, peers: &mut [Peer]) {
    let nodes = &cluster.nodes[..];
    let arguments = table([("x-dead-letter-exchange", text("amq.fanout"))]);
    peers[2].declare(1, &Queue { arguments, ..Queue::durable("work") });
    peers[2].bind(1, "classic", "amq.fanout", "");
    publish_confirmed(&nodes[2], "work", 1);
    let reject = json!({"count": 1, "ackmode": "reject_requeue_false", "encoding": "auto"});
    assert_eq!(nodes[2].http().send("POST", "queues/%2F/work/get", &reject).0, 200);
    all_show(nodes, "dead-letters?columns=name", "", json!([{"name": "classic"}]));
    assert_eq!(add_ann(&nodes[0]).get("dead-letters"), json!([]));

    peers.iter_mut().for_each(|peer| schedule(peer, "classic", now_ms() + 3_600_000, "later"));
    cluster.all_print(&ALL, &["list_vhosts", "name", "messages_scheduled"], "/\t3");
    let http = nodes[0].http();
    for left in [3, 2, 1] {
        let ids = column(&http.get("scheduled/%2F"), "id");
        assert_eq!(ids.as_array().unwrap().len(), left);
        assert_eq!(
            http.ask("DELETE", &format!("scheduled/%2F/{}", ids[0].as_str().unwrap())).1["messages"],
            1
        );
    }
}

#[test]
fn silent_nodes_are_named_and_their_queues_are_down() {
    let mut cluster = Cluster::start();
    cluster.nodes[2].peer().declare(1, &Queue::durable("orders"));
    cluster.nodes[0].peer().declare(1, &quorum("replicated"));
    publish_confirmed(&cluster.nodes[2], "orders", 5);
    let http = cluster.nodes[0].http();
    assert!(!http.call("GET", "connections", None).head.contains("x-silent-nodes"));

    cluster.nodes[2].process().signal(Signal::STOP);
    std::thread::scope(|scope| {
        for path in [
            "overview",
            "connections",
            "consumers",
            "queues",
            "queues/%2F/orders",
            "problems",
            "nodes",
            "replicas",
        ] {
            let http = &http;
            scope.spawn(move || {
                let began = Instant::now();
                let answer = http.call("GET", path, None);
                // A second, and time for a busy machine; the link to a paused node lasts five.
                assert!(began.elapsed() < Duration::from_secs(4), "{path}: {:?}", began.elapsed());
                assert!(
                    answer.status == 200 && answer.head.contains("x-silent-nodes: rabbit-3@test"),
                    "{answer:?}"
                );
            });
        }
    });
    cluster.nodes[2].kill();
    let nodes = &cluster.nodes[..2];
    publish_confirmed(&nodes[0], "orders", 3);
    publish_confirmed(&nodes[1], "orders", 4);
    let down = json!({"state": "down", "messages_buffered": 7});
    all_show(nodes, "queues/%2F/orders?columns=state,messages,messages_buffered", "", down.clone());
    all_show(nodes, "queues?columns=state,messages,messages_buffered", "/0", down);
    cluster.all_print(&[0, 1], &["list_queues", "state", "messages", "messages_buffered"], "down\t\t7");
    all_show(nodes, "problems", "/0/node", json!(name(2)));
    all_show(
        nodes,
        "problems",
        "/1/queues",
        json!([{"vhost": "/", "name": "orders", "messages_buffered": 7}]),
    );
    assert_eq!(metric(&nodes[..1], "metrics", "posthouse_messages_buffered"), 3);
    assert_eq!(http.ask("GET", &format!("nodes/{}/memory", name(2))).0, 503);
    assert!(warnings(&nodes[0], "list_connections").contains(&name(2)));
    assert!(warnings(&nodes[0], "status").contains(&name(2)));
    assert!(!warnings(&nodes[0], "cluster_status").contains("majority"));

    cluster.nodes[1].kill();
    let outages = json!(["no_majority", "node_down", "node_down", "queues_down"]);
    becomes(&outages, || column(&http.get("problems"), "problem"));
    assert_eq!(http.get("overview")["silent_nodes"], json!([name(1), name(2)]));
    all_show(&cluster.nodes[..1], "queues/%2F/replicated", "/state", json!("down"));
    assert!(warnings(&cluster.nodes[0], "cluster_status").contains("cannot reach a majority of the cluster"));
}
