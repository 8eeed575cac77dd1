//! Rows of the outbox become messages.

use posthouse_testkit::{Broker, Consume, Exchange, FieldValue, Queue, table, text};
use serde_json::json;

use super::{Shop, await_problem, await_rows, await_state, insert, on_both, stored};
use crate::management::eventually;

on_both!(
    committed_rows_reach_any_exchange_in_their_order_and_others_never,
    rows_that_cannot_be_published_are_rejected_with_their_reason,
    rows_for_a_full_queue_hold_back_only_their_own_key,
    rows_wait_for_their_user_and_have_its_permissions,
);

fn committed_rows_reach_any_exchange_in_their_order_and_others_never(shop: &Shop) {
    let (broker, sql) = (shop.broker(), shop.sql());
    let mut peer = broker.peer();
    let stream = Queue { arguments: table([("x-queue-type", text("stream"))]), ..Queue::durable("log") };
    for queue in [stored("orders", table([])), Queue::durable("plain"), stream] {
        peer.declare(1, &queue);
        peer.bind(1, queue.queue, "amq.topic", "order.*");
    }
    sql.run(&format!("BEGIN; {} ROLLBACK", insert("amq.topic", "order.paid", "never")));
    let bodies: Vec<_> = (0..2500).map(|number| number.to_string()).collect();
    sql.run(&format!(
        "BEGIN; {} COMMIT",
        bodies.iter().map(|body| insert("amq.topic", "order.paid", body)).collect::<String>()
    ));
    let properties = json!({"message_id": "own", "priority": 3, "type": null, "headers": {"x-delay": 1}});
    sql.run(&format!(
        "INSERT INTO posthouse_outbox (exchange, routing_key, properties) \
         VALUES ('amq.default', 'orders', '{properties}')"
    ));
    await_rows(&sql, "posthouse_outbox", 0);
    peer.consume(1, &Consume::no_ack("orders"));
    let first = peer.message(1).properties();
    assert!(
        first.message_id.as_ref().is_some_and(|id| id.starts_with("shop-")) && first.delivery_mode == Some(2)
    );
    assert_eq!(peer.messages(1, 2499), bodies[1..]);
    let last = peer.message(1);
    assert_eq!(
        (last.properties().message_id.as_deref(), last.properties().priority, last.body.len()),
        (Some("own"), Some(3), 0)
    );
    let mut other = broker.peer();
    assert_eq!((other.counts(1, "plain").0, other.counts(1, "log").0), (2500, 2500));
    assert_eq!(other.get(1, "plain", true).unwrap().properties(), first);
    let row =
        eventually(|| Some(await_state(&broker, "running")).filter(|row| row["outbox_published"] == 2501));
    assert_eq!((&row["outbox_rejected"], &row["queues"]), (&json!(0), &json!(1)));
    assert!(
        broker
            .metrics()
            .text("/metrics")
            .1
            .contains("posthouse_database_outbox_published_total{database=\"shop\"} 2501")
    );
}

#[test]
fn row_that_commits_after_a_later_one_is_not_missed() {
    let shop = Shop::postgres();
    let (broker, slow, quick) = (shop.broker(), shop.sql(), shop.sql());
    let mut peer = broker.peer();
    peer.declare(1, &stored("orders", table([])));
    peer.consume(1, &Consume::no_ack("orders"));
    slow.run(&format!("BEGIN; {}", insert("", "orders", "slow")));
    quick.run(&insert("", "orders", "quick"));
    assert_eq!(peer.message(1).text(), "quick");
    slow.run("COMMIT");
    assert_eq!(peer.message(1).text(), "slow");
}

