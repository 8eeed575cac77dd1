//! Responses have the field names and types that RabbitMQ's tools read.

use posthouse_testkit::{Broker, Consume, Peer, Queue};
use serde_json::{Value, json};

use crate::management::{broker, eventually};

/// Checks that an answer has the fields of an example, and values of the same type in them. Each element of a list is
/// like the first one of the example's; null stands for anything.
#[track_caller]
fn expect_like(answer: &Value, example: &Value) {
    let problems = differences(answer, example, "");
    assert!(problems.is_empty(), "{problems:#?} in {answer:#}");
}

fn differences(answer: &Value, example: &Value, path: &str) -> Vec<String> {
    match (answer, example) {
        (_, Value::Null)
        | (Value::Bool(_), Value::Bool(_))
        | (Value::Number(_), Value::Number(_))
        | (Value::String(_), Value::String(_)) => Vec::new(),
        (Value::Array(answers), Value::Array(examples)) => {
            let pairs = answers.iter().flat_map(|answer| examples.first().map(|example| (answer, example)));
            pairs.flat_map(|(answer, example)| differences(answer, example, &format!("{path}[]"))).collect()
        }
        (Value::Object(answer), Value::Object(example)) => {
            let fields = example.iter().flat_map(|(name, example)| match answer.get(name) {
                Some(answer) => differences(answer, example, &format!("{path}.{name}")),
                None => vec![format!("{path}.{name} is missing")],
            });
            fields.collect()
        }
        _ => vec![format!("{path}: expected something like {example}, got {answer}")],
    }
}

/// An example of counts with their rates.
fn counts(names: &[&str]) -> Value {
    let fields = names
        .iter()
        .flat_map(|name| [((*name).to_owned(), json!(0)), (format!("{name}_details"), json!({"rate": 0.0}))]);
    Value::Object(fields.collect())
}

/// A connection that consumes from one of these queues, and the broker.
fn busy() -> (Broker, Peer) {
    let broker = broker();
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("work"));
    peer.bind(1, "work", "amq.topic", "a.#");
    for body in ["1", "2", "3"] {
        peer.publish(1, "amq.topic", "a.b", body);
    }
    peer.counts(1, "work");
    peer.open_channel(2);
    peer.prefetch(2, 2, false);
    peer.consume(2, &Consume { consumer_tag: "worker", ..Consume::from("work") });
    peer.message(2);
    peer.message(2);
    (broker, peer)
}

const EVENTS: [&str; 9] = [
    "publish",
    "deliver",
    "deliver_no_ack",
    "get",
    "get_no_ack",
    "get_empty",
    "deliver_get",
    "redeliver",
    "ack",
];
const LENGTHS: [&str; 3] = ["messages", "messages_ready", "messages_unacknowledged"];

#[test]
fn fresh_broker_has_all_that_monitoring_reads() {
    let broker = broker();
    let http = broker.http();
    let overview = http.get("overview");
    expect_like(
        &overview,
        &json!({
            "management_version": "", "rates_mode": "", "exchange_types": [{"name": "", "enabled": true}],
            "product_version": "", "product_name": "", "rabbitmq_version": "", "cluster_name": "",
            "erlang_version": "", "node": "", "statistics_db_event_queue": 0,
            "object_totals": {"connections": 0, "channels": 0, "exchanges": 0, "queues": 0, "consumers": 0},
            "listeners": [{"node": "", "protocol": "", "ip_address": "", "port": 0, "tls": false}],
            "contexts": [{"node": "", "description": "", "path": "", "port": ""}],
        }),
    );
    expect_like(&overview["queue_totals"], &counts(&LENGTHS));
    expect_like(&overview["message_stats"], &counts(&EVENTS));
    let publishing = ["publish", "confirm", "return_unroutable", "drop_unroutable"];
    expect_like(&overview["message_stats"], &counts(&publishing));
    let churn = ["connection_created", "connection_closed", "channel_created", "channel_closed"];
    expect_like(&overview["churn_rates"], &counts(&churn));
    expect_like(&overview["churn_rates"], &counts(&["queue_declared", "queue_created", "queue_deleted"]));

    let node = &http.get("nodes")[0];
    expect_like(
        node,
        &json!({
            "name": "", "type": "", "running": true, "being_drained": false, "os_pid": "", "uptime": 0,
            "run_queue": 0, "processors": 0, "mem_alarm": false, "disk_free_alarm": false, "disk_free": 0,
            "disk_free_limit": 0, "rates_mode": "", "partitions": [], "enabled_plugins": [""],
            "applications": [{"name": "", "version": ""}], "auth_mechanisms": [{"name": ""}],
        }),
    );
    // Programs divide by the totals, and take 0 for a number that is missing.
    for field in [
        "mem_used",
        "mem_limit",
        "fd_used",
        "fd_total",
        "sockets_used",
        "sockets_total",
        "proc_used",
        "proc_total",
    ] {
        assert!(node[field].as_u64().is_some_and(|number| number > 0), "{field}: {}", node[field]);
    }
    let name = node["name"].as_str().unwrap();
    assert!(name.starts_with("rabbit@") && !name.contains('.'), "{name}");
    let memory = http.get(&format!("nodes/{name}?memory=true"));
    expect_like(&memory["memory"], &json!({"queue_procs": 0, "strategy": "", "total": {"rss": 0}}));
}

