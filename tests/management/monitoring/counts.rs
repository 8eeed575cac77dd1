//! Counts with their rates, and earlier ones for charts.

use posthouse_testkit::{Consume, FieldValue, HttpClient, Properties, Publish, Queue, table, text};
use serde_json::{Value, json};

use crate::management::{broker, eventually};

/// The events of an object, once one of them has that count.
fn events(http: &HttpClient, path: &str, name: &str, count: u64) -> Value {
    eventually(|| Some(http.get(path)["message_stats"].take()).filter(|events| events[name] == json!(count)))
}

#[test]
fn exchange_counts_what_came_and_in_how_many_queues_it_went() {
    let broker = broker();
    let mut peer = broker.peer();
    for queue in ["a", "b"] {
        peer.declare(1, &Queue::durable(queue));
        peer.bind(1, queue, "amq.fanout", "");
    }
    peer.publish(1, "amq.fanout", "", "1");
    peer.publish(1, "amq.fanout", "", "2");
    peer.publish(1, "amq.direct", "nobody", "3");
    // Its queues depend on its headers.
    let headers = table([("CC", FieldValue::Array(vec![text("b")]))]);
    let properties = Properties { headers: Some(headers), ..Properties::default() };
    peer.publish_with(1, &Publish { properties, ..Publish::to("", "a") });
    peer.counts(1, "a");
    let http = broker.http();
    let counted = |exchange: &str, published: u64| {
        events(&http, &format!("exchanges/%2F/{exchange}"), "publish_in", published)["publish_out"].take()
    };
    assert_eq!(counted("amq.fanout", 2), 4);
    assert_eq!(counted("amq.direct", 1), 0);
    assert_eq!(counted("amq.default", 1), 2);
    let listed = http.get("exchanges/%2F?sort=message_stats.publish_in&sort_reverse=true");
    assert_eq!(
        (&listed[0]["name"], &listed[0]["message_stats"]["publish_out"]),
        (&json!("amq.fanout"), &json!(4))
    );
    assert!(listed[0]["message_stats"]["publish_in_details"]["rate"].is_number());
}

#[test]
fn channel_counts_its_messages_and_has_rates_once_it_is_looked_at_again() {
    let broker = broker();
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("work"));
    peer.select_confirms(1);
    peer.publish(1, "", "work", "1");
    peer.publish(1, "", "nosuch", "2");
    peer.confirmed(1, 2);
    peer.open_channel(2);
    peer.consume(2, &Consume::from("work"));
    let message = peer.message(2);
    let http = broker.http();
    let [publisher, consumer] = ["1", "2"].map(|number| {
        let name = http.get("connections")[0]["name"].as_str().unwrap().to_owned();
        format!("channels/{}%20({number})", name.replace(' ', "%20").replace('>', "%3E"))
    });
    let published = events(&http, &publisher, "publish", 2);
    assert_eq!((&published["confirm"], &published["drop_unroutable"]), (&json!(2), &json!(1)));
    assert_eq!(events(&http, &consumer, "deliver", 1)["ack_details"]["rate"], 0.0);
    peer.ack(2, message.tag);
    eventually(|| {
        let acknowledged = http.get(&consumer)["message_stats"].take();
        (acknowledged["ack"] == 1 && acknowledged["ack_details"]["rate"].as_f64() > Some(0.0)).then_some(())
    });
    let of_connection = consumer.replace("channels/", "connections/").replace("%20(2)", "/channels");
    assert_eq!(http.get(&of_connection)[1]["message_stats"]["deliver_get"], 1);
}

#[test]
fn virtual_host_counts_the_bytes_of_its_clients_also_when_they_have_left() {
    let broker = broker();
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("work"));
    peer.publish(1, "", "work", &"x".repeat(100_000));
    peer.counts(1, "work");
    let http = broker.http();
    let received = || http.get("vhosts/%2F")["recv_oct"].as_u64().filter(|bytes| *bytes > 100_000);
    let before = eventually(received);
    drop(peer);
    eventually(|| http.get("connections").as_array().unwrap().is_empty().then_some(()));
    let _other = broker.peer();
    eventually(|| received().filter(|bytes| *bytes > before));
}

#[test]
fn earlier_counts_come_where_they_are_asked_for() {
    let broker = broker();
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("work"));
    peer.publish(1, "", "work", "1");
    peer.counts(1, "work");
    let http = broker.http();
    let wanted = "lengths_age=10&lengths_incr=1&msg_rates_age=10&msg_rates_incr=1";
    for (path, lengths) in
        [("queues/%2F/work", "/messages_details"), ("overview", "/queue_totals/messages_details")]
    {
        let details = eventually(|| {
            let details = http.get(&format!("{path}?{wanted}")).pointer(lengths)?.clone();
            let samples = details["samples"].as_array().unwrap();
            (samples.len() > 1 && samples[0]["sample"] == 1).then_some(details)
        });
        let times = [0, 1].map(|at| details["samples"][at]["timestamp"].as_u64().unwrap());
        assert_eq!((times[0] - times[1], times[0] % 1_000), (1_000, 0));
        assert!(details["avg"].is_number() && details["avg_rate"].is_number());
        let events = &http.get(&format!("{path}?{wanted}"))["message_stats"];
        assert!(events["publish_details"]["samples"].is_array(), "{events}");
        assert!(http.get(path).pointer(lengths).unwrap().get("samples").is_none());
    }
    let (status, answer) = http.ask("GET", "overview?lengths_age=86400&lengths_incr=1");
    assert!(status == 400 && answer["reason"].as_str().unwrap().contains("lengths_incr"), "{answer}");
}

#[test]
fn queue_says_whether_its_consumers_could_take_more_and_since_when_it_is_idle() {
    let broker = broker();
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("work"));
    peer.prefetch(1, 1, false);
    peer.consume(1, &Consume::from("work"));
    let http = broker.http();
    let shown = || http.get("queues/%2F/work");
    let capacity = |queue: &Value| queue["consumer_capacity"].as_f64().unwrap();
    let ready = eventually(|| Some(shown()).filter(|queue| capacity(queue) > 0.2));
    assert_eq!(ready["consumer_utilisation"], ready["consumer_capacity"]);
    peer.publish(1, "", "work", "1");
    peer.message(1);
    // It has as many as it wants.
    eventually(|| (capacity(&shown()) < capacity(&ready)).then_some(()));
    let idle = eventually(|| shown()["idle_since"].as_str().map(str::to_owned));
    assert!(idle.len() == "2026-12-21T18:20:11.123+00:00".len() && idle.ends_with("+00:00"), "{idle}");
}
