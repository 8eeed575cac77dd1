//! What a shovel's keys do, and who may set them.

use posthouse_testkit::{Broker, FieldValue, HttpClient, Options, Properties, Publish, Queue, table, text};
use serde_json::json;

use super::{await_error, await_links, declare, links, numbers, queue_names, set, shovel, start, take, uri};
use crate::management::eventually;
use crate::mqtt::bridges::relay::Relay;
use crate::protection::send;

#[test]
fn messages_arrive_whole_and_in_order_and_a_pause_outlasts_a_restart() {
    let (mut near, far) = (start(), start());
    shovel(&near, "amqp://", &uri(&far), &json!({"src-prefetch-count": 7}));
    await_links(&near, 1, "running");
    let mut bodies = numbers(0..100);
    bodies.extend([String::new(), "x".repeat(300_000)]);
    send(&near, "from", &bodies);
    assert!(take(&far, "to", 102) == bodies);
    let row = eventually(|| links(&near).pop().filter(|row| row["forwarded"] == 102 && row["lag"] == 0));
    assert_eq!(row["dest_uri"], format!("amqp://{}/%2F", far.address()));
    let shown = near.http().get("shovels/vhost/%2F/s");
    assert_eq!([&shown["state"], &shown["type"], &shown["src_queue"]], ["running", "dynamic", "from"]);

    near.ctl(&["pause_link", "s"]);
    await_links(&near, 1, "paused");
    send(&near, "from", ["later"]);
    near.restart();
    await_links(&near, 1, "paused");
    assert_eq!(near.peer().counts(1, "from"), (1, 0));
    assert!(!near.ctl(&["export_definitions", "-"]).contains("link-switch"));
    near.ctl(&["resume_link", "s"]);
    assert_eq!(take(&far, "to", 1), ["later"]);
    near.ctl(&["restart_shovel", "s"]);
    eventually(|| links(&near).pop().filter(|row| row["forwarded"] == 0 && row["state"] == "running"));
    assert_eq!(near.http().ask("DELETE", "shovels/vhost/%2F/s").0, 204);
    await_links(&near, 0, "");
}

#[test]
fn limited_shovel_moves_exactly_its_share_and_deletes_itself() {
    let broker = start();
    declare(&broker, &["from", "to"]);
    send(&broker, "from", numbers(0..30));
    for (limit, moved) in [(json!(0), 0..0), (json!(11), 0..11), (json!("queue-length"), 11..30)] {
        shovel(&broker, "amqp://", "amqp://", &json!({"src-delete-after": limit, "src-prefetch-count": 4}));
        eventually(|| (broker.http().get("parameters/shovel") == json!([])).then_some(()));
        let mut peer = broker.peer();
        let got: Vec<_> =
            std::iter::from_fn(|| peer.get(1, "to", true)).map(|message| message.text()).collect();
        assert_eq!(got, numbers(moved));
    }
    assert_eq!(broker.peer().counts(1, "from"), (0, 0));
    shovel(&broker, "amqp://", "amqp://", &json!({"src-delete-after": 10}));
    send(&broker, "from", numbers(0..6));
    eventually(|| links(&broker).pop().filter(|row| row["forwarded"] == 6));
    broker.ctl(&["pause_link", "s"]);
    await_links(&broker, 1, "paused");
    send(&broker, "from", numbers(6..20));
    broker.ctl(&["resume_link", "s"]);
    await_links(&broker, 0, "");
    assert_eq!(take(&broker, "to", 10), numbers(0..10));
}

#[test]
fn exchange_is_shovelled_through_a_queue_that_lasts_as_long_as_the_shovel() {
    let broker = start();
    declare(&broker, &["to"]);
    broker.peer().bind(1, "to", "amq.direct", "a.1");
    let ends = json!({
        "src-uri": "amqp://", "src-exchange": "amq.topic", "src-exchange-key": "a.*", "dest-uri": "amqp://",
        "dest-exchange": "amq.direct", "dest-add-forward-headers": true, "dest-publish-properties": {"app_id": "new"},
    });
    set(&broker, "shovel", "s", ends, &json!({}));
    await_links(&broker, 1, "running");
    broker.ctl(&["pause_link", "s"]);
    await_links(&broker, 1, "paused");
    let mut peer = broker.peer();
    let properties =
        Properties { priority: Some(3), headers: Some(table([("own", text("x"))])), ..Properties::default() };
    for key in ["a.1", "a.2", "b"] {
        peer.publish_with(1, &Publish { properties: properties.clone(), ..Publish::to("amq.topic", key) });
    }
    broker.ctl(&["resume_link", "s"]);
    let got = eventually(|| peer.get(1, "to", true)).properties();
    assert_eq!((got.priority, got.app_id.as_deref()), (Some(3), Some("new")));
    let headers = got.headers.unwrap();
    let Some(FieldValue::Array(hops)) = headers.get("x-shovelled") else { panic!("{headers:?}") };
    assert!(matches!(&hops[..], [FieldValue::Table(hop)] if hop.get("shovel-name") == Some(&text("s"))));
    assert_eq!(headers.get("own"), Some(&text("x")));
    eventually(|| links(&broker).pop().filter(|row| row["forwarded"] == 2 && row["unroutable"] == 1));
    assert!(queue_names(&broker).contains("shovel: amq.topic"));
    broker.ctl(&["delete_shovel", "s"]);
    eventually(|| (queue_names(&broker) == "to\n").then_some(()));
}

