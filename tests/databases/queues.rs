//! What the tables have of queues, and what a broker makes of them.

use posthouse_mqtt::packet::{Kind, Qos, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::calls::persistent;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{
    Broker, Consume, Exchange, FieldValue, Method, MqttPeer, Options, Properties, Publish, Queue, table, text,
};
use serde_json::json;

use super::{Shop, await_problem, await_rows, await_state, on_both, publish, publish_confirmed, stored};
use crate::management::eventually;

on_both!(
    confirmed_messages_are_readable_rows_until_they_are_settled,
    broker_with_an_empty_disk_continues_from_the_database,
    restart_keeps_failures_and_marks_only_delivered_messages,
    deleted_queue_stays_deleted_and_its_name_begins_empty,
    rows_of_a_queue_that_cannot_be_declared_wait_for_it,
    duplicates_are_known_after_a_crash_from_a_bounded_number_of_notes,
    long_queue_is_paged_out_and_read_again_if_that_is_damaged,
    http_and_mqtt_reach_the_same_rows,
);

#[test]
fn get_does_not_overtake_a_message_that_waits_for_room_in_the_lane() {
    let shop = Shop::sqlite();
    let (broker, sql) = (shop.broker(), shop.sql());
    let (mut peer, mut other) = (broker.peer(), broker.peer());
    ["busy", "empty", "orders"].iter().for_each(|name| _ = peer.declare(1, &stored(name, table([]))));
    sql.run("BEGIN IMMEDIATE");
    // Each is a batch of its own, and none is answered.
    for _ in 0..100 {
        other.publish(1, "", "busy", "x");
        assert_eq!(other.get(1, "empty", true), None);
    }
    // The request arrives while the message is about to enter the lane.
    broker.fail_at("lane.filling", "pause");
    peer.publish(1, "", "orders", "a");
    broker.await_fail_point("lane.filling");
    peer.send(1, &Method::BasicGet { queue: "orders", no_ack: true });
    broker.ctl(&["status"]);
    broker.fail_at("lane.filling", "off");
    (0..10).for_each(|_| assert_eq!(other.get(1, "empty", true), None));
    sql.run("ROLLBACK");
    let answer = peer.method(1);
    assert!(matches!(answer.get(), Method::BasicGetOk { .. }), "{:?}", answer.get());
}

fn confirmed_messages_are_readable_rows_until_they_are_settled(shop: &Shop) {
    const NAME: &str = "o'; DROP TABLE posthouse_messages; -- $1";
    let (broker, sql) = (shop.broker(), shop.sql());
    let mut peer = broker.peer();
    peer.declare(1, &stored(NAME, table([])));
    publish_confirmed(&broker, NAME, &["one", "two", "three"]);
    assert_eq!(sql.column("SELECT body FROM posthouse_messages ORDER BY seq"), ["one", "two", "three"]);
    assert_eq!(sql.column("SELECT DISTINCT queue FROM posthouse_messages WHERE routing_key = queue"), [NAME]);
    let message = peer.get(1, NAME, false).unwrap();
    assert_eq!(sql.count("posthouse_messages"), 3);
    peer.ack(1, message.tag);
    await_rows(&sql, "posthouse_messages", 2);
    peer.call(1, &Method::QueuePurge { queue: NAME, nowait: false });
    assert_eq!(sql.count("posthouse_messages"), 0, "a purge is answered when it is committed");
}

fn broker_with_an_empty_disk_continues_from_the_database(shop: &Shop) {
    let mut first = shop.broker();
    let (mut peer, queue) =
        (first.peer(), stored("orders", table([("x-max-priority", FieldValue::I32(200))])));
    peer.declare(1, &queue);
    peer.declare(1, &stored("empty", table([])));
    peer.bind(1, "orders", "amq.direct", "a\0b");
    peer.select_confirms(1);
    let properties = |priority| Properties {
        priority: Some(priority),
        headers: Some(table([("n", text("\0"))])),
        ..persistent()
    };
    for (priority, body) in [(0, &b""[..]), (200, b"\0\xff"), (5, b"five")] {
        peer.publish_with(
            1,
            &Publish { body, properties: properties(priority), ..Publish::to("amq.direct", "a\0b") },
        );
    }
    peer.confirmed(1, 3);
    first.kill();
    let second = shop.broker();
    let mut peer = second.peer();
    assert_eq!((peer.declare(1, &queue).1, peer.counts(1, "empty")), (3, (0, 0)));
    for (priority, body) in [(200, &b"\0\xff"[..]), (5, b"five"), (0, b"")] {
        let got = peer.get(1, "orders", true).unwrap();
        assert_eq!((&*got.exchange, &*got.routing_key, &got.body[..]), ("amq.direct", "a\0b", body));
        assert_eq!(got.properties(), properties(priority));
    }
    // The first one returns, and must wait.
    first.start_again();
    await_problem(&first, "another broker uses it");
    publish_confirmed(&second, "empty", &["later"]);
    drop(second);
    await_state(&first, "running");
    assert_eq!(first.peer().drain(1, "empty"), ["later"]);
}

fn restart_keeps_failures_and_marks_only_delivered_messages(shop: &Shop) {
    let mut broker = shop.broker();
    let limited = table([("x-queue-type", text("quorum")), ("x-delivery-limit", FieldValue::I32(1))]);
    let mut peer = broker.peer();
    peer.declare(1, &stored("orders", limited));
    publish_confirmed(&broker, "orders", &["failing", "untouched"]);
    let delivery_tag = peer.get(1, "orders", false).unwrap().tag;
    peer.send(1, &Method::BasicReject { delivery_tag, requeue: true });
    peer.close();
    broker.restart();
    let mut peer = broker.peer();
    let again = peer.get(1, "orders", false).unwrap();
    assert_eq!((again.text(), again.redelivered), ("failing".to_owned(), true));
    peer.send(1, &Method::BasicReject { delivery_tag: again.tag, requeue: true });
    let next = peer.get(1, "orders", true).unwrap();
    assert_eq!((next.text(), next.redelivered), ("untouched".to_owned(), false));
    peer.close();
    broker.stop();
    assert_eq!(shop.sql().count("posthouse_messages"), 0, "an orderly stop commits the last settlements");
    broker.check();
}

fn deleted_queue_stays_deleted_and_its_name_begins_empty(shop: &Shop) {
    let mut broker = shop.broker();
    let mut peer = broker.peer();
    for name in ["gone", "again"] {
        peer.declare(1, &stored(name, table([])));
        publish_confirmed(&broker, name, &["old"]);
    }
    peer.delete(1, "again");
    peer.declare(1, &stored("again", table([])));
    publish_confirmed(&broker, "again", &["new"]);
    // The database cannot hear of the deletion before the crash.
    let sql = shop.sql();
    sql.run("BEGIN; UPDATE posthouse_owner SET node = node");
    peer.delete(1, "gone");
    broker.kill();
    sql.run("ROLLBACK");
    broker.start_again();
    await_state(&broker, "running");
    assert_eq!(broker.ctl(&["list_queues", "name", "messages"]), "again\t1\n");
    assert_eq!(sql.column("SELECT body FROM posthouse_messages"), ["new"]);
    assert_eq!(sql.column("SELECT queue FROM posthouse_queues"), ["again"]);
}

fn rows_of_a_queue_that_cannot_be_declared_wait_for_it(shop: &Shop) {
    let mut first = shop.broker();
    first.peer().declare(1, &stored("orders", table([])));
    publish_confirmed(&first, "orders", &["kept"]);
    first.stop();
    let mut second = Broker::start(Options::log().standalone("its queue must be there first"));
    second.peer().declare(1, &Queue::durable("orders"));
    second.stop();
    second.start_again_with(shop.options(""));
    await_problem(&second, "queue 'orders' in vhost '/' is in the database, but not served: a queue outside");
    let mut peer = second.peer();
    peer.delete(1, "orders");
    peer.declare(1, &stored("orders", table([])));
    publish_confirmed(&second, "orders", &["new"]);
    assert_eq!(peer.drain(1, "orders"), ["kept", "new"]);
}

fn duplicates_are_known_after_a_crash_from_a_bounded_number_of_notes(shop: &Shop) {
    const LAST: u64 = 1100;
    let mut broker = shop.broker();
    let window = [("x-message-deduplication", FieldValue::Bool(true)), ("x-cache-size", FieldValue::I32(10))];
    broker.peer().declare(1, &stored("orders", table(window)));
    let send = |broker: &Broker, values: &mut dyn Iterator<Item = u64>| {
        let mut peer = broker.peer();
        peer.select_confirms(1);
        for (tag, value) in (1..).zip(values) {
            let headers = Some(table([("x-deduplication-header", text(&value.to_string()))]));
            peer.publish_with(
                1,
                &Publish { properties: Properties { headers, ..persistent() }, ..Publish::to("", "orders") },
            );
            let answer = peer.method(1);
            assert!(matches!(answer.get(), Method::BasicAck { delivery_tag, .. } if delivery_tag == tag));
        }
        peer.call(1, &Method::QueuePurge { queue: "orders", nowait: false })
    };
    send(&broker, &mut (1..=LAST));
    assert!(shop.sql().count("posthouse_notes WHERE queue = 'orders'") < 200);
    broker.kill();
    broker.start_again();
    let purged = send(&broker, &mut [LAST, LAST - 5, 1].into_iter());
    assert_eq!(purged.get(), Method::QueuePurgeOk { message_count: 1 });
}

fn long_queue_is_paged_out_and_read_again_if_that_is_damaged(shop: &Shop) {
    let mut broker = shop.broker();
    broker.peer().declare(1, &stored("orders", table([])));
    let bodies: Vec<_> = (0..300).map(|number| format!("{number:>65535}")).collect();
    publish_confirmed(&broker, "orders", &bodies.iter().map(String::as_str).collect::<Vec<_>>());
    broker.restart();
    await_state(&broker, "running");
    let files = |directory: &str| std::fs::read_dir(broker.data_dir().join(directory)).unwrap().flatten();
    assert_eq!(files("segments").count(), 0, "the broker's disk keeps none of them");
    let size = |file: &std::fs::DirEntry| file.metadata().unwrap().len();
    eventually(|| (files("spill").map(|file| size(&file)).sum::<u64>() > 8 << 20).then_some(()));
    let spill = files("spill").max_by_key(size).unwrap();
    let file = std::fs::OpenOptions::new().write(true).open(spill.path()).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"damage", size(&spill) / 2).unwrap();
    let mut peer = broker.peer();
    peer.consume(1, &Consume::from("orders"));
    assert!(peer.messages(1, 300) == bodies);
    assert!(broker.log().contains("a file in spill/ is damaged"));
}

