//! Live tails of exchanges and queues, and the stream of events.

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Consume, EventStream, Exchange, HttpClient, Publish, Queue};
use serde_json::{Value, json};

use crate::management::broker;

fn shown(stream: &mut EventStream) -> (String, String) {
    let message = stream.data();
    let text = |name: &str| message[name].as_str().unwrap().to_owned();
    (text("routing_key"), text("payload"))
}

#[test]
fn exchange_shows_what_passes_it_without_a_binding() {
    let broker = broker();
    let (http, mut peer) = (broker.http(), broker.peer());
    peer.declare_exchange(1, &Exchange::named("inner", "fanout"));
    peer.bind_exchange(1, "inner", "amq.topic", "order.#");
    // This route is already cached.
    peer.publish(1, "amq.topic", "order.new", "too early");
    peer.counts(1, &peer_queue(&http));
    let mut orders = http.stream("exchanges/%2F/amq.topic/tail?routing_key=*.new");
    let mut inner = http.stream("exchanges/%2F/inner/tail");
    peer.publish(1, "amq.topic", "order.new", "one");
    peer.publish(1, "amq.topic", "other.new", "two");
    peer.publish(1, "amq.topic", "order.old", "three");
    let pair = |key: &str, payload: &str| (key.to_owned(), payload.to_owned());
    assert_eq!(
        [shown(&mut orders), shown(&mut orders)],
        [pair("order.new", "one"), pair("other.new", "two")]
    );
    assert_eq!(
        [shown(&mut inner), shown(&mut inner)],
        [pair("order.new", "one"), pair("order.old", "three")]
    );
    assert_eq!(http.ask("DELETE", "exchanges/%2F/inner").0, 204);
    assert_eq!(inner.next_event(), Some(("end".to_owned(), json!({"reason": "it was deleted"}))));
    assert_eq!(inner.next_event(), None);
}

/// A queue to ask for, so that everything published before has been routed.
fn peer_queue(http: &HttpClient) -> String {
    http.send("PUT", "queues/%2F/any", &json!({}));
    "any".to_owned()
}

#[test]
fn dead_letters_pass_their_exchange_too() {
    let broker = broker();
    let (http, mut peer) = (broker.http(), broker.peer());
    let arguments = json!({"x-dead-letter-exchange": "amq.fanout", "x-message-ttl": 0});
    http.send("PUT", "queues/%2F/work", &json!({"arguments": arguments}));
    let mut dead = http.stream("exchanges/%2F/amq.fanout/tail?filter=headers.x-death");
    peer.publish(1, "amq.fanout", "work", "alive");
    peer.publish(1, "", "work", "late");
    assert_eq!(shown(&mut dead), ("work".to_owned(), "late".to_owned()));
}

#[test]
fn queue_shows_what_enters_it_and_leaves_at_once() {
    let broker = broker();
    let (http, mut peer) = (broker.http(), broker.peer());
    peer.declare(1, &Queue::named("work"));
    peer.consume(1, &Consume::no_ack("work"));
    let mut tail = http.stream("queues/%2F/work/tail?body_bytes=3&filter=delivery_mode=2");
    peer.publish(1, "", "work", "transient");
    let body = "ab\u{e4}c".as_bytes();
    peer.publish_with(1, &Publish { body, properties: persistent(), ..Publish::to("", "work") });
    let message = tail.data();
    let columns = ["payload", "payload_bytes", "truncated", "payload_encoding", "exchange"];
    let columns = columns.map(|name| message[name].clone());
    assert_eq!(columns, [json!("ab"), json!(5), json!(true), json!("string"), json!("")]);
    assert_eq!(message["properties"], json!({"delivery_mode": 2}));
    assert_eq!(http.ask("DELETE", "queues/%2F/work").0, 204);
    assert_eq!(tail.next_event().unwrap().0, "end");
}