#[test]
fn queue_in_use() {
    let (broker, _peer) = busy();
    let http = broker.http();
    let queue = http.get("queues/%2F/work");
    let definition = json!({
        "name": "", "vhost": "", "type": "", "durable": true, "auto_delete": false, "exclusive": false,
        "arguments": {}, "node": "", "state": "", "consumers": 0, "memory": 0, "policy": null,
    });
    expect_like(&queue, &definition);
    expect_like(&queue, &counts(&LENGTHS));
    expect_like(&queue["message_stats"], &counts(&EVENTS));
    assert_eq!((&queue["messages"], &queue["messages_unacknowledged"]), (&json!(3), &json!(2)));
    eventually(|| (http.get("queues/%2F/work")["delay"]["length"] == 3).then_some(()));
    expect_like(&http.get("queues")[0], &definition);
    assert_eq!(http.get("queues/%2F")[0]["messages_ready"], json!(1));
    let cheap = &http.get("queues?disable_stats=true&enable_queue_totals=true")[0];
    assert_eq!((&cheap["messages"], &cheap["message_stats"]), (&json!(3), &Value::Null));
}

#[test]
fn sizes_of_messages_have_the_names_of_rabbitmq() {
    let (broker, _peer) = busy();
    let http = broker.http();
    let publish = |payload: &str, properties: Value| {
        let message = json!({
            "routing_key": "work", "payload": payload, "payload_encoding": "string", "properties": properties,
        });
        http.send("POST", "exchanges/%2F/amq.default/publish", &message);
    };
    publish(&"x".repeat(1_000), json!({"delivery_mode": 2}));
    let queue = http.get("queues/%2F/work");
    // In memory nothing survives a restart, but the nodes of a cluster have a log.
    let stored = i32::from(broker.is_balanced());
    let sizes = [
        ("message_bytes", 1_003),
        ("message_bytes_ready", 1_001),
        ("message_bytes_unacknowledged", 2),
        ("message_bytes_persistent", 1_000 * stored),
        ("message_bytes_ram", 1_003),
        ("messages_persistent", stored),
        ("messages_ram", 4),
    ];
    for (field, bytes) in sizes {
        assert_eq!(queue[field], bytes, "{field}");
    }
    let columns = sizes.map(|(field, _)| field).join(",");
    let listed = broker.ctl(&["list_queues", &columns]);
    assert_eq!(listed.lines().last(), Some(sizes.map(|(_, bytes)| bytes.to_string()).join("\t").as_str()));
    let metric = |line: &str| {
        eventually(|| http.text("metrics").1.contains(&format!("\n{line}\n")).then_some(()));
    };
    metric("rabbitmq_queue_messages_bytes 1003");
    metric("rabbitmq_queue_messages_ready_bytes 1001");
    metric("rabbitmq_queue_messages_unacked_bytes 2");
    http.send("PUT", "queues/%2F/dated", &json!({}));
    assert_eq!(http.get("queues/%2F/dated")["head_message_timestamp"], Value::Null);
    let dated = json!({
        "routing_key": "dated", "payload": "", "payload_encoding": "string", "properties": {"timestamp": 1_700_000_000},
    });
    http.send("POST", "exchanges/%2F/amq.default/publish", &dated);
    assert_eq!(http.get("queues/%2F/dated")["head_message_timestamp"], 1_700_000_000);
    http.send("PUT", "queues/%2F/log", &json!({"durable": true, "arguments": {"x-queue-type": "stream"}}));
    assert_eq!(
        http.get("queues/%2F/log").get("message_bytes"),
        None,
        "consumers of a stream each have their own left"
    );
}

