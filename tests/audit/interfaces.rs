//! What is recorded of each interface, and what never is.

use posthouse_mqtt::packet::{Connect, Login, Qos, Version};
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, Consume, Exchange, Handshake, HttpClient, Method, MqttPeer, Options, Queue};
use serde_json::json;

use super::{Audit, lines, search};
use crate::management::eventually;

/// Adds `ann`, who may use names that begin with `ann`, and MQTT's topics that do.
fn add_ann(broker: &Broker) -> HttpClient {
    let own = "^(ann|mqtt-|amq.topic)";
    broker.ctl(&["add_user", "ann", "pw"]);
    broker.ctl(&["set_user_tags", "ann", "management"]);
    broker.ctl(&["set_permissions", "ann", own, own, own]);
    broker.ctl(&["set_topic_permissions", "ann", "amq.topic", "^ann", "^ann"]);
    HttpClient::new(broker.http_address(), "ann", "pw")
}

#[test]
fn calls_have_intent_and_outcome_and_only_administrators_search() {
    let audit = Audit::new();
    let broker = audit.start();
    let ann = add_ann(&broker);
    broker.ctl(&["add_vhost", "hidden"]);
    assert_eq!(ann.send("PUT", "queues/%2F/ann1", &json!({"durable": true})).0, 201);
    for (method, path, status) in [
        ("GET", "queues/%2F/ann1/messages", 200),
        ("GET", "queues/%2F/ann1", 200),
        ("DELETE", "exchanges/%2F/amq.direct", 401),
        ("DELETE", "queues/%2F/ann2", 404),
        ("GET", "queues/hidden", 404),
        ("GET", "audit", 401),
    ] {
        assert_eq!(ann.ask(method, path).0, status, "{path}");
    }
    let mut records = search(&broker, "user=ann&interface=http");
    records.retain(|record| record["action"] != "login");
    let expected = [
        "PUT queues/:vhost/:queue / ann1 begun",
        "PUT queues/:vhost/:queue / ann1 succeeded",
        "GET queues/:vhost/:queue/messages / ann1 begun",
        "GET queues/:vhost/:queue/messages / ann1 succeeded",
        "DELETE exchanges/:vhost/:exchange / amq.direct begun",
        "DELETE exchanges/:vhost/:exchange / amq.direct denied",
        "DELETE queues/:vhost/:queue / ann2 begun",
        "DELETE queues/:vhost/:queue / ann2 failed",
        "GET queues/:vhost hidden denied",
        "GET audit denied",
    ];
    assert_eq!(lines(&records, "action vhost object outcome"), expected);
    let end = &records[1];
    assert_eq!((&end["intent"], &end["details"]), (&records[0]["number"], &json!({"durable": true})));
    assert_eq!(end["address"], "127.0.0.1");

    assert_eq!(HttpClient::new(broker.http_address(), "ann", "wrong").ask("GET", "overview").0, 401);
    let browser = HttpClient::stranger(broker.http_address()).with_header("X-Console: 1");
    assert_eq!(browser.with_header("Cookie: posthouse=x").ask("GET", "overview").0, 401);
    assert_eq!(
        lines(&search(&broker, "action=login&outcome=denied"), "interface user"),
        ["http ann", "console"]
    );
    assert_eq!(broker.http().ask("GET", "audit?since=yesterday").0, 400);
    assert_eq!(broker.http().ask("GET", "audit?usr=ann").0, 400);
}

#[test]
fn commands_name_the_user_of_the_system_and_monitoring_is_left_out() {
    let audit = Audit::new();
    let broker = audit.start();
    add_ann(&broker);
    ["status", "list_queues", "list_users"].iter().for_each(|command| drop(broker.ctl(&[command])));
    broker.ctl_refused(&["authenticate_user", "ann", "wrong"]);
    broker.ctl_refused(&["delete_user", "bob"]);
    let records = search(&broker, "interface=control");
    let expected = [
        "set_topic_permissions ann succeeded",
        "list_users succeeded",
        "authenticate_user ann denied",
        "delete_user bob begun",
        "delete_user bob failed",
    ];
    assert_eq!(lines(&records[7..], "action object outcome"), expected);
    assert_eq!(lines(&records, "user"), [format!("uid={}", rustix::process::geteuid().as_raw())]);
    broker.ctl(&["add_vhost", "shop"]);
    broker.ctl(&["declare_queue", "orders"]);
    broker.ctl(&["close_all_connections", "why"]);
    let expected = [
        "add_user",
        "set_user_tags",
        "set_permissions /",
        "set_topic_permissions /",
        "delete_user",
        "add_vhost shop",
        "declare_queue /",
        "close_all_connections",
    ];
    assert_eq!(lines(&search(&broker, "outcome=begun"), "action vhost"), expected);
    let words = ["list_audit", "-s", "--action", "TAGS", "--count", "1", "object", "outcome", "details"];
    let listed = broker.ctl(&words);
    assert!(listed.starts_with("ann\tsucceeded\t") && listed.contains("management"), "{listed}");
}

