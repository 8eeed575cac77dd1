//! Retained messages.

use posthouse_mqtt::packet::{Kind, PublishHead, Qos, RetainHandling, SubscribeOptions, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::{Broker, Method, MqttPeer, Options};

use crate::mqtt::conversation::Talk;
use crate::mqtt::{broker, client, durable_queue, unique};

/// Publishes a message to be retained, and waits until it is.
#[track_caller]
fn retain(peer: &mut MqttPeer, topic: &str, payload: &str) {
    let head = PublishHead { topic, qos: Qos::AtLeastOnce, id: 1, retain: true, dup: false };
    peer.publish_with(head, payload.as_bytes(), |_| {});
    peer.acknowledged(Kind::PubAck, 1);
}

/// Subscribes, and returns the topics and payloads that come at once, in order of topics.
#[track_caller]
fn found(broker: &Broker, filter: &str, count: usize) -> Vec<(String, String)> {
    let mut peer = client(broker, Version::V5);
    peer.subscribe(filter, Qos::AtMostOnce);
    let mut found: Vec<_> = (0..count)
        .map(|_| {
            let arrived = peer.message();
            assert!(arrived.retain, "MQTT-3.3.1-8");
            (arrived.topic, String::from_utf8(arrived.payload).unwrap())
        })
        .collect();
    found.sort();
    found
}

#[test]
fn new_subscribers_get_the_last_message_of_each_topic() {
    let (broker, base) = (broker(), unique("home"));
    let mut peer = client(&broker, Version::V5);
    let topic = |name: &str| format!("{base}/{name}/state");
    for (name, payload) in [("a", "old"), ("b", "on"), ("a", "new"), ("c", "gone"), ("c", "")] {
        retain(&mut peer, &topic(name), payload);
    }
    let expected = [(topic("a"), "new".to_owned()), (topic("b"), "on".to_owned())];
    assert_eq!(found(&broker, &format!("{base}/+/state"), 2), expected);
    assert_eq!(found(&broker, &format!("{base}/#"), 2), expected);
    assert_eq!(found(&broker, &topic("b"), 1), expected[1..]);
    // Only once, if the client wants it so.
    let mut careful = client(&broker, Version::V5);
    let options =
        SubscribeOptions { retain_handling: RetainHandling::SendIfNew, ..SubscribeOptions::default() };
    careful.subscribe_with(&topic("a"), options, None);
    assert_eq!(careful.message().payload, b"new");
    careful.subscribe_with(&topic("a"), options, None);
    peer.publish(&topic("a"), b"live", Qos::AtMostOnce, 0);
    let arrived = careful.message();
    assert_eq!((&arrived.payload[..], arrived.retain), (&b"live"[..], false));
}

#[test]
fn policies_and_other_clients_leave_retained_messages_alone() {
    let broker = Broker::start(Options::memory().http());
    let mut peer = client(&broker, Version::V5);
    for topic in ["a", "b", "c"] {
        retain(&mut peer, topic, "x");
    }
    broker.ctl(&["set_policy", "--apply-to", "queues", "all", ".*", r#"{"max-length": 1}"#]);
    retain(&mut peer, "d", "x");
    assert_eq!(peer.subscribe("$queue/mqtt-retained", Qos::AtLeastOnce), Reason::TOPIC_FILTER_INVALID);
    let (mut program, queue) = (broker.peer(), &durable_queue(&broker, "mqtt-retained"));
    program.send(1, &Method::BasicGet { queue, no_ack: true });
    assert_eq!(program.channel_closed(1).reply_code, 403);
    let http = broker.http();
    assert_eq!(http.ask("GET", &format!("queues/%2F/{queue}/messages")).0, 401);
    assert_eq!(
        http.send("POST", &format!("queues/%2F/{queue}/messages/purge"), &serde_json::json!({})).0,
        401
    );
    assert_eq!(found(&broker, "+", 4).len(), 4);
}

#[test]
fn retained_messages_survive_a_restart_and_slow_subscribers_get_all() {
    const TOPICS: usize = 2_500;
    let mut broker = Broker::start(Options::log());
    let mut peer = client(&broker, Version::V311);
    for number in 0..TOPICS {
        let topic = format!("meters/{number}");
        let head = PublishHead { topic: &topic, qos: Qos::AtMostOnce, id: 0, retain: true, dup: false };
        peer.publish_with(head, number.to_string().as_bytes(), |_| {});
    }
    retain(&mut peer, "meters/0", "replaced");
    broker.kill();
    broker.start_again();
    let all = found(&broker, "meters/+", TOPICS);
    let mut expected: Vec<_> =
        (1..TOPICS).map(|number| (format!("meters/{number}"), number.to_string())).collect();
    expected.push(("meters/0".to_owned(), "replaced".to_owned()));
    expected.sort();
    assert_eq!(all, expected);
    broker.stop();
    broker.check();
}

#[test]
fn last_message_that_was_to_be_retained_is_the_one_that_is() {
    let broker = broker();
    for version in [Version::V311, Version::V5] {
        let t = unique("r");
        let mut talk = Talk::open(&broker, version);
        let subscribe = format!("> 82[0001 {{}} '{t}' 00] < 90[0001 {{}} 00]");
        // v3:3.3.1-5,3.3.1-6,3.3.1-8 v5:3.3.1-9
        talk.go(&format!("> 31['{t}' {{}} =1] {subscribe} 31['{t}' {{}} =1]"));
        // Subscribers who are there get it like any other, and it replaces the former: v3:3.3.1-7,3.3.1-9
        // v5:3.3.1-5,3.3.1-12
        talk.go(&format!("> 31['{t}' {{}} =2] < 30['{t}' {{}} =2]"));
        // v3:3.3.1-12 v5:3.3.1-8
        talk.go(&format!("> 30['{t}' {{}} =live] < 30['{t}' {{}} =live]"));
        // A repeated subscription gets it again: v3:3.8.4-3 v5:3.8.4-3,3.8.4-4
        talk.go(&format!("{subscribe} 31['{t}' {{}} =2]"));
        // The publisher's session is over: v3:3.1.2-7
        talk.go("> e0[] ~");
        let mut talk = Talk::open(&broker, version);
        talk.go(&format!("{subscribe} 31['{t}' {{}} =2]"));
        // v3:3.3.1-10,3.3.1-11 v5:3.3.1-6,3.3.1-7
        talk.go(&format!("> 31['{t}' {{}}] < 30['{t}' {{}}] {subscribe} > c0[] < d0[]"));
    }
}

#[test]
fn subscribers_of_5_0_choose_which_retained_messages_they_get() {
    let (broker, t) = (broker(), unique("r"));
    let mut talk = Talk::open(&broker, Version::V5);
    talk.go(&format!("> 31['{t}' {{}} =1]"));
    // None, and those of a new subscription: v5:3.3.1-10,3.3.1-11
    talk.go(&format!("> 82[0001 {{}} '{t}' 20] < 90[0001 {{}} 00] > c0[] < d0[]"));
    talk.go(&format!("> 82[0001 {{}} '{t}' 10] < 90[0001 {{}} 00] > c0[] < d0[]"));
    talk.go(&format!("> a2[0001 {{}} '{t}'] < b0[0001 {{}} 00]"));
    talk.go(&format!("> 82[0001 {{}} '{t}' 10] < 90[0001 {{}} 00] 31['{t}' {{}} =1]"));
    talk.go(&format!("> 31['{t}' {{}}]"));
}

#[test]
fn message_that_is_retained_right_after_subscribing_comes_once() {
    let broker = broker();
    let mut talk = Talk::open(&broker, Version::V311);
    for _ in 0..20 {
        let t = unique("r");
        talk.go(&format!("> 82[0001 '{t}' 00] 31['{t}' =1] < 90[0001 00] 30['{t}' =1]"));
        talk.go(&format!("> 30['{t}' =end] < 30['{t}' =end]"));
    }
}