#[test]
fn connection_with_its_channels_and_consumers() {
    let (broker, _peer) = busy();
    let http = broker.http();
    let connection = &http.get("connections")[0];
    expect_like(
        connection,
        &json!({
            "name": "", "node": "", "protocol": "", "user": "", "vhost": "", "connected_at": 0, "state": "",
            "channels": 0, "channel_max": 0, "frame_max": 0, "timeout": 0, "auth_mechanism": "", "type": "",
            "peer_host": "", "peer_port": 0, "host": "", "port": 0, "ssl": false, "client_properties": {},
        }),
    );
    expect_like(connection, &counts(&["recv_oct", "send_oct"]));
    assert_eq!(connection["auth_mechanism"], "PLAIN");
    eventually(|| http.get("connections")[0]["recv_oct"].as_u64().filter(|bytes| *bytes > 100));
    let of = |client: &str| http.get(&format!("channels?client={client}")).as_array().unwrap().len();
    assert_eq!((of("GUEST"), of("nobody")), (http.get("channels").as_array().unwrap().len(), 0));
    let channel = &http.get("channels?sort=number")[1];
    expect_like(
        channel,
        &json!({
            "number": 0, "name": "", "vhost": "", "state": "", "consumer_count": 0, "confirm": false,
            "transactional": false, "prefetch_count": 0, "messages_unacknowledged": 0, "user": "",
            "messages_unconfirmed": 0, "connection_details": {"name": "", "peer_host": "", "peer_port": 0},
        }),
    );
    assert_eq!((&channel["number"], &channel["messages_unacknowledged"]), (&json!(2), &json!(2)));
    let consumer = json!({
        "consumer_tag": "", "active": true, "ack_required": true, "prefetch_count": 0, "exclusive": false,
        "arguments": {}, "consumer_timeout": 0, "activity_status": "", "queue": {"name": "", "vhost": ""},
        "channel_details": {"name": "", "connection_name": "", "number": 0, "user": ""},
    });
    expect_like(&http.get("consumers/%2F")[0], &consumer);
    expect_like(&http.get("queues/%2F/work")["consumer_details"][0], &consumer);
    let channel_path = channel["name"].as_str().unwrap().replace(' ', "%20").replace('>', "%3E");
    expect_like(&http.get(&format!("channels/{channel_path}"))["consumer_details"][0], &consumer);
}

#[test]
fn exchanges_and_bindings() {
    let (broker, _peer) = busy();
    let http = broker.http();
    let exchange = json!({
        "name": "", "vhost": "", "type": "", "durable": true, "auto_delete": false, "internal": false,
        "arguments": {},
    });
    let exchanges = http.get("exchanges");
    expect_like(&exchanges[0], &exchange);
    assert!(exchanges.as_array().unwrap().iter().any(|exchange| exchange["name"] == ""));
    assert_eq!(http.get("exchanges/%2F/amq.default")["type"], "direct");
    let expected = json!({
        "source": "amq.topic", "vhost": "/", "destination": "work", "destination_type": "queue",
        "routing_key": "a.#", "arguments": {}, "properties_key": "a.%23",
    });
    let lists = [
        "exchanges/%2F/amq.topic/bindings/source",
        "bindings/%2F/e/amq.topic/q/work",
        "bindings?sort=source&sort_reverse=true",
        "queues/%2F/work/bindings?sort=source&sort_reverse=true",
    ];
    for list in lists {
        assert_eq!(http.get(list)[0], expected, "{list}");
    }
    // As it is in the list, and quoted for a path.
    for key in ["a.%23", "a.%2523"] {
        assert_eq!(http.get(&format!("bindings/%2F/e/amq.topic/q/work/{key}")), expected);
    }
}

