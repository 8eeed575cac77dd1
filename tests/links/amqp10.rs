//! Shovels with an end of AMQP 1.0. `clients/draining` runs them against ActiveMQ and Artemis.

use std::collections::BTreeSet;

use posthouse_amqp10::message::Sections;
use posthouse_amqp10::types::Value as Amqp;
use posthouse_testkit::amqp10::{Delivery, message, source};
use posthouse_testkit::{
    Amqp10Peer, Broker, Consume, FieldValue, HttpClient, Options, Queue, free_address, program, table, text,
};
use serde_json::{Value, json};

use super::{await_error, await_links, declare, links, numbers, set, start, take, uri};
use crate::amqp10::destinations::{with_defaults, with_property};
use crate::management::eventually;
use crate::mqtt::bridges::relay::Relay;
use crate::protection::send;

/// The keys of a shovel. Each end is a URI, and an address of AMQP 1.0 or the name of a queue.
pub(super) fn ends(source: [&str; 2], destination: [&str; 2]) -> Value {
    let mut keys = json!({});
    for (end, [uri, name]) in [("src", source), ("dest", destination)] {
        let (protocol, kind) = if name.contains('/') { ("amqp10", "address") } else { ("amqp091", "queue") };
        for (key, value) in [("uri", uri), ("protocol", protocol), (kind, name)] {
            keys[format!("{end}-{key}")] = json!(value);
        }
    }
    keys
}

fn publish(broker: &Broker, address: &str, texts: &[&str]) {
    let mut peer = Amqp10Peer::guest(broker.address());
    let sender = peer.sender(address).unwrap();
    peer.publish(sender, texts);
}

fn receive(broker: &Broker, queue: &str, count: u32) -> Vec<Delivery> {
    let mut peer = Amqp10Peer::guest(broker.address());
    let receiver = peer.receiver("r", source(queue)).unwrap();
    peer.grant(receiver, count, false);
    (0..count).map(|_| peer.receive(receiver).unwrap()).collect()
}

fn bare(payload: &[u8]) -> Vec<u8> {
    Sections::parse(payload).map(|it| [it.prefix, it.body].concat()).unwrap()
}

/// A queue that drops a message at its first failed delivery.
fn declare_strict(broker: &Broker, name: &str) {
    let arguments = table([("x-queue-type", text("quorum")), ("x-delivery-limit", FieldValue::I32(0))]);
    broker.peer().declare(1, &Queue { arguments, ..Queue::durable(name) });
}

#[test]
fn bare_message_survives_small_frames_and_a_local_queue_and_the_count_is_exact() {
    let (broker, large) = (start(), "x".repeat(700_000));
    let (texts, far) = (["a", "", &large, "stays"], uri(&broker) + "?max_frame_size=512&hostname=vhost:/");
    publish(&broker, "a", &texts);
    set(
        &broker,
        "shovel",
        "in",
        ends([&far, "/queues/a"], ["amqp://", "b"]),
        &json!({"src-delete-after": 3}),
    );
    set(&broker, "shovel", "out", ends(["amqp://", "queue://b"], [&far, "queue://c"]), &json!({}));
    for (got, sent) in receive(&broker, "c", 3).iter().zip(texts) {
        assert!(bare(&got.payload) == bare(&message(sent)));
    }
    await_links(&broker, 1, "running");
    assert_eq!(take(&broker, "a", 1), ["stays"]);
    let row = broker.http().get("shovels/vhost/%2F/out");
    let shown =
        ["src_protocol", "src_address", "src_queue", "dest_protocol", "dest_address"].map(|key| &row[key]);
    assert_eq!(json!(shown), json!(["amqp10", "queue://b", null, "amqp10", "queue://c"]));
}

#[test]
fn subscription_keeps_messages_during_a_pause_and_keys_change_their_sections() {
    let broker = start();
    let keys = json!({
        "src-selector": "text <> 'skipped'",
        "dest-properties": {"user_id": "guest", "group_sequence": 7, "creation_time": 1234},
        "dest-application-properties": {"n": 5},
        "dest-message-annotations": {"x-site": "east"},
        "dest-add-forward-headers": true,
    });
    set(&broker, "shovel", "s", ends(["amqp://guest:guest@", "topic://t"], ["amqp://", "queue://to"]), &keys);
    await_links(&broker, 1, "running");
    broker.ctl(&["pause_link", "s"]);
    eventually(|| broker.ctl(&["list_consumers", "-s"]).trim().is_empty().then_some(()));
    publish(&broker, "topic://t", &["skipped", "a"]);
    broker.ctl(&["resume_link", "s"]);
    let got = receive(&broker, "to", 1).remove(0);
    assert_eq!([got.annotations("x-site"), got.annotations("x-opt-shovel-name")], [["east"], ["s"]]);
    let Sections { properties: own, application_properties: others, .. } =
        Sections::parse(&got.payload).unwrap();
    assert_eq!(
        (own.user_id, own.group_sequence, own.creation_time),
        (Some(&b"guest"[..]), Some(7), Some(1234))
    );
    assert_eq!(others.get("text"), Ok(Some(Amqp::String("a"))));
    assert_eq!(others.get("n").unwrap().unwrap().as_integer(), Some(5));
}

