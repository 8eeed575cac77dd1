//! MQTT clients as operators see them.

use posthouse_mqtt::packet::{Kind, PublishHead, Qos, Version, write_connect};
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{HttpClient, MqttPeer};
use serde_json::{Value, json};

use crate::management::{broker, eventually};
use crate::mqtt::durable_queue;

#[test]
fn sessions_are_shown_while_clients_are_absent_and_can_be_deleted() {
    let broker = broker();
    let (mut peer, _) = MqttPeer::open(broker.mqtt_address(), &connect("thermometer", Version::V311, false));
    peer.subscribe("rooms/+/temp", Qos::AtLeastOnce);
    let row =
        broker.ctl(&["list_mqtt_connections", "-s", "client_id", "protocol", "subscriptions", "clean_sess"]);
    assert_eq!(row, "thermometer\tMQTT 3.1.1\t1\tfalse\n");
    let http = broker.http();
    let connection = &http.get("connections?client=thermo")[0];
    assert_eq!((&connection["client_id"], &connection["user"]), (&json!("thermometer"), &json!("guest")));
    const SESSION: &str = "mqtt/sessions/%2F/thermometer";
    assert_eq!(http.ask("DELETE", SESSION).0, 404, "its client is connected");
    peer.disconnect();
    let (mut publisher, _) = MqttPeer::open(broker.mqtt_address(), &connect("p", Version::V5, true));
    publisher.publish("rooms/kitchen/temp", b"21", Qos::AtLeastOnce, 1);
    publisher.acknowledged(Kind::PubAck, 1);
    let session = eventually(|| Some(http.get(SESSION)).filter(|session| session["connected"] == false));
    assert_eq!((&session["messages"], &session["durable"]), (&json!(1), &json!(true)));
    assert_eq!(session["topics"][0]["filter"], "rooms/+/temp");
    assert_eq!(http.get("problems"), json!([]), "its messages wait for the device, not for a consumer");
    assert_eq!(session["last_disconnect"]["reason"], "the client disconnected");
    assert_eq!(http.get("mqtt/sessions/%2F?absent_for=100"), json!([]));
    let listed = broker.ctl(&["list_mqtt_sessions", "-s", "--min-messages", "1", "client_id", "messages"]);
    assert_eq!(listed, "thermometer\t1\n");
    broker.ctl(&["delete_mqtt_sessions", "--client", "thermo", "--absent-for", "0"]);
    assert_eq!(http.ask("GET", SESSION).0, 404);
}

#[test]
fn only_groups_are_missed_and_topics_may_have_no_subscriber() {
    let broker = broker();
    let http = broker.http();
    let (mut device, _) = MqttPeer::open(broker.mqtt_address(), &connect("d", Version::V311, false));
    let (mut worker, _) = MqttPeer::open(broker.mqtt_address(), &connect("w", Version::V311, false));
    let (mut publisher, _) = MqttPeer::open(broker.mqtt_address(), &connect("p", Version::V5, true));
    let mut publish = |topic: &str| {
        publisher.publish(topic, b"x", Qos::AtLeastOnce, 1);
        publisher.acknowledged(Kind::PubAck, 1);
    };
    device.subscribe("t", Qos::AtLeastOnce);
    publish("t");
    let id = device.message().id;
    device.acknowledge(Kind::PubAck, id);
    device.disconnect();
    worker.subscribe("$share/workers/t", Qos::AtLeastOnce);
    worker.disconnect();
    publish("nowhere");
    publish("t");
    let named = || {
        let page = http.get("queues?page=1&only=no_consumer");
        page["items"].as_array().unwrap().iter().map(|queue| queue["name"].clone()).collect::<Vec<_>>()
    };
    eventually(|| (named() == [durable_queue(&broker, "mqtt-subscription-$share/workers/t")]).then_some(()));
    let counted = || http.get("overview")["message_stats"]["drop_unroutable"] == 1;
    eventually(|| counted().then_some(()));
    let problems = || -> Vec<Value> {
        http.get("problems").as_array().unwrap().iter().map(|found| found["problem"].clone()).collect()
    };
    assert_eq!(problems(), ["no_consumer"]);
    broker.peer().publish(1, "amq.topic", "nowhere", "x");
    eventually(|| (problems() == ["no_consumer", "unroutable"]).then_some(()));
    let blamed = json!([{"name": "amq.topic", "messages": 1}]);
    assert_eq!(http.get("problems")[1]["exchanges"], blamed, "without those of the device");
    assert_eq!(http.get("overview")["delay"]["longest_ms"], 0, "a device that is away delays nothing");
}