#[test]
fn lists_come_in_pages() {
    let broker = broker();
    let mut peer = broker.peer();
    for queue in ["b1", "a1", "a2", "a3"] {
        peer.declare(1, &Queue::named(queue));
    }
    peer.publish(1, "", "a2", "x");
    peer.counts(1, "a2");
    let http = broker.http();
    // As KEDA asks.
    let page = http.get("queues/%2F?page=1&use_regex=true&pagination=false&name=%5EA&page_size=2");
    let of_page = |field: &str| page[field].as_u64().unwrap();
    let numbers =
        ["filtered_count", "total_count", "item_count", "page", "page_count", "page_size"].map(of_page);
    assert_eq!(numbers, [3, 4, 2, 1, 2, 2]);
    let names = |list: &Value| -> Vec<String> {
        list.as_array().unwrap().iter().map(|queue| queue["name"].as_str().unwrap().to_owned()).collect()
    };
    assert_eq!(names(&page["items"]), ["a1", "a2"]);
    assert_eq!(names(&http.get("queues?sort=name&sort_reverse=true&columns=name")), ["b1", "a3", "a2", "a1"]);
    assert_eq!(http.get("queues?columns=name,none.x")[0], json!({"name": "a1"}));
    let (status, answer) = http.ask("GET", "queues?page=9");
    assert_eq!((status, &answer["error"]), (400, &json!("page_out_of_range")));
}

#[test]
fn replicas_exist_on_every_node_and_cannot_be_removed() {
    let broker = broker();
    let http = broker.http();
    http.send("PUT", "queues/%2F/q", &json!({"durable": true, "arguments": {"x-queue-type": "quorum"}}));
    let own = http.get("nodes")[0]["name"].as_str().unwrap().to_owned();
    for (node, added, removed) in [(own.as_str(), 204, 400), ("rabbit@nosuch", 400, 204)] {
        let status = |method, path: &str| {
            http.send(method, &format!("queues/quorum/{path}"), &json!({"node": node})).0
        };
        assert_eq!(status("POST", "%2F/q/replicas/add"), added);
        assert_eq!(status("POST", &format!("replicas/on/{node}/grow")), added);
        assert_eq!(status("DELETE", "%2F/q/replicas/delete"), removed);
        assert_eq!(status("DELETE", &format!("replicas/on/{node}/shrink")), removed);
        assert_eq!(status("POST", "%2F/nosuch/replicas/add"), 404);
    }
}

#[test]
fn rabbitmqs_other_names_and_views_are_served() {
    let broker = broker();
    let http = broker.http();
    let node = http.get("nodes")[0]["name"].as_str().unwrap().to_owned();
    let stream = json!({"vhost": "/", "name": "s", "durable": true, "arguments": {"x-queue-type": "stream"}});
    assert_eq!(http.send("POST", "all-configuration", &json!({"queues": [stream]})).0, 204);
    assert_eq!(http.get("all-configuration")["queues"][0]["name"], "s");
    assert_eq!(http.get("stream/%2F/s/tracking"), json!({"offsets": {}, "writers": {}}));
    let stream = http.get("queues/%2F/s");
    assert_eq!(stream["readers"], json!({(stream["leader"].as_str().unwrap()): 0}));
    let memory = &http.get(&format!("nodes/{node}/memory/relative"))["memory"];
    assert!(memory["total"] == 100 && memory["atom"] == 0 && memory["other_proc"].is_u64(), "{memory}");
    assert_eq!(http.get("health/checks/protocol-listener/prometheus")["status"], "ok");
}

#[test]
fn queue_names_its_exclusive_consumer() {
    let broker = broker();
    let mut peer = broker.peer();
    for (queue, exclusive) in [("shared", false), ("single", true)] {
        peer.declare(1, &Queue::durable(queue));
        let tag = peer.consume(1, &Consume { queue, exclusive, ..Consume::default() });
        let shown = broker.http().get(&format!("queues/%2F/{queue}"));
        assert_eq!(shown.get("exclusive_consumer_tag"), Some(&json!(exclusive.then_some(tag))));
    }
}
