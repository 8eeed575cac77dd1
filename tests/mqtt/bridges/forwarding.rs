//! Bridges to another broker: messages published at the edge arrive once and in order, despite failures in between.

use posthouse_mqtt::packet::{Connect, Kind, Packet, PublishHead, Qos, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer, Options, Queue, free_address, program};
use tempfile::TempDir;

use super::relay::Relay;
use crate::management::eventually;
use crate::mqtt::{client, durable_queue};

/// Starts a broker with a bridge that has these settings besides its address.
pub(super) fn edge(address: &str, settings: &str) -> (Broker, TempDir) {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("edge.toml");
    let common = "retry_after = \"100ms\"\nretry_max = \"200ms\"";
    let text = format!("[bridge.far]\naddress = \"{address}\"\n{common}\n{settings}\n");
    std::fs::write(&path, text).unwrap();
    let broker = Broker::start(Options::log().http().flag("--config", path.display()));
    // From then on the session receives published messages.
    let is_ready = || !broker.ctl(&["list_mqtt_disconnects", "-s", "--client", "bridge-far"]).is_empty();
    eventually(|| is_ready().then_some(()));
    (broker, directory)
}

/// Opens a persistent session.
fn durable(broker: &Broker, id: &str, version: Version) -> MqttPeer {
    MqttPeer::open(broker.mqtt_address(), &Connect { clean: false, ..connect(id, version, false) }).0
}

/// Waits until a column of the bridge has this value.
#[track_caller]
pub(super) fn await_column(edge: &Broker, column: &str, expected: &str) {
    eventually(|| (edge.ctl(&["list_mqtt_bridges", "-s", column]).trim() == expected).then_some(()));
}

/// Receives QoS 2 messages until the given number is released. Returns the payloads of all that arrived.
#[track_caller]
fn take(reader: &mut MqttPeer, count: usize) -> Vec<String> {
    let (mut payloads, mut released) = (Vec::new(), 0);
    while released < count {
        let (answer, id) = reader.packet(|packet| match packet {
            Packet::Publish(publish) => {
                payloads.push(String::from_utf8(publish.payload.to_vec()).unwrap());
                (Kind::PubRec, publish.head.id)
            }
            Packet::Ack(ack) if ack.kind == Kind::PubRel => {
                released += 1;
                (Kind::PubComp, ack.id)
            }
            other => panic!("expected PUBLISH or PUBREL, got {other:?}"),
        });
        reader.acknowledge(answer, id);
    }
    payloads
}

#[test]
fn messages_arrive_once_and_in_order_after_cuts_and_crashes() {
    // v3:7.0.0-1
    const MESSAGES: u16 = 400;
    for version in ["5.0", "3.1.1"] {
        let relay = Relay::start();
        let mut far = Broker::start(Options::log());
        let settings = format!("version = \"{version}\"\ntopics = [\"up/# out 2 '' edge/\"]\nwindow = 20");
        let (mut edge, _config) = edge(&format!("mqtt://{}", relay.address), &settings);
        // One at a time, so that messages come in the order of the queue.
        durable(&far, "reader", Version::V311).subscribe("edge/#", Qos::ExactlyOnce);
        let mut device = client(&edge, Version::V5);
        for id in 1..=MESSAGES {
            device.publish("up/x", id.to_string().as_bytes(), Qos::ExactlyOnce, id);
            device.acknowledged(Kind::PubRec, id);
            device.acknowledge(Kind::PubRel, id);
            device.acknowledged(Kind::PubComp, id);
        }
        await_column(&edge, "messages", &MESSAGES.to_string());
        relay.cut_after(&[300, 777, 1_500, 2_001, 2_002]);
        relay.lead_to(Some(far.mqtt_address()));
        (0..3).for_each(|_| relay.await_cut());
        edge.kill();
        edge.start_again();
        relay.await_cut();
        far.kill();
        far.start_again();
        relay.lead_to(Some(far.mqtt_address()));
        await_column(&edge, "messages", "0");
        let mut reader = durable(&far, "reader", Version::V311);
        let expected: Vec<String> = (1..=MESSAGES).map(|id| id.to_string()).collect();
        assert_eq!(take(&mut reader, expected.len()), expected, "{version}");
        // Nothing came twice: the next message is the last one.
        let mut device = client(&edge, Version::V5);
        device.publish("up/x", b"last", Qos::ExactlyOnce, 1);
        assert_eq!(take(&mut reader, 1), ["last"], "{version}");
    }
}