#[test]
fn messages_beyond_the_rate_are_counted() {
    const COUNT: u64 = 5_000;
    let broker = broker();
    let (http, mut peer) = (broker.http(), broker.peer());
    peer.declare(1, &Queue::named("work"));
    let mut tail = http.stream("queues/%2F/work/tail?rate=2");
    for _ in 0..COUNT {
        peer.publish(1, "", "work", "x");
    }
    let (mut shown, mut dropped) = (0, 0);
    while shown + dropped < COUNT {
        match tail.next_event().unwrap() {
            (name, count) if name == "dropped" => dropped += count["count"].as_u64().unwrap(),
            (_, message) => shown += u64::from(message["payload"] == "x"),
        }
    }
    assert!(shown >= 2 && dropped > COUNT / 2, "{shown} shown, {dropped} dropped");
    peer.await_counts(1, "work", (COUNT as u32, 0));
}

#[test]
fn events_are_seen_without_an_event_exchange() {
    let mut broker = broker();
    let http = broker.http();
    let mut queues = http.stream("events?name=queue.*");
    let mut refusals = http.stream("events?name=user.authentication.failure");
    http.send("PUT", "exchanges/%2F/x", &json!({"type": "topic"}));
    http.send("PUT", "queues/%2F/work", &json!({"durable": true}));
    let created = queues.data();
    assert_eq!((&created["event"], &created["fields"]["name"]), (&json!("queue.created"), &json!("work")));
    assert_eq!(created["fields"]["user_who_performed_action"], "guest");
    assert!(created["at"].is_u64());
    assert_eq!(HttpClient::new(broker.http_address(), "guest", "wrong").ask("GET", "overview").0, 401);
    assert_eq!(refusals.data()["fields"]["protocol"], "http");
    broker.stop();
    let end = ("end".to_owned(), json!({"reason": "the broker is stopping"}));
    assert_eq!((queues.next_event(), queues.next_event()), (Some(end), None));
}

#[test]
fn events_of_before_are_followed_by_those_that_occur() {
    let broker = broker();
    let http = broker.http();
    let create = |name: &str| http.send("PUT", &format!("queues/%2F/{name}"), &json!({}));
    let name = |stream: &mut EventStream| stream.data()["fields"]["name"].as_str().unwrap().to_owned();
    create("a");
    let mut all = http.stream("events?name=queue.*&after=0");
    create("b");
    assert_eq!([name(&mut all), name(&mut all)], ["a", "b"]);
    let after_b = all.last_id.clone();
    drop(all);
    create("c");
    let mut resumed = http.stream(&format!("events?name=queue.*&after={after_b}"));
    assert_eq!(name(&mut resumed), "c");
    let browser = http.clone().with_header(&format!("Last-Event-ID: {after_b}"));
    assert_eq!(name(&mut browser.stream("events?name=queue.*&after=0")), "c");
    let (status, refusal) = http.ask("GET", "events?after=x");
    assert_eq!((status, &refusal["reason"]), (400, &json!("expected after to be the id of an event")));
}

#[test]
fn streams_are_refused_to_those_who_may_not_see_them() {
    let broker = broker();
    let http = broker.http();
    http.send("PUT", "users/app", &json!({"password": "app", "tags": "management"}));
    let patterns = json!({"configure": ".*", "write": ".*", "read": "^mine"});
    http.send("PUT", "permissions/%2F/app", &patterns);
    for queue in ["mine", "other"] {
        http.send("PUT", &format!("queues/%2F/{queue}"), &json!({}));
    }
    let app = HttpClient::new(broker.http_address(), "app", "app");
    for path in
        ["events", "queues/%2F/other/tail", "exchanges/%2F/amq.topic/tail", "exchanges/%2F/amq.default/tail"]
    {
        assert_eq!(app.ask("GET", path).0, 401, "{path}");
    }
    let refused = |path: &str| http.ask("GET", path);
    assert_eq!((refused("queues/%2F/nosuch/tail").0, refused("exchanges/%2F/nosuch/tail").0), (404, 404));
    let (status, refusal): (u16, Value) = refused("queues/%2F/mine/tail?rate=0");
    assert_eq!((status, &refusal["reason"]), (400, &json!("expected rate of 1 to 1000, got 0")));
    let mut mine = app.stream("queues/%2F/mine/tail");
    assert_eq!(http.ask("DELETE", "permissions/%2F/app").0, 204);
    assert_eq!(mine.next_event().unwrap().0, "end");
}