fn http_and_mqtt_reach_the_same_rows(shop: &Shop) {
    let (broker, sql) = (shop.broker(), shop.sql());
    let (http, mut peer) = (broker.http(), broker.peer());
    http.send("PUT", "queues/%2F/readings", &json!({"durable": true, "arguments": {"x-database": "shop"}}));
    peer.bind(1, "readings", "amq.topic", "plant.#");
    let message =
        json!({"routing_key": "plant.a", "payload": "http", "payload_encoding": "string", "properties": {}});
    assert_eq!(http.send("POST", "exchanges/%2F/amq.topic/publish", &message).1["routed"], true);
    assert_eq!(sql.count("posthouse_messages"), 1);
    let mut device = MqttPeer::open(broker.mqtt_address(), &connect("device", Version::V311, false)).0;
    for (rows, qos, answer) in [(2, Qos::AtLeastOnce, Kind::PubAck), (3, Qos::ExactlyOnce, Kind::PubRec)] {
        device.publish("plant/b", b"mqtt", qos, 1);
        assert_eq!(
            (device.acknowledged(answer, 1), sql.count("posthouse_messages")),
            (Reason::SUCCESS, rows)
        );
    }
    assert!(broker.ctl(&["browse_queue", "readings"]).contains("http"));
    let take = json!({"count": 5, "ackmode": "ack_requeue_false", "encoding": "auto"});
    assert_eq!(http.send("POST", "queues/%2F/readings/get", &take).1.as_array().unwrap().len(), 3);
    await_rows(&sql, "posthouse_messages", 0);
}