#[test]
fn messages_of_the_other_broker_come_once() {
    let relay = Relay::start();
    let mut far = Broker::start(Options::log());
    let (mut edge, _config) =
        edge(&format!("mqtt://{}", relay.address), "topics = \"down/+ in 2 '' plant/\"");
    durable(&edge, "reader", Version::V311).subscribe("down/#", Qos::ExactlyOnce);
    relay.lead_to(Some(far.mqtt_address()));
    await_column(&edge, "state", "running");
    relay.lead_to(None);
    let mut publisher = client(&far, Version::V5);
    for id in 1..=100 {
        publisher.publish("plant/down/x", id.to_string().as_bytes(), Qos::ExactlyOnce, id);
        publisher.acknowledged(Kind::PubRec, id);
    }
    // Only acknowledgements go to the other broker now.
    relay.cut_after(&[200, 201, 202]);
    relay.lead_to(Some(far.mqtt_address()));
    relay.await_cut();
    edge.kill();
    edge.start_again();
    relay.await_cut();
    far.kill();
    far.start_again();
    relay.lead_to(Some(far.mqtt_address()));
    let expected: Vec<String> = (1..=100).map(|id| id.to_string()).collect();
    let mut reader = durable(&edge, "reader", Version::V311);
    assert_eq!(take(&mut reader, 100), expected);
    let mut publisher = client(&far, Version::V5);
    publisher.publish("plant/down/x", b"last", Qos::ExactlyOnce, 1);
    assert_eq!(take(&mut reader, 1), ["last"]);
}

#[test]
fn retained_messages_of_a_3_1_1_broker_are_not_repeated_by_a_new_link() {
    let (relay, far) = (Relay::start(), Broker::start(Options::memory()));
    let mut publisher = client(&far, Version::V5);
    let head = PublishHead { topic: "cmd/old", qos: Qos::AtLeastOnce, id: 1, retain: true, dup: false };
    publisher.publish_with(head, b"old", |_| {});
    publisher.acknowledged(Kind::PubAck, 1);
    let settings = "version = \"3.1.1\"\ntopics = [\"cmd/# in 0\", \"up out 0\"]";
    let (mut edge, _config) = edge(&format!("mqtt://{}", relay.address), settings);
    let mut reader = client(&edge, Version::V5);
    reader.subscribe("cmd/#", Qos::AtMostOnce);
    relay.lead_to(Some(far.mqtt_address()));
    assert_eq!(reader.message().payload, b"old");
    relay.lead_to(Some(far.mqtt_address()));
    eventually(|| (edge.process().stderr().matches("bridge link up").count() == 2).then_some(()));
    // The remote broker has answered any SUBSCRIBE once it has read a later message of the bridge.
    publisher.subscribe("up", Qos::AtMostOnce);
    reader.publish("up", b"x", Qos::AtMostOnce, 0);
    publisher.message();
    for payload in ["first", "second"] {
        publisher.publish("cmd/new", payload.as_bytes(), Qos::AtMostOnce, 0);
        assert_eq!(reader.message().payload, payload.as_bytes());
    }
    // A broker without the session gets the subscription again.
    let other = Broker::start(Options::memory());
    let mut publisher = client(&other, Version::V5);
    publisher.publish_with(head, b"other", |_| {});
    publisher.acknowledged(Kind::PubAck, 1);
    relay.lead_to(Some(other.mqtt_address()));
    assert_eq!(reader.message().payload, b"other");
}

#[test]
fn state_topic_of_a_bridge_exists_from_the_start_and_follows_the_link() {
    let (relay, far) = (Relay::start(), Broker::start(Options::memory()));
    let (edge, _config) = edge(&format!("mqtt://{}", relay.address), "topics = \"a out 1\"");
    let mut watcher = client(&edge, Version::V5);
    watcher.subscribe("$SYS/broker/connection/far/state", Qos::AtMostOnce);
    let first = watcher.message();
    assert_eq!((&first.payload[..], first.retain), (&b"0"[..], true));
    relay.lead_to(Some(far.mqtt_address()));
    assert_eq!(watcher.message().payload, b"1");
    relay.lead_to(None);
    assert_eq!(watcher.message().payload, b"0");
}