#[test]
fn bad_keys_and_hosts_are_refused_by_name_without_the_password() {
    let broker = Broker::start(Options::log().http().set("POSTHOUSE__LINKS__ALLOWED_HOSTS", "*.example.org"));
    for (key, value, expected) in [
        ("src-uri", json!("http://ann:SECRET@h"), "src-uri: expected amqp://"),
        ("dest-uri", json!(["amqp://", "amqp://ann:SECRET@h:x"]), "dest-uri: expected a port"),
        ("dest-uri", json!("amqp://ann:SECRET@127.0.0.1"), "links.allowed_hosts, got 127.0.0.1"),
        ("src-uri", json!("amqp://?hartbeat=1"), "hartbeat"),
        ("src-protocol", json!("stomp"), "src-protocol: expected amqp091 or amqp10 or local"),
        ("src-exchange", json!("e"), "either src-queue or src-exchange"),
        ("ack-mod", json!("on-confirm"), "the nearest is ack-mode"),
        ("src-delete-after", json!(-1), "src-delete-after: expected"),
    ] {
        let mut shovel = json!({"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://"});
        shovel[key] = value;
        let refusal = broker.ctl_refused(&["set_parameter", "shovel", "s", &shovel.to_string()]);
        assert!(refusal.contains(expected) && !refusal.contains("SECRET"), "{refusal}");
    }
    let both = r#"{"federation-upstream": "a", "federation-upstream-set": "all"}"#;
    assert!(broker.ctl_refused(&["set_policy", "p", "^a", both]).contains("together"));
    assert!(broker.ctl_refused(&["pause_link", "s"]).contains("no such shovel"));
}

#[test]
fn author_of_a_link_gets_no_more_than_its_own_permissions() {
    let broker = start();
    broker.ctl(&["add_vhost", "other"]);
    for (user, tag) in [("ann", "policymaker"), ("bob", "management")] {
        broker.ctl(&["add_user", user, "secret"]);
        broker.ctl(&["set_user_tags", user, tag]);
        broker.ctl(&["set_permissions", user, "^ann", "^(ann|amq.default)", "^ann"]);
    }
    let [ann, bob] = ["ann", "bob"].map(|user| HttpClient::new(broker.http_address(), user, "secret"));
    let put = |key: &str, value: serde_json::Value| {
        let mut shovel =
            json!({"src-uri": "amqp://", "src-queue": "ann-1", "dest-uri": "amqp://", "dest-queue": "ann-2"});
        shovel[key] = value;
        ann.send("PUT", "parameters/shovel/%2F/s", &json!({"value": shovel})).0
    };
    assert_eq!(put("src-queue", json!("wages")), 401);
    assert_eq!(put("dest-queue", json!("wages")), 401);
    assert_eq!(put("dest-queue", json!(null)), 401);
    assert_eq!(put("src-uri", json!("amqp:///other")), 404);
    assert_eq!(put("dest-uri", json!("amqps://h?cacertfile=/etc/passwd")), 401);
    assert_eq!(
        ann.send("PUT", "parameters/federation-upstream/%2F/u", &json!({"value": {"uri": "amqp:///other"}}))
            .0,
        401
    );
    assert_eq!(put("dest-publish-properties", json!({"user_id": "guest"})), 401);
    assert_eq!(put("src-uri", json!(uri(&broker))), 401);
    assert_eq!(put("src-queue-args", json!({"x-dead-letter-exchange": ""})), 401);
    let migration = json!({"uri": uri(&broker), "phase": "aborting"});
    assert_eq!(ann.send("PUT", "parameters/migration/%2F/m", &json!({"value": migration})).0, 401);
    broker.ctl(&["set_parameter", "migration", "m", &migration.to_string()]);
    assert_eq!(ann.get("parameters"), json!([]));
    broker.ctl(&["clear_parameter", "migration", "m"]);
    assert_eq!(put("ack-mode", json!("on-publish")), 201);
    await_links(&broker, 1, "running");
    assert_eq!((ann.get("links").as_array().unwrap().len(), bob.ask("GET", "links").0), (1, 401));
    assert_eq!(bob.send("POST", "links/%2F/shovel/s/pause", &json!({})).0, 401);
    // With a login, an end has the permissions of that user.
    shovel(&broker, "amqp://ann:secret@", "amqp://", &json!({}));
    await_error(&broker, "ACCESS_REFUSED");
    shovel(&broker, "amqp://", "amqp://", &json!({}));
    assert_eq!(
        ["pause", "resume"].map(|verb| ann.send("POST", &format!("links/%2F/shovel/s/{verb}"), &json!({})).0),
        [204, 401]
    );
}

#[test]
fn stream_is_read_on_from_the_last_confirmed_message() {
    let (mut near, far, relay) = (start(), start(), Relay::start());
    relay.lead_to(Some(far.address()));
    far.peer().declare(
        1,
        &Queue { arguments: table([("x-queue-type", text("stream"))]), ..Queue::durable("from") },
    );
    let source = format!("amqp://{}", relay.address);
    shovel(&near, &source, "amqp://", &json!({"src-consumer-args": {"x-stream-offset": "next"}}));
    eventually(|| (far.peer().counts(1, "from").1 == 1).then_some(()));
    send(&far, "from", ["a"]);
    eventually(|| links(&near).pop().filter(|row| row["forwarded"] == 1));
    relay.lead_to(None);
    await_error(&near, "source");
    send(&far, "from", ["b"]);
    relay.lead_to(Some(far.address()));
    assert_eq!(take(&near, "to", 2), ["a", "b"]);
    near.ctl(&["pause_link", "s"]);
    await_links(&near, 1, "paused");
    send(&far, "from", ["c"]);
    near.restart();
    near.ctl(&["resume_link", "s"]);
    assert_eq!(take(&near, "to", 1), ["c"]);
}
