//! Databases that are down, read-only, full or restored.

use std::time::Duration;

use posthouse_testkit::peer::Arrival;
use posthouse_testkit::postgres::Postgres;
use posthouse_testkit::{Consume, FieldValue, Method, Options, Queue, table, text};

use super::{Shop, await_problem, await_rows, await_state, insert, publish, publish_confirmed, stored};
use crate::management::eventually;

const DOWN: &str = "database is unavailable";

fn dead_letters_to(queue: &str) -> posthouse_testkit::FieldTable {
    table([
        ("x-message-ttl", FieldValue::I32(0)),
        ("x-dead-letter-exchange", text("")),
        ("x-dead-letter-routing-key", text(queue)),
    ])
}

#[test]
fn only_its_own_queues_wait_for_a_database_and_they_resume_by_themselves() {
    let mut server = Postgres::start();
    let shop = Shop::on(&server);
    let mut broker = shop.broker();
    let mut peer = broker.peer();
    let with = |name, arguments| Queue { arguments, ..Queue::durable(name) };
    for queue in [
        stored("orders", table([])),
        Queue::durable("plain"),
        with("embedded", table([("x-database", text("default"))])),
        with("to-orders", dead_letters_to("orders")),
        with("to-plain", dead_letters_to("plain")),
    ] {
        peer.declare(1, &queue);
    }
    publish_confirmed(&broker, "orders", &["before"]);
    server.kill();
    peer.select_confirms(1);
    publish(&mut peer, "orders", &["during"]);
    await_problem(&broker, "Connection refused");
    for queue in ["plain", "embedded", "to-orders", "to-plain"] {
        publish_confirmed(&broker, queue, &[queue]);
    }
    broker.peer().await_counts(1, "plain", (2, 0));
    assert!(matches!(peer.arrival(Duration::ZERO), Arrival::Nothing), "nothing is confirmed");
    assert!(broker.metrics().text("/metrics").1.contains("posthouse_database_up{database=\"shop\"} 0"));
    assert_eq!(broker.log().matches("Connection refused").count(), 1);
    server.start_again();
    peer.confirmed(1, 1);
    peer.await_counts(1, "orders", (3, 0));
    assert_eq!(broker.http().get("problems").to_string().matches("\"database\"").count(), 0);

    // A broker also starts without it, and does not say that the queue is empty.
    server.kill();
    broker.restart();
    assert_eq!(
        broker.ctl(&["list_queues", "name", "state", "messages"]).lines().nth(1),
        Some("orders\tdown\t")
    );
    assert!(broker.ctl_refused(&["browse_queue", "orders"]).contains("waits for its database"));
    let mut peer = broker.peer();
    peer.consume(1, &Consume::no_ack("orders"));
    server.start_again();
    assert_eq!(peer.messages(1, 3), ["before", "during", "to-orders"]);
}