#[test]
fn full_bridge_drops_the_oldest_or_refuses_the_newest() {
    let far = Broker::start(Options::memory());
    let mut seen = client(&far, Version::V311);
    seen.subscribe("#", Qos::AtLeastOnce);
    for (overflow, refused, left) in [
        ("drop-head", Reason::SUCCESS, ["3", "4", "5"]),
        ("reject-publish", Reason::QUOTA_EXCEEDED, ["1", "2", "3"]),
    ] {
        let relay = Relay::start();
        let settings = format!("topics = \"a out 1\"\nmax_messages = 3\noverflow = \"{overflow}\"");
        let (edge, _config) = edge(&format!("mqtt://{}", relay.address), &settings);
        let mut device = client(&edge, Version::V5);
        for id in 1..=5 {
            device.publish("a", id.to_string().as_bytes(), Qos::AtLeastOnce, id);
            let expected = if id > 3 { refused } else { Reason::SUCCESS };
            assert_eq!(device.acknowledged(Kind::PubAck, id), expected, "{overflow} {id}");
        }
        relay.lead_to(Some(far.mqtt_address()));
        let payloads = [(); 3].map(|()| {
            let arrived = seen.message();
            seen.acknowledge(Kind::PubAck, arrived.id);
            String::from_utf8(arrived.payload).unwrap()
        });
        assert_eq!(payloads, left);
    }
}

#[test]
fn messages_do_not_return_to_where_they_came_from() {
    let retained = |broker: &Broker| {
        let mut late = client(broker, Version::V5);
        late.subscribe("t", Qos::AtMostOnce);
        let arrived = late.message();
        (arrived.retain, arrived.payload)
    };
    for version in ["5.0", "3.1.1"] {
        let far = Broker::start(Options::memory());
        let settings = format!("topics = \"# both 1\"\nversion = \"{version}\"");
        let (edge, _config) = edge(&format!("mqtt://{}", far.mqtt_address()), &settings);
        await_column(&edge, "state", "running");
        let mut ends = [&edge, &far].map(|broker| {
            let mut end = client(broker, Version::V5);
            end.subscribe("t", Qos::AtMostOnce);
            end
        });
        for round in 0..2_u16 {
            for from in 0..2_usize {
                let payload = format!("{version} {round} {from}");
                // Retained, so that both know it afterwards.
                let head = PublishHead { topic: "t", qos: Qos::AtLeastOnce, id: 1, retain: true, dup: false };
                ends[from].publish_with(head, payload.as_bytes(), |_| {});
                let mut seen = 0;
                // Its own answer may come before the message or after it.
                while seen < 2 {
                    ends[from].packet(|packet| match packet {
                        Packet::Publish(publish) => assert_eq!(publish.payload, payload.as_bytes()),
                        Packet::Ack(_) => {}
                        other => panic!("{other:?}"),
                    });
                    seen += 1;
                }
                assert_eq!(ends[1 - from].message().payload, payload.as_bytes(), "{version}");
                // A cluster may deliver a message before it has retained it, and the next message could overtake it.
                // After the first round, each broker has some retained message to show.
                if round > 0 {
                    let expected = (true, payload.into_bytes());
                    eventually(|| (retained([&far, &edge][from]) == expected).then_some(()));
                }
            }
        }
        for broker in [&edge, &far] {
            assert_eq!(retained(broker), (true, format!("{version} 1 1").into_bytes()));
        }
    }
}

#[test]
fn bridge_speaks_tls_and_logs_in_with_a_password_from_a_file() {
    let directory = TempDir::new().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let made = program().args(["ctl", "make_certificates", &path("tls")]).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    std::fs::write(path("password"), "s3cret\n").unwrap();
    let address = free_address();
    let far = Broker::start(
        Options::memory()
            .listen("--mqtts", &address)
            .set("POSTHOUSE__TLS__CERTFILE", path("tls/server_certificate.pem"))
            .set("POSTHOUSE__TLS__KEYFILE", path("tls/server_key.pem")),
    );
    let settings = format!(
        "topics = \"a out 1\"\nuser = \"plant\"\npassword_file = \"{}\"\ncacertfile = \"{}\"",
        path("password"),
        path("tls/ca_certificate.pem"),
    );
    let (edge, _config) = edge(&format!("mqtts://{}", address.replace("127.0.0.1", "localhost")), &settings);
    let problem = || edge.ctl(&["list_mqtt_bridges", "-s", "problem"]);
    eventually(|| problem().contains("Bad User Name or Password").then_some(()));
    far.ctl(&["add_user", "plant", "s3cret"]);
    far.ctl(&["set_permissions", "plant", ".*", ".*", ".*"]);
    let mut seen = client(&far, Version::V5);
    seen.subscribe("a", Qos::AtMostOnce);
    await_column(&edge, "state", "running");
    client(&edge, Version::V5).publish("a", b"x", Qos::AtMostOnce, 0);
    assert_eq!(seen.message().payload, b"x");
}