#[test]
fn default_database_needs_no_settings_and_no_file_before_its_first_queue() {
    let mut broker = Broker::start(Options::log().standalone("its file is on one node"));
    let file = broker.data_dir().join("databases/default.sqlite");
    assert_eq!((broker.ctl(&["list_databases"]), file.exists()), (String::new(), false));
    let mut peer = broker.peer();
    peer.declare(
        1,
        &Queue { arguments: table([("x-database", text("default"))]), ..Queue::durable("orders") },
    );
    publish_confirmed(&broker, "orders", &["one"]);
    // The lanes that it has started change nothing for other queues.
    peer.declare(1, &Queue::durable("plain"));
    let delete = Method::QueueDelete { queue: "plain", if_unused: false, if_empty: true, nowait: false };
    assert_eq!(peer.call(1, &delete).get(), Method::QueueDeleteOk { message_count: 0 });
    broker.kill();
    broker.start_again();
    assert_eq!(
        broker.ctl(&["list_databases", "name", "type", "state", "queues"]),
        "default\tsqlite\trunning\t1\n"
    );
    assert_eq!(broker.peer().drain(1, "orders"), ["one"]);
}

#[test]
fn declarations_that_no_database_can_have_are_refused() {
    let shop = Shop::sqlite();
    let broker = Broker::start(shop.options("vhost = \"other\""));
    let of =
        |database: &str| Queue { arguments: table([("x-database", text(database))]), ..Queue::durable("q") };
    let mut stream = of("default");
    stream.arguments.0.push(("x-queue-type".to_owned(), text("stream")));
    for (queue, reason) in [
        (of("shop"), "expected a database of this virtual host (default), got 'shop'"),
        (Queue { durable: false, ..of("default") }, "expected a durable queue that is not exclusive"),
        (Queue { queue: "a\0", ..of("default") }, "expected names without a zero byte"),
        (stream, "invalid arg 'x-database'"),
    ] {
        let answer = broker.peer().call(1, &queue.method());
        let Method::ChannelClose { reply_code: 406, reply_text, .. } = answer.get() else {
            panic!("{answer:?}")
        };
        assert!(reply_text.contains(reason), "{reply_text}");
    }
    broker.peer().declare(1, &of("default"));
    assert!(
        broker
            .ctl_refused(&["convert_queue", "q", "--to", "quorum"])
            .contains("expected a queue that is in no database")
    );
}