#[test]
fn dead_letters_that_a_silent_database_is_late_for_hold_up_no_others_and_enter_once() {
    let shop = Shop::postgres();
    let (broker, sql) = (shop.broker(), shop.sql());
    let mut peer = broker.peer();
    let with = |name, arguments| Queue { arguments, ..Queue::durable(name) };
    for queue in [
        stored("orders", table([])),
        stored(
            "from-shop",
            table([("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text("plain"))]),
        ),
        Queue::durable("plain"),
        with("to-orders", dead_letters_to("orders")),
        with("to-plain", dead_letters_to("plain")),
    ] {
        peer.declare(1, &queue);
    }
    publish_confirmed(&broker, "from-shop", &["leaving"]);
    let delivery_tag = peer.get(1, "from-shop", false).unwrap().tag;
    sql.run("BEGIN; UPDATE posthouse_owner SET node = node");
    publish_confirmed(&broker, "to-orders", &["late"]);
    peer.send(1, &Method::BasicReject { delivery_tag, requeue: false });
    publish_confirmed(&broker, "to-plain", &["passing"]);
    eventually(|| broker.peer().drain(1, "plain").contains(&"passing".to_owned()).then_some(()));
    await_problem(&broker, "the server does not answer");
    sql.run("ROLLBACK");
    eventually(|| (sql.column("SELECT body FROM posthouse_messages") == ["late"]).then_some(()));
    let mut broker = broker;
    broker.restart();
    assert_eq!(broker.peer().drain(1, "orders"), ["late"]);
}

#[test]
fn database_that_is_read_only_or_full_is_named_and_confirms_nothing() {
    let shop = Shop::postgres();
    let (broker, admin) = (shop.broker(), Postgres::shared().admin(shop.name()));
    let mut peer = broker.peer();
    peer.declare(1, &stored("orders", table([])));
    peer.select_confirms(1);
    let read_only = |is| {
        format!(
            "BEGIN; ALTER DATABASE {} SET default_transaction_read_only = {is}; COMMIT; \
             SELECT pg_terminate_backend(pid, 5000) \
             FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'posthouse'",
            shop.name()
        )
    };
    let full = "CREATE FUNCTION full_disk() RETURNS trigger LANGUAGE plpgsql AS \
                $$ BEGIN RAISE disk_full USING MESSAGE = 'No space left on device'; END $$; \
                CREATE TRIGGER full_disk BEFORE INSERT ON posthouse_messages EXECUTE FUNCTION full_disk()";
    let troubles = [
        (read_only(true), "read-only transaction", read_only(false)),
        (full.to_owned(), "No space left on device", "DROP FUNCTION full_disk CASCADE".to_owned()),
    ];
    for (tag, (begin, reason, end)) in (1..).zip(troubles) {
        admin.run(&begin);
        publish(&mut peer, "orders", &[reason]);
        await_problem(&broker, reason);
        assert!(matches!(peer.arrival(Duration::ZERO), Arrival::Nothing), "nothing is confirmed");
        admin.run(&end);
        assert!(matches!(peer.method(1).get(), Method::BasicAck { delivery_tag, .. } if delivery_tag == tag));
        assert_eq!(
            broker.log().lines().filter(|line| line.contains(DOWN) && line.contains(reason)).count(),
            1
        );
    }
    assert_eq!(peer.counts(1, "orders").0, 2);
}

#[test]
fn database_that_was_restored_is_read_again_and_its_consumers_are_disconnected() {
    let shop = Shop::sqlite();
    let (broker, sql) = (shop.broker(), shop.sql());
    let mut peer = broker.peer();
    peer.declare(1, &stored("orders", table([])));
    publish_confirmed(&broker, "orders", &["kept"]);
    sql.run("BEGIN IMMEDIATE; CREATE TABLE owner AS SELECT * FROM posthouse_owner; COMMIT");
    publish_confirmed(&broker, "orders", &["lost"]);
    peer.consume(1, &Consume::from("orders"));
    assert_eq!(peer.messages(1, 2), ["kept", "lost"]);
    sql.run(
        "BEGIN IMMEDIATE; DELETE FROM posthouse_messages WHERE seq > 0; DELETE FROM posthouse_owner; \
         INSERT INTO posthouse_owner SELECT * FROM owner; COMMIT",
    );
    assert!(matches!(peer.method(0).get(), Method::ConnectionClose { .. }));
    drop(peer);
    sql.run(&insert("", "orders", "new"));
    await_rows(&sql, "posthouse_outbox", 0);
    broker.peer().await_counts(1, "orders", (2, 0));
    assert!(broker.log().contains("it has lost committed transactions"));
}

#[test]
fn queue_of_a_database_without_settings_waits_and_can_be_deleted() {
    let shop = Shop::sqlite();
    let mut broker = shop.broker();
    for name in ["orders", "unwanted"] {
        broker.peer().declare(1, &stored(name, table([])));
        publish_confirmed(&broker, name, &[name]);
    }
    broker.stop();
    broker.start_again_with(Options::log().http().standalone("its settings change"));
    await_problem(&broker, "has no settings [database.shop]");
    let mut peer = broker.peer();
    peer.select_confirms(1);
    publish(&mut peer, "orders", &["unconfirmed"]);
    broker.ctl(&["delete_queue", "unwanted"]);
    assert!(matches!(peer.arrival(Duration::ZERO), Arrival::Nothing), "nothing is confirmed");
    drop(peer);
    broker.stop();
    broker.start_again_with(shop.options(""));
    await_state(&broker, "running");
    assert_eq!(shop.sql().column("SELECT body FROM posthouse_messages"), ["orders"]);
}