#[test]
fn certificate_of_a_bridge_names_its_user_and_virtual_host() {
    let directory = TempDir::new().unwrap();
    let folder = directory.path().to_str().unwrap();
    let made = program().args(["ctl", "make_certificates", folder, "--client", "device"]).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let (file, address) = (|name: &str| format!("{folder}/{name}.pem"), free_address());
    let far = Broker::start(
        Options::memory()
            .listen("--mqtts", &address)
            .set("POSTHOUSE__TLS__CERTFILE", file("server_certificate"))
            .set("POSTHOUSE__TLS__KEYFILE", file("server_key"))
            .set("POSTHOUSE__TLS__CACERTFILE", file("ca_certificate"))
            .set("POSTHOUSE__TLS__VERIFY", "verify_peer")
            .set("POSTHOUSE__TLS__CERT_LOGIN_FROM", "common_name"),
    );
    far.ctl(&["add_vhost", "factory"]);
    far.ctl(&["add_user", "device", "unused"]);
    far.ctl(&["set_permissions", "-p", "factory", "device", ".*", ".*", ".*"]);
    far.ctl(&["set_global_parameter", "mqtt_default_vhosts", r#"{"device": "factory"}"#]);
    let [ca, certificate, key] = ["ca_certificate", "client_certificate", "client_key"].map(file);
    let settings =
        format!("topics = \"a out 1\"\ncacertfile = {ca:?}\ncertfile = {certificate:?}\nkeyfile = {key:?}");
    let (edge, _config) = edge(&format!("mqtts://{}", address.replace("127.0.0.1", "localhost")), &settings);
    await_column(&edge, "state", "running");
    assert_eq!(far.ctl(&["list_connections", "user", "vhost"]), "device\tfactory\n");
}

#[test]
fn state_of_a_bridge_is_shown_everywhere() {
    let far = Broker::start(Options::memory());
    let settings = "topics = \"a out 1\"\nnotification_topic = \"edge/link\"";
    let (mut edge, _config) = edge(&format!("mqtt://{}", far.mqtt_address()), settings);
    await_column(&edge, "state", "running");
    let (_, metrics) = edge.metrics().text("metrics");
    assert!(metrics.contains("\nposthouse_mqtt_bridge_up{bridge=\"far\"} 1\n"), "{metrics}");
    let row = &edge.http().get("mqtt/bridges")[0];
    assert_eq!([&row["name"], &row["state"], &row["problem"]], ["far", "running", ""]);
    let mut watcher = client(&far, Version::V5);
    watcher.subscribe("edge/link", Qos::AtMostOnce);
    assert_eq!(watcher.message().payload, b"1");
    edge.kill();
    assert_eq!(watcher.message().payload, b"0");
}

#[test]
fn bridge_without_a_link_is_a_problem() {
    let relay = Relay::start();
    let (edge, _config) = edge(&format!("mqtt://{}", relay.address), "topics = \"a out 1\"");
    let problem = eventually(|| edge.http().get("problems").get(0).cloned());
    assert_eq!([&problem["problem"], &problem["name"]], ["bridge", "far"]);
    let far = Broker::start(Options::memory());
    relay.lead_to(Some(far.mqtt_address()));
    eventually(|| (edge.http().get("problems").as_array()?.is_empty()).then_some(()));
}

#[test]
fn full_remote_queue_delays_messages_without_repeating_or_reordering_them() {
    for (version, qos) in [("5.0", 1), ("5.0", 2), ("3.1.1", 2)] {
        let (relay, far) = (Relay::start(), Broker::start(Options::memory()));
        far.ctl(&["set_policy", "one", "^full$", r#"{"max-length": 1, "overflow": "reject-publish"}"#]);
        let mut amqp = far.peer();
        for (queue, key) in [("full", "x.a"), ("all", "x.#")] {
            amqp.declare(1, &Queue::durable(queue));
            amqp.bind(1, queue, "amq.topic", key);
        }
        let (mut edge, _config) = edge(
            &format!("mqtt://{}", relay.address),
            &format!("version = \"{version}\"\ntopics = \"x/# out {qos}\""),
        );
        let mut device = client(&edge, Version::V5);
        for (id, topic) in (1..).zip(["x/b", "x/a", "x/a", "x/b"]) {
            device.publish(topic, id.to_string().as_bytes(), Qos::ExactlyOnce, id);
            device.acknowledged(Kind::PubRec, id);
        }
        // A 3.1.1 bridge drops its flag if the relay opens between its attempts with and without.
        edge.stop();
        relay.lead_to(Some(far.mqtt_address()));
        edge.start_again();
        eventually(|| (edge.process().stderr().matches("bridge link up").count() > 1).then_some(()));
        assert_eq!(amqp.get(1, "full", true).unwrap().text(), "2");
        await_column(&edge, "messages", "0");
        assert_eq!(amqp.drain(1, "all"), ["1", "2", "3", "4"], "{version}, QoS {qos}");
    }
}

#[test]
fn forbidden_message_does_not_block_the_bridge() {
    for version in ["5.0", "3.1.1"] {
        let far = Broker::start(Options::memory());
        far.ctl(&["set_topic_permissions", "guest", "amq.topic", "^x\\.open", ".*"]);
        let mut seen = client(&far, Version::V5);
        seen.subscribe("x/#", Qos::AtMostOnce);
        let settings = format!("version = \"{version}\"\ntopics = \"x/# out 1\"");
        let (edge, _config) = edge(&format!("mqtt://{}", far.mqtt_address()), &settings);
        edge.peer().declare(1, &Queue::durable("kept"));
        edge.ctl(&[
            "set_policy",
            "p",
            "^mqtt-subscription-bridge-",
            r#"{"dead-letter-exchange": "", "dead-letter-routing-key": "kept"}"#,
        ]);
        let mut device = client(&edge, Version::V5);
        for (id, topic) in (1..).zip(["x/closed", "x/open"]) {
            device.publish(topic, b"x", Qos::AtLeastOnce, id);
        }
        assert_eq!(seen.message().topic, "x/open", "{version}");
        edge.peer().await_counts(1, "kept", ((version == "5.0").into(), 0));
        await_column(&edge, "messages", "0");
    }
}

#[test]
fn buffer_of_a_bridge_is_closed_to_clients_and_returns_after_a_deletion() {
    let relay = Relay::start();
    let (edge, _config) = edge(&format!("mqtt://{}", relay.address), "topics = [\"a out 1\", \"b out 0\"]");
    let mut stranger = MqttPeer::new(edge.mqtt_address(), &connect("bridge-far", Version::V5, true));
    stranger.packet(|packet| match packet {
        Packet::ConnAck(ack) => assert_eq!(ack.code, Reason::CLIENT_ID_NOT_VALID.code()),
        other => panic!("{other:?}"),
    });
    assert_eq!(edge.http().ask("DELETE", "mqtt/sessions/%2F/bridge-far").0, 400);
    for (queue, key) in [("mqtt-subscription-bridge-farqos0", "b"), ("mqtt-subscription-bridge-farqos1", "a")]
    {
        let queue = durable_queue(&edge, queue);
        edge.ctl(&["delete_queue", &queue]);
        eventually(|| {
            edge.ctl(&["list_bindings"]).contains(&format!("{queue}\tqueue\t{key}\t")).then_some(())
        });
    }
    client(&edge, Version::V5).publish("a", b"x", Qos::AtLeastOnce, 1);
    await_column(&edge, "messages", "1");
}

#[test]
fn bridged_message_beyond_the_limit_of_retained_ones_is_still_delivered() {
    let far = Broker::start(Options::memory().set("POSTHOUSE__MQTT__MAX_RETAINED_MESSAGES", 1));
    let mut seen = client(&far, Version::V5);
    seen.subscribe("x/#", Qos::AtMostOnce);
    let (edge, _config) = edge(&format!("mqtt://{}", far.mqtt_address()), "topics = \"x/# out 1\"");
    let mut device = client(&edge, Version::V5);
    for (id, topic) in (1..).zip(["x/1", "x/2", "x/3"]) {
        device.publish_with(
            PublishHead { topic, qos: Qos::AtLeastOnce, id, retain: true, dup: false },
            b"x",
            |_| {},
        );
        assert_eq!(seen.message().topic, topic);
    }
    await_column(&edge, "messages", "0");
}
