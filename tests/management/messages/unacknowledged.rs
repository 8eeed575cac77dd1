//! Unacknowledged messages are listed with their holder and delivery time.

use posthouse_testkit::{Broker, Consume, Method, Options, Queue, table, text};
use serde_json::{Value, json};

fn column(rows: &Value, name: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[name].clone()).collect()
}

#[test]
fn each_message_is_shown_with_its_consumer_channel_or_lease() {
    let broker = Broker::start(Options::log().http());
    let (http, mut peer) = (broker.http(), broker.peer());
    peer.declare(
        1,
        &Queue { arguments: table([("x-queue-type", text("quorum"))]), ..Queue::durable("work") },
    );
    for body in ["a", "b", "c", "d", "e"] {
        peer.publish(1, "", "work", body);
    }
    peer.await_counts(1, "work", (5, 0));
    let failed = json!({"count": 1, "ackmode": "reject_requeue_true", "encoding": "auto"});
    assert_eq!(http.send("POST", "queues/%2F/work/get", &failed).0, 200);
    peer.prefetch(1, 2, false);
    let tag = peer.consume(1, &Consume::from("work"));
    assert_eq!([peer.message(1).text(), peer.message(1).text()], ["a", "b"]);
    peer.open_channel(2);
    assert_eq!(peer.get(2, "work", false).unwrap().text(), "c");
    let leased = http.send("POST", "queues/%2F/work/leases", &json!({"visibility": 600})).1;
    assert_eq!(leased["messages"][0]["payload"], "d");

    let path = "queues/%2F/work/unacknowledged";
    let rows = http.get(path);
    assert_eq!(column(&rows, "payload"), json!(["a", "b", "c", "d"]));
    assert_eq!(column(&rows, "consumer_tag"), json!([tag, tag, null, null]));
    assert_eq!(column(&rows, "redelivered"), json!([true, false, false, false]));
    assert_eq!(column(&rows, "attempts"), json!([1, 0, 0, 0]));
    let channels = http.get("channels?sort=number");
    let [first, second] = [&channels[0]["name"], &channels[1]["name"]];
    assert_eq!(column(&rows, "channel"), json!([first, first, second, null]));
    let connection = &http.get("connections")[0]["name"];
    assert_eq!(column(&rows, "connection"), json!([connection, connection, connection, null]));
    for (row, is_leased) in rows.as_array().unwrap().iter().zip([false, false, false, true]) {
        assert_eq!((&row["user"], row["leased_until"].is_u64()), (&json!("guest"), is_leased));
        let received_s = row["received_at"].as_u64().unwrap() / 1000;
        assert!((received_s - 1..received_s + 60).contains(&(row["delivered_at"].as_u64().unwrap() / 1000)));
    }
    let some = http.get(&format!("{path}?skip=1&count=2"));
    assert_eq!(column(&some, "payload"), json!(["b", "c"]));
    let shown = broker.ctl(&["list_unacknowledged", "work", "payload", "consumer_tag"]);
    assert_eq!(shown.lines().next(), Some(&*format!("a\t{tag}")));
    let queue = http.get("queues/%2F/work");
    assert_eq!((&queue["messages_ready"], &queue["messages_unacknowledged"]), (&json!(1), &json!(4)));
}

#[test]
fn acknowledgement_counts_when_its_transaction_is_committed() {
    let broker = crate::management::broker();
    let (http, mut peer) = (broker.http(), broker.peer());
    peer.declare(1, &Queue::named("work"));
    peer.publish(1, "", "work", "a");
    peer.call(1, &Method::TxSelect {});
    let got = peer.get(1, "work", false).unwrap();
    peer.ack(1, got.tag);
    peer.counts(1, "work");
    let path = "queues/%2F/work/unacknowledged";
    assert_eq!(column(&http.get(path), "payload"), json!(["a"]));
    peer.call(1, &Method::TxCommit {});
    assert_eq!(http.get(path), json!([]));
    assert_eq!(http.ask("GET", "queues/%2F/nosuch/unacknowledged").0, 404);
}