#[test]
fn duplicate_of_a_message_that_the_database_lacks_is_not_confirmed() {
    let shop = Shop::sqlite();
    let (mut broker, sql) = (shop.broker(), shop.sql());
    let mut peer = broker.peer();
    let arguments = table([("x-cache-size", FieldValue::I32(10)), ("x-cache-persistence", text("disk"))]);
    peer.declare_exchange(
        1,
        &Exchange { durable: true, arguments, ..Exchange::named("once", "x-message-deduplication") },
    );
    for queue in [stored("orders", table([])), Queue::durable("plain")] {
        peer.declare(1, &queue);
        peer.bind(1, queue.queue, "once", "");
    }
    let properties =
        Properties { headers: Some(table([("x-deduplication-header", text("a"))])), ..persistent() };
    let message = Publish { properties, body: b"a", ..Publish::to("once", "") };
    sql.run("BEGIN IMMEDIATE");
    peer.publish_with(1, &message);
    eventually(|| (broker.peer().counts(1, "plain").0 == 1).then_some(()));
    publish(&mut peer, "plain", &["sync"]);
    publish_confirmed(&broker, "plain", &["sync"]);
    broker.kill();
    sql.run("ROLLBACK");
    broker.start_again();
    let mut peer = broker.peer();
    peer.select_confirms(1);
    peer.publish_with(1, &message);
    peer.confirmed(1, 1);
    assert_eq!(peer.drain(1, "orders"), ["a"]);
}