#[test]
fn messages_for_absent_clients_count_as_no_delay() {
    let broker = broker();
    let (mut device, _) = MqttPeer::open(broker.mqtt_address(), &connect("d", Version::V311, false));
    device.subscribe("t", Qos::AtLeastOnce);
    device.disconnect();
    let (mut publisher, _) = MqttPeer::open(broker.mqtt_address(), &connect("p", Version::V5, true));
    publisher.publish("t", b"x", Qos::AtLeastOnce, 1);
    publisher.acknowledged(Kind::PubAck, 1);
    let scraped = eventually(|| {
        let (_, text) = broker.http().text("metrics");
        text.contains("\nrabbitmq_queue_messages_ready 1\n").then_some(text)
    });
    assert!(scraped.contains("\nposthouse_queue_delay_seconds_max 0\n"), "{scraped}");
}

#[test]
fn absent_sessions_are_deleted_by_filter() {
    let broker = broker();
    let http = broker.http();
    for id in ["north-1", "north-2", "south-1"] {
        let (mut peer, _) = MqttPeer::open(broker.mqtt_address(), &connect(id, Version::V311, false));
        peer.subscribe("t", Qos::AtLeastOnce);
        peer.disconnect();
    }
    let (mut here, _) = MqttPeer::open(broker.mqtt_address(), &connect("north-3", Version::V311, false));
    here.subscribe("t", Qos::AtLeastOnce);
    let ids = |query: &str| -> Vec<Value> {
        let page = http.get(&format!("mqtt/sessions/%2F?page=1&{query}"));
        page["items"].as_array().unwrap().iter().map(|row| row["client_id"].clone()).collect()
    };
    eventually(|| (ids("absent_for=0").len() == 3).then_some(()));
    assert_eq!(ids("client=north&sort_reverse=true"), ["north-3", "north-2", "north-1"]);
    let connected = http.get("mqtt/connections");
    assert_eq!((connected.as_array().unwrap().len(), &connected[0]["client_id"]), (1, &json!("north-3")));
    http.send("PUT", "users/app", &json!({"password": "app", "tags": "management"}));
    http.send("PUT", "permissions/%2F/app", &json!({"configure": "north-1", "write": "", "read": ""}));
    let app = HttpClient::new(broker.http_address(), "app", "app");
    assert_eq!(app.ask("DELETE", "mqtt/sessions/%2F?client=north").0, 401);
    assert_eq!(app.get("mqtt/connections"), json!([]), "it is another user's");
    assert_eq!(http.ask("DELETE", "mqtt/sessions/%2F").0, 400, "that would be all");
    assert_eq!(http.ask("DELETE", "mqtt/sessions/%2F?client=north"), (200, json!({"sessions": 2})));
    assert_eq!(ids(""), ["north-3", "south-1"]);
}

#[test]
fn subscriptions_are_found_by_topic() {
    let broker = broker();
    let (mut peer, _) = MqttPeer::open(broker.mqtt_address(), &connect("c", Version::V5, true));
    for (filter, qos) in
        [("rooms/+/temp", Qos::ExactlyOnce), ("rooms/#", Qos::AtMostOnce), ("other", Qos::AtLeastOnce)]
    {
        peer.subscribe(filter, qos);
    }
    let found = |query: &str| {
        let rows = broker.http().get(&format!("mqtt/subscriptions/%2F?{query}"));
        let pair = |row: &Value| (row["filter"].as_str().unwrap().to_owned(), row["qos"].as_u64().unwrap());
        rows.as_array().unwrap().iter().map(pair).collect::<Vec<_>>()
    };
    let [temp, rooms] = [("rooms/+/temp".to_owned(), 2), ("rooms/#".to_owned(), 0)];
    assert_eq!(found("topic=rooms/a/temp"), [rooms.clone(), temp]);
    assert_eq!(found("topic=rooms/a&client=c"), [rooms]);
    assert_eq!((found("client=x").len(), found("").len(), found("count=1").len()), (0, 3, 1));
}