#[test]
fn missing_and_full_destinations_are_awaited_and_an_oversized_message_is_kept_whole() {
    let (near, far) =
        (start(), Broker::start(Options::log().set("POSTHOUSE__AMQP__MAX_MESSAGE_SIZE", "5000")));
    let large = "x".repeat(9000);
    declare_strict(&near, "from");
    publish(&near, "from", &["a", &large, "b"]);
    set(&near, "shovel", "s", ends(["amqp://", "/queues/from"], [&uri(&far), "/queues/to"]), &json!({}));
    await_error(&near, "amqp:not-found");
    eventually(|| links(&near).pop().filter(|row| row["lag"] == 3));
    let arguments = table([("x-max-length", FieldValue::I32(1)), ("x-overflow", text("reject-publish"))]);
    far.peer().declare(1, &Queue { arguments, ..Queue::durable("to") });
    assert_eq!(await_error(&near, "amqp:resource-limit-exceeded")["state"], "blocked");
    let mut peer = far.peer();
    peer.consume(1, &Consume::no_ack("to"));
    assert_eq!([peer.message(1).text(), peer.message(1).text()], ["a", "b"]);
    eventually(|| {
        links(&near).pop().filter(|row| row["lag"] == 0 && row["refused"] == 1 && row["forwarded"] == 2)
    });
    let kept = receive(&near, "/queues/refused%3A%20shovel%20s", 1).remove(0);
    assert!(bare(&kept.payload) == bare(&message(&large)));
    assert!(kept.annotations("x-refused-reason")[0].contains("at most 5000 bytes"));
}

#[test]
fn cuts_stalls_and_kills_lose_nothing() {
    const OF_ROUND: u32 = 100;
    let rounds = if std::env::var_os("POSTHOUSE_LONG").is_some() { 60 } else { 6 };
    let (mut near, mut far, relay) = (start(), start(), Relay::start());
    relay.lead_to(Some(far.address()));
    declare(&near, &["out", "pulled"]);
    declare(&far, &["from", "pushed"]);
    let through = format!("amqp://guest:guest@{}?idle_time_out=1000&connection_timeout=2000", relay.address);
    let window = json!({"src-prefetch-count": 5});
    set(&near, "shovel", "pull", ends([&through, "/queues/from"], ["amqp://", "pulled"]), &window);
    set(&near, "shovel", "push", ends(["amqp://", "out"], [&through, "/queues/pushed"]), &window);
    for round in 0..rounds {
        await_links(&near, 2, "running");
        let bodies = numbers(round * OF_ROUND..(round + 1) * OF_ROUND);
        if round % 6 == 5 {
            relay.stall();
        }
        send(&far, "from", &bodies);
        send(&near, "out", &bodies);
        if let Some(broker) = [&mut near, &mut far].into_iter().nth(round as usize % 3) {
            broker.kill();
            broker.start_again();
        } else if round % 6 == 5 {
            eventually(|| links(&near).into_iter().find(|row| row["error"].to_string().contains("silent")));
        }
        relay.lead_to(Some(far.address()));
    }
    for (broker, queue) in [(&near, "pulled"), (&far, "pushed")] {
        let (mut peer, mut seen) = (broker.peer(), BTreeSet::new());
        peer.consume(1, &Consume::no_ack(queue));
        let firsts =
            std::iter::repeat_with(|| peer.message(1).text()).filter(|body| seen.insert(body.clone()));
        assert!(firsts.take((rounds * OF_ROUND) as usize).eq(numbers(0..rounds * OF_ROUND)), "{queue}");
    }
}

