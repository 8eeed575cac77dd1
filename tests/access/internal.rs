//! No client reaches the broker's own queues, or speaks under its topics.

use posthouse_mqtt::packet::{Kind, PublishHead, Qos, Version};
use posthouse_testkit::{Broker, FieldValue, Method, Options, Properties, Publish, Queue, table, text};

use crate::access::{User, subscribes};
use crate::mqtt::{client, durable_queue, expect};

#[test]
fn no_route_overwrites_a_retained_message() {
    let broker = Broker::start(Options::log());
    let mut device = client(&broker, Version::V5);
    let head = PublishHead { topic: "door/state", qos: Qos::AtLeastOnce, id: 1, retain: true, dup: false };
    device.publish_with(head, b"shut", |_| {});
    device.acknowledged(Kind::PubAck, 1);
    let (mut peer, retained) = (broker.peer(), durable_queue(&broker, "mqtt-retained"));
    let arguments =
        table([("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text(&retained))]);
    peer.declare(1, &Queue { arguments, ..Queue::durable("door.state") });
    peer.select_confirms(1);
    for header in ["CC", "BCC"] {
        let headers = Some(table([(header, FieldValue::Array(vec![text(&retained)]))]));
        let properties = Properties { headers, ..Properties::default() };
        peer.publish_with(1, &Publish { properties, body: b"open", ..Publish::to("", "door.state") });
    }
    peer.publish(1, "", &retained, "open");
    peer.confirmed(1, 3);
    let delivery_tag = peer.get(1, "door.state", false).unwrap().tag;
    peer.send(1, &Method::BasicReject { delivery_tag, requeue: false });
    let rows = || broker.ctl(&["list_queues", "name", "messages"]);
    crate::management::eventually(|| rows().contains("door.state\t1\n").then_some(()));
    assert!(rows().contains(&format!("{retained}\t1\n")), "{}", rows());
    device.subscribe("door/#", Qos::AtMostOnce);
    expect(&mut device, "door/state", "shut");
}

#[test]
fn topics_of_the_broker_cannot_be_forged() {
    let broker = Broker::start(Options::memory());
    let (mut peer, mut device) = (broker.peer(), client(&broker, Version::V311));
    peer.declare(1, &Queue::durable("work"));
    for filter in ["$SYS/broker/forged", "$queue/work", "$other/end"] {
        device.subscribe(filter, Qos::AtMostOnce);
    }
    for key in ["$SYS.broker.forged", "$queue.work", "$other.end"] {
        peer.publish(1, "amq.topic", key, "m");
    }
    expect(&mut device, "$other/end", "m");
}

#[test]
fn topic_permissions_do_not_hide_queues() {
    let broker = Broker::start(Options::memory().http());
    broker.peer().declare(1, &Queue::durable("work"));
    let mut device =
        User::add(&broker, "ann", "", ".*").limit_topics("amq.topic", r"^{client_id}\.").mqtt("d7");
    assert!(subscribes(&mut device, "d7/#") && subscribes(&mut device, "$queue/work"));
    broker.peer().publish(1, "", "work", "job");
    expect(&mut device, "$queue/work", "job");
    assert!(!subscribes(&mut device, "d8/#"));
}