#[test]
fn retained_messages_are_a_tree_of_topics() {
    let broker = broker();
    let http = broker.http();
    let (mut peer, _) = MqttPeer::open(broker.mqtt_address(), &connect("p", Version::V311, true));
    for topic in ["rooms/kitchen/temp", "rooms/kitchen", "rooms/hall/temp", "/x", "top"] {
        let head = PublishHead { topic, qos: Qos::AtLeastOnce, id: 1, retain: true, dup: false };
        peer.publish_with(head, b"21", |_| {});
        peer.acknowledged(Kind::PubAck, 1);
    }
    let shown = |query: &str| {
        let rows = http.get(&format!("mqtt/retained/%2F?{query}"));
        let row = |row: &Value| (row["topic"].as_str().unwrap().to_owned(), row["payload_bytes"].as_u64());
        rows.as_array().unwrap().iter().map(row).collect::<Vec<_>>()
    };
    let row = |topic: &str, bytes| (topic.to_owned(), bytes);
    assert_eq!(shown(""), [row("", None), row("rooms", None), row("top", Some(2))]);
    assert_eq!(shown("below="), [row("/x", Some(2))]);
    assert_eq!(shown("below=rooms"), [row("rooms/hall", None), row("rooms/kitchen", Some(2))]);
    assert_eq!(shown("after=rooms"), [row("top", Some(2))]);
    assert_eq!(shown("matching=rooms/%2B/temp&count=1"), [row("rooms/hall/temp", Some(2))]);
    const KITCHEN: &str = "mqtt/retained/%2F/rooms%2Fkitchen";
    let message = http.get(KITCHEN);
    assert_eq!((&message["payload"], &message["routing_key"]), (&json!("21"), &json!("rooms.kitchen")));
    http.send("PUT", "users/app", &json!({"password": "app", "tags": "management"}));
    http.send("PUT", "permissions/%2F/app", &json!({"configure": "", "write": "", "read": ".*"}));
    http.send(
        "PUT",
        "topic-permissions/%2F/app",
        &json!({"exchange": "amq.topic", "write": "", "read": "^rooms"}),
    );
    let app = HttpClient::new(broker.http_address(), "app", "app");
    let statuses = ["", "?below=rooms", "/top", "/rooms%2Fkitchen"];
    let statuses = statuses.map(|path| app.ask("GET", &format!("mqtt/retained/%2F{path}")).0);
    assert_eq!((statuses, app.ask("DELETE", KITCHEN).0), ([401, 200, 401, 200], 401));
    assert_eq!((http.ask("DELETE", KITCHEN).0, http.ask("DELETE", KITCHEN).0), (204, 404));
    assert_eq!(http.ask("GET", KITCHEN).0, 404);
    let (mut late, _) = MqttPeer::open(broker.mqtt_address(), &connect("late", Version::V311, true));
    late.subscribe("rooms/kitchen/#", Qos::AtMostOnce);
    assert_eq!(late.message().topic, "rooms/kitchen/temp");
}

#[test]
fn disconnected_clients_are_listed_with_the_reason() {
    let broker = broker();
    let twin = connect("twin", Version::V5, true);
    let (first, _) = MqttPeer::open(broker.mqtt_address(), &twin);
    let (mut second, _) = MqttPeer::open(broker.mqtt_address(), &twin);
    first.rest();
    let reason = || {
        let all = broker.http().get("mqtt/disconnects?client=twin");
        all[0]["reason"].as_str().unwrap_or_default().to_owned()
    };
    let taken = eventually(|| Some(reason()).filter(|reason| !reason.is_empty()));
    assert!(
        taken.starts_with("Session taken over (0x8e): another connection uses this client ID ("),
        "{taken}"
    );
    second.send(|out| write_connect(out, &twin));
    second.rest();
    eventually(|| (reason() == "Protocol Error (0x82): unexpected CONNECT").then_some(()));
    let columns = ["peer_host", "reason", "unexpected"];
    let listed = broker.ctl(&[&["list_mqtt_disconnects", "-s", "--client", "twin"], &columns[..]].concat());
    assert_eq!(listed, "127.0.0.1\tProtocol Error (0x82): unexpected CONNECT\t2\n");
    MqttPeer::open(broker.mqtt_address(), &connect("calm", Version::V5, true)).0.disconnect();
    let ids = |query: &str| -> Vec<Value> {
        let all = broker.http().get(&format!("mqtt/disconnects?{query}"));
        all.as_array().unwrap().iter().map(|row| row["client_id"].clone()).collect()
    };
    eventually(|| (ids("") == ["calm", "twin"]).then_some(()));
    assert_eq!(ids("unexpected=true"), ["twin"]);
}

#[test]
fn metrics_tell_versions_of_mqtt_from_amqp() {
    let broker = broker();
    let (mut old, _) = MqttPeer::open(broker.mqtt_address(), &connect("old", Version::V311, true));
    let (mut new, _) = MqttPeer::open(broker.mqtt_address(), &connect("new", Version::V5, true));
    old.subscribe("t", Qos::AtMostOnce);
    for _ in 0..3 {
        new.publish("t", b"12345", Qos::AtMostOnce, 0);
        old.message();
    }
    let metrics = broker.metrics();
    for line in [
        "rabbitmq_global_messages_received_total{protocol=\"mqtt50\"} 3",
        "rabbitmq_global_messages_received_total{protocol=\"amqp091\"} 0",
        "rabbitmq_global_messages_routed_total{protocol=\"mqtt50\"} 3",
        "rabbitmq_global_messages_delivered_total{protocol=\"mqtt311\",queue_type=\"rabbit_classic_queue\"} 3",
        "rabbitmq_global_messages_delivered_total{protocol=\"amqp091\",queue_type=\"rabbit_classic_queue\"} 0",
        "rabbitmq_global_publishers{protocol=\"mqtt50\"} 1",
        "rabbitmq_global_consumers{protocol=\"mqtt311\"} 1",
        "rabbitmq_message_size_bytes_sum{protocol=\"mqtt50\"} 15",
    ] {
        eventually(|| metrics.text("metrics").1.lines().any(|found| found == line).then_some(()));
    }
}