#[test]
fn killed_link_uses_up_no_delivery_limit() {
    let (mut near, far) = (start(), start());
    declare_strict(&far, "from");
    publish(&far, "from", &["a"]);
    near.ctl(&["set_policy", "full", "^to$", r#"{"max-length": 0, "overflow": "reject-publish"}"#]);
    set(&near, "shovel", "s", ends([&uri(&far), "/queues/from"], ["amqp://", "to"]), &json!({}));
    await_error(&near, "refuses messages");
    near.kill();
    assert_eq!(take(&far, "from", 1), ["a"]);
}

#[test]
fn what_cannot_be_honoured_or_is_not_allowed_is_refused_by_name() {
    let broker = Broker::start(Options::log().http().set("POSTHOUSE__LINKS__ALLOWED_HOSTS", "*.example.org"));
    for (key, value, expected) in [
        ("src-uri", json!(uri(&broker)), "links.allowed_hosts"),
        ("src-uri", json!("amqp://?sasl=plain"), "sasl: expected a user"),
        ("src-uri", json!("amqp://?transfer_limit_margin=1"), "transfer_limit_margin"),
        ("src-delete-after", json!("queue-length"), "queue-length is not supported"),
        ("src-subscription", json!("s"), "expected src-selector"),
        ("src-uri", json!("amqp://?container_id=billing"), "expected src-subscription"),
        ("dest-queue", json!("q"), "dest-queue: it is not supported with the dest-protocol amqp10"),
        ("dest-properties", json!({"userid": "a"}), "the nearest is user_id"),
        ("dest-application-properties", json!({"a": [1]}), "a: expected no list"),
    ] {
        let mut shovel = ends(["amqp://", "topic://a"], ["amqp://", "queue://b"]);
        shovel[key] = value;
        let refusal = broker.ctl_refused(&["set_parameter", "shovel", "s", &shovel.to_string()]);
        assert!(refusal.contains(expected), "{refusal}");
    }
    broker.ctl(&["add_user", "ann", "SECRET"]);
    broker.ctl(&["set_user_tags", "ann", "policymaker"]);
    broker.ctl(&["set_permissions", "ann", "ann", "ann|amq.default", "ann"]);
    declare(&broker, &["other"]);
    let arguments = table([("x-queue-type", text("stream"))]);
    broker.peer().declare(1, &Queue { arguments, ..Queue::durable("ann-log") });
    let (ann, login) = (HttpClient::new(broker.http_address(), "ann", "SECRET"), "amqp://ann:SECRET@");
    let put = |source, destination| {
        let value = ends(source, [destination, "queue://ann-2"]);
        ann.send("PUT", "parameters/shovel/%2F/s", &json!({"value": value})).0 < 300
    };
    assert!(!put(["amqp://", "queue://ann::other"], login) && !put([login, "queue://ann"], "amqp://"));
    for (source, expected) in [
        ([login, "/queues/other"], "amqp:unauthorized-access"),
        ([login, "/queues/ann-log"], "got a stream"),
        (["amqp://ann:NOSECRET@", "queue://ann"], "login was refused"),
    ] {
        assert!(put(source, login));
        assert!(!(await_error(&broker, expected).to_string() + &broker.log()).contains("SECRET"));
    }
}

#[test]
fn certificate_logs_in_over_tls() {
    let directory = tempfile::TempDir::new().unwrap();
    let folder = directory.path().to_str().unwrap();
    assert!(
        program()
            .args(["ctl", "make_certificates", folder, "--client", "guest"])
            .output()
            .unwrap()
            .status
            .success()
    );
    let (file, address) = (|name: &str| format!("{folder}/{name}.pem"), free_address());
    let [ca, certificate, key] = ["ca_certificate", "client_certificate", "client_key"].map(file);
    let broker = Broker::start(
        Options::log()
            .http()
            .listen("--amqps", &address)
            .set("POSTHOUSE__TLS__CERTFILE", file("server_certificate"))
            .set("POSTHOUSE__TLS__KEYFILE", file("server_key"))
            .set("POSTHOUSE__TLS__CACERTFILE", ca.clone())
            .set("POSTHOUSE__TLS__VERIFY", "verify_peer")
            .set("POSTHOUSE__TLS__CERT_LOGIN_FROM", "common_name"),
    );
    let far = format!("amqps://{address}?sasl=external&server_name_indication=localhost&cacertfile={ca}");
    set(&broker, "shovel", "s", ends(["amqp://", "a"], [&far, "queue://b"]), &json!({}));
    await_error(&broker, "expected the SASL mechanism EXTERNAL");
    let (far, large) = (format!("{far}&certfile={certificate}&keyfile={key}"), "x".repeat(700_000));
    set(&broker, "shovel", "s", ends([&far, "queue://a"], [&far, "queue://b"]), &json!({}));
    publish(&broker, "a", &[&large]);
    assert!(receive(&broker, "b", 1)[0].text() == large);
}

#[test]
fn shovel_brings_properties_of_artemis_that_a_sender_may_not_set() {
    let (far, broker) = (start(), Broker::start(with_defaults().http()));
    let (mut peer, sent) = (Amqp10Peer::guest(far.address()), with_property("_AMQ_DUPL_ID"));
    let out = peer.sender("a").unwrap();
    assert_eq!(peer.outcome(out, &sent, None), "accepted");
    set(&broker, "shovel", "in", ends([&uri(&far), "queue://a"], ["amqp://", "queue://a"]), &json!({}));
    assert_eq!(bare(&receive(&broker, "a", 1)[0].payload), sent);
}