#[test]
fn amqp_clients_are_recorded_but_not_their_messages() {
    let audit = Audit::new();
    let broker = audit.start();
    add_ann(&broker);
    let mut peer = broker.peer_with(&Handshake::plain("ann", "pw"));
    peer.declare_exchange(1, &Exchange::named("annx", "direct"));
    (0..50).for_each(|_| drop(peer.declare(1, &Queue::durable("annq"))));
    peer.bind(1, "annq", "annx", "k");
    (0..5).for_each(|_| peer.publish(1, "annx", "k", "m"));
    (0..3).for_each(|_| assert!(peer.get(1, "annq", true).is_some()));
    peer.call(1, &Method::QueuePurge { queue: "annq", nowait: false });
    let tag = peer.consume(1, &Consume::from("annq"));
    peer.cancel(1, &tag);
    peer.unbind(1, "annq", "annx", "k");
    peer.delete(1, "annq");
    peer.publish(1, "amq.direct", "k", "m");
    assert_eq!(peer.channel_closed(1).reply_code, 403);
    // Without a search, which would write them at once.
    eventually(|| audit.text().contains("amq.direct").then_some(()));
    let records = search(&broker, "user=ann&interface=amqp&address=127.0.0.1");
    let expected = [
        "login succeeded",
        "open_vhost succeeded",
        "declare_exchange annx succeeded",
        "declare_queue annq succeeded",
        "bind_queue annq succeeded",
        "get annq succeeded",
        "purge_queue annq succeeded",
        "consume annq succeeded",
        "unbind_queue annq succeeded",
        "delete_queue annq succeeded",
        "publish amq.direct denied",
    ];
    assert_eq!(lines(&records, "action object outcome"), expected);
    let of = |action| records.iter().filter(move |record| record["action"] == action);
    let count = |action| of(action).map(|record| record["count"].as_u64().unwrap()).sum::<u64>();
    assert_eq!((count("declare_queue"), count("get")), (50, 1));
    assert!(of("declare_queue").count() < 50);
    assert_eq!(of("purge_queue").next().unwrap()["details"]["messages"], 2);
}

#[test]
fn mqtt_clients_are_recorded_with_their_identifier() {
    let audit = Audit::new();
    let broker =
        Broker::start(audit.of(0, Options::memory().http()).set("POSTHOUSE__MQTT__ALLOW_ANONYMOUS", false));
    add_ann(&broker);
    let with = |password: &'static [u8]| {
        let login = Login { user: Some("ann"), password: Some(password) };
        MqttPeer::new(broker.mqtt_address(), &Connect { login, ..connect("device", Version::V5, true) })
    };
    with(b"wrong").rest();
    let mut peer = with(b"pw");
    peer.packet(|_| ());
    peer.subscribe("ann/#", Qos::AtMostOnce);
    peer.publish("bob/1", b"m", Qos::AtMostOnce, 0);
    peer.rest();
    let records = search(&broker, "user=ann&interface=mqtt&address=127.0.0.1");
    let expected = [
        "login denied",
        "login succeeded",
        "open_vhost succeeded",
        "begin_session device succeeded",
        "subscribe ann/# succeeded",
        "publish bob/1 denied",
    ];
    assert_eq!(lines(&records, "action object outcome")[..6], expected);
    assert_eq!(records[5]["details"]["client_id"], "device");

    // This one is refused before any password is verified.
    let login = Login { user: None, password: Some(b"pw") };
    MqttPeer::new(broker.mqtt_address(), &Connect { login, ..connect("device", Version::V5, true) }).rest();
    eventually(|| (search(&broker, "action=login&outcome=denied").len() == 2).then_some(()));
}

#[test]
fn secrets_and_bodies_are_in_no_record() {
    let audit = Audit::new();
    let mut broker = audit.start();
    let (http, uri) = (broker.http(), "amqp://ann:SECRET@host");
    let message = json!({
        "routing_key": "q", "properties": {"headers": {"a": "SECRET"}},
        "payload": "SECRET", "payload_encoding": "string",
    });
    let definitions = json!({
        "users": [{"name": "imported", "password": "SECRET", "tags": ""}],
        "global_parameters": [{"name": "g", "value": uri}],
    });
    for (method, path, body) in [
        ("PUT", "users/bob", json!({"password": "SECRET", "tags": "monitoring"})),
        ("PUT", "users/bob", json!({"password_hash": "SECRET", "tags": ""})),
        ("PUT", "global-parameters/p", json!({"value": {"uri": uri}})),
        ("PUT", "parameters/shovel/%2F/s", json!({"value": {"src-uri": uri}})),
        ("PUT", "policies/%2F/p", json!({"pattern": "^x", "definition": {"upstream": "SECRET"}})),
        ("PUT", "queues/%2F/q", json!({"durable": true, "arguments": {"x-token": "SECRET"}})),
        ("POST", "exchanges/%2F/amq.default/publish", message),
        ("POST", "exchanges/%2F/amq.default/messages", json!({"SECRET": 1, "name": "SECRET"})),
        ("POST", "queues/%2F/q/messages/import", json!({"payload": "SECRET"})),
        ("POST", "queues/%2F/q/messages/purge", json!({"filter": "body=SECRET", "dry_run": true})),
        ("POST", "queues/%2F/q/get", json!({"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"})),
        ("POST", "leases/SECRET/acknowledge", json!({})),
        ("POST", "definitions", definitions),
    ] {
        http.send(method, path, &body);
    }
    http.ask("GET", "queues/%2F/q/messages?filter=body%3DSECRET");
    HttpClient::new(broker.http_address(), "bob", "SECRET").ask("GET", "overview");
    broker.ctl(&["add_user", "cy", "SECRET"]);
    broker.ctl(&["authenticate_user", "cy", "SECRET"]);
    broker.ctl(&["set_global_parameter", "p", &json!(uri).to_string()]);
    broker.ctl_refused(&["set_global_parameter", "p", "SECRET is no JSON"]);
    broker.ctl(&["publish", "q", "SECRET"]);
    broker.ctl(&["get", "q"]);
    broker.stop();
    let text = audit.text();
    assert_eq!(text.lines().find(|line| line.contains("SECRET")), None);
    for recorded in ["monitoring", "imported", "x-token", "messages/import", "acknowledge", "\"get\""] {
        assert!(text.contains(recorded), "{recorded}");
    }
}