fn rows_that_cannot_be_published_are_rejected_with_their_reason(shop: &Shop) {
    let broker = Broker::start(shop.options("").set("POSTHOUSE__AMQP__MAX_MESSAGE_SIZE", 2000));
    await_state(&broker, "running");
    let (sql, mut peer, http) = (shop.sql(), broker.peer(), broker.http());
    let tiny = [("x-max-length-bytes", FieldValue::I32(2)), ("x-overflow", text("reject-publish"))];
    for queue in [stored("orders", table([])), stored("tiny", table(tiny)), Queue::durable("checked")] {
        peer.declare(1, &queue);
    }
    peer.declare_exchange(1, &Exchange { internal: true, ..Exchange::named("inner", "fanout") });
    http.send("PUT", "schemas/%2F/order", &json!({"type": "json", "source": r#"{"required": ["id"]}"#}));
    http.send(
        "PUT",
        "validations/%2F/orders",
        &json!({"exchange": "", "key": "checked", "schemas": ["order"]}),
    );
    let with = |properties: &str| {
        format!("INSERT INTO posthouse_outbox (routing_key, properties) VALUES ('orders', '{properties}');")
    };
    let rows = [
        (insert("none", "", "a"), "no exchange 'none'"),
        (insert("", "none", "a"), "no queue 'none'"),
        (insert("amq.direct", "none", "a"), "routes the message to no queue"),
        (insert("inner", "", "a"), "cannot publish to internal exchange"),
        (insert("", &"k".repeat(256), "a"), "routing_key: expected at most 255 bytes"),
        (insert("", "orders", &"b".repeat(2001)), "larger than"),
        (insert("", "tiny", "abc"), "larger than max-length-bytes of queue 'tiny'"),
        (insert("", "checked", "{}"), "\"id\" is a required property"),
        (with("{"), "properties: "),
        (with("[1]"), "properties: expected a JSON object"),
        (with(r#"{"colour": "red"}"#), "properties: there is no property \"colour\""),
        (with(r#"{"expiration": "soon\u0000"}"#), "invalid expiration"),
        (with(&" ".repeat(2 << 20)), "bytes beside the body"),
    ];
    sql.run(&(rows.iter().map(|(row, _)| row.as_str()).collect::<String>() + &insert("", "orders", "good")));
    await_rows(&sql, "posthouse_outbox", 0);
    let reasons = sql.column("SELECT reason FROM posthouse_rejected ORDER BY id");
    assert_eq!(reasons.len(), rows.len(), "{reasons:?}");
    reasons
        .iter()
        .zip(rows)
        .for_each(|(got, (_, reason))| assert!(got.contains(reason), "expected {reason}, got {got}"));
    assert_eq!(sql.column("SELECT body FROM posthouse_rejected WHERE routing_key = 'tiny'"), ["abc"]);
    assert_eq!(peer.drain(1, "orders"), ["good"]);
    eventually(|| http.get("problems").to_string().contains("outbox_rejected").then_some(()));
}

fn rows_for_a_full_queue_hold_back_only_their_own_key(shop: &Shop) {
    let (broker, sql) = (shop.broker(), shop.sql());
    let mut peer = broker.peer();
    let limit = table([("x-max-length", FieldValue::I32(2)), ("x-overflow", text("reject-publish"))]);
    for queue in [
        stored("full", limit.clone()),
        Queue { arguments: limit, ..Queue::durable("plain") },
        stored("all", table([])),
    ] {
        peer.declare(1, &queue);
    }
    for (queue, key) in [("full", "a"), ("all", "a"), ("plain", "b"), ("all", "b")] {
        peer.bind(1, queue, "amq.direct", key);
    }
    let rows = (0..1200)
        .map(|number| insert("amq.direct", if number < 1195 { "a" } else { "b" }, &number.to_string()));
    sql.run(&format!("BEGIN; {} {} COMMIT", rows.collect::<String>(), insert("", "all", "free")));
    peer.await_counts(1, "all", (5, 0));
    assert_eq!(peer.drain(1, "all"), ["0", "1", "1195", "1196", "free"]);
    eventually(|| {
        let row = await_state(&broker, "running");
        (row["outbox_held_keys"] == 2 && row["outbox_lag_ms"].as_u64() > Some(0)).then_some(())
    });
    peer.consume(1, &Consume::no_ack("plain"));
    assert_eq!(peer.messages(1, 5), ["1195", "1196", "1197", "1198", "1199"]);
    peer.delete(1, "full");
    await_rows(&sql, "posthouse_outbox", 0);
    assert_eq!(
        (peer.counts(1, "all").0, sql.count("posthouse_rejected")),
        (1196, 0),
        "none has entered twice"
    );
}

fn rows_wait_for_their_user_and_have_its_permissions(shop: &Shop) {
    let broker = Broker::start(shop.options("publish_as = \"app\""));
    await_problem(&broker, "the outbox waits: there is no user 'app'");
    let (sql, mut peer) = (shop.sql(), broker.peer());
    peer.declare(1, &stored("orders", table([])));
    peer.bind(1, "orders", "amq.topic", "#");
    let forged = r#"INSERT INTO posthouse_outbox (exchange, routing_key, properties)
                    VALUES ('amq.topic', 'own', '{"user_id": "guest"}');"#;
    sql.run(
        &[
            &insert("", "orders", "a"),
            &insert("amq.topic", "other", "b"),
            forged,
            &insert("amq.topic", "own", "c"),
        ]
        .concat(),
    );
    broker.ctl(&["add_user", "app", "secret"]);
    broker.ctl(&["set_topic_permissions", "app", "amq.topic", "^own$", ""]);
    await_problem(&broker, "access to vhost '/' refused for user 'app'");
    assert_eq!(sql.count("posthouse_outbox"), 4);
    broker.ctl(&["set_permissions", "app", "", "^amq\\.topic$", ""]);
    await_rows(&sql, "posthouse_outbox", 0);
    assert_eq!((peer.drain(1, "orders"), sql.count("posthouse_rejected")), (vec!["c".to_owned()], 3));
    broker.ctl(&["set_user_tags", "app", "management"]);
    let app = posthouse_testkit::HttpClient::new(broker.http_address(), "app", "secret");
    assert_eq!(app.ask("GET", "databases").0, 401);
}
