//! Only the connection that has made a temporary topic gets its messages.

use posthouse_amqp10::composites::Symbols;
use posthouse_amqp10::composites::performatives::Attach;
use posthouse_amqp10::composites::termini::{Target, Terminus};
use posthouse_mqtt::packet::{Kind, PublishHead, Qos, Version};
use posthouse_testkit::amqp10::source;
use posthouse_testkit::{Amqp10Peer, Broker, Options, Queue, StompPeer};
use serde_json::json;

use crate::access::User;
use crate::management::eventually;
use crate::mqtt::{client, expect};

/// Makes a temporary topic as JMS does, and subscribes. Returns the connection, its link and the topic's key.
fn temporary_topic(broker: &Broker) -> (Amqp10Peer, u32, String) {
    let mut owner = Amqp10Peer::guest(broker.address());
    let target =
        Target { dynamic: true, capabilities: Symbols(vec!["temporary-topic"]), ..Target::default() };
    let (_, address) =
        owner.attach(Attach { target: Some(Terminus::Target(target)), ..Attach::default() }).unwrap();
    let link = owner.receiver("replies", source(&address)).unwrap();
    (owner, link, address.replace("topic://", ""))
}

#[test]
fn no_wildcard_of_any_protocol_matches_a_temporary_topic() {
    let broker = Broker::start(Options::memory().http().stomp());
    let (mut owner, replies, key) = temporary_topic(&broker);
    let mut jms = Amqp10Peer::guest(broker.address());
    let links =
        [">", "*.*", "temporary.#"].map(|to| jms.receiver(to, source(&format!("topic://{to}"))).unwrap());
    let (mut stomp, mut device) = (StompPeer::guest(broker.stomp_address()), client(&broker, Version::V5));
    stomp.call("SUBSCRIBE id:s destination:/topic/>", "");
    device.subscribe("#", Qos::AtMostOnce);
    let (mut peer, mut tail) = (broker.peer(), broker.http().stream("exchanges/%2F/amq.topic/tail"));
    peer.declare(1, &Queue::durable("all"));
    peer.bind(1, "all", "amq.topic", "#");
    for (key, text) in [(&*key, "private"), ("temporary.workers", "public")] {
        let out = jms.sender(&format!("topic://{key}")).unwrap();
        jms.publish(out, &[text]);
    }
    assert_eq!(owner.texts(replies), ["private"]);
    assert_eq!(links.map(|link| jms.texts(link)), [["public"]; 3]);
    assert_eq!([stomp.texts(1), peer.drain(1, "all")], [["public"]; 2]);
    assert_eq!(tail.data()["payload"], "public");
    expect(&mut device, "temporary/workers", "public");
}

#[test]
fn replies_that_are_retained_or_scheduled_stay_private() {
    let broker = Broker::start(Options::memory().http().stomp());
    let ((_owner, _, key), mut device) = (temporary_topic(&broker), client(&broker, Version::V5));
    for key in [&*key, "temporary.workers"] {
        let topic = &key.replace('.', "/");
        device.publish_with(
            PublishHead { topic, qos: Qos::AtLeastOnce, id: 1, retain: true, dup: false },
            b"m",
            |_| {},
        );
        device.acknowledged(Kind::PubAck, 1);
        StompPeer::guest(broker.stomp_address())
            .call(&format!("SEND destination:/topic/{key} x-delay:3600000"), "m");
    }
    device.subscribe("#", Qos::AtMostOnce);
    expect(&mut device, "temporary/workers", "m");
    let listed =
        User::add(&broker, "ann", "monitoring", ".*").client().ask("GET", "scheduled/%2F").1.to_string();
    assert!(listed.contains("temporary.workers") && !listed.contains(&key), "{listed}");
}

#[test]
fn no_other_connection_subscribes_to_a_temporary_topic_by_its_name() {
    let broker = Broker::start(Options::memory().http().stomp());
    let ((_owner, _, key), ann) = (temporary_topic(&broker), User::add(&broker, "ann", "management", ".*"));
    for address in [format!("topic://{key}"), format!("{key}::q")] {
        let refusal = Amqp10Peer::guest(broker.address()).receiver("in", source(&address));
        assert_eq!(refusal, Err("amqp:unauthorized-access".into()));
    }
    StompPeer::guest(broker.stomp_address()).refused(&format!("SUBSCRIBE id:s destination:/topic/{key}"), "");
    let topic = key.replace('.', "/");
    assert!(
        ann.publishes(&topic) && !ann.subscribes(&topic) && !ann.subscribes(&format!("$share/g/{topic}"))
    );
    // Federation binds the key in the virtual host of its upstream.
    broker.ctl(&["add_vhost", "upstream"]);
    broker.ctl(&["set_permissions", "-p", "upstream", "ann", ".*", ".*", ".*"]);
    let bound = ["%2F", "upstream"].map(|vhost| {
        assert!(ann.http("PUT", &format!("queues/{vhost}/q"), &json!({"durable": true})));
        ann.http("POST", &format!("bindings/{vhost}/e/amq.topic/q/q"), &json!({"routing_key": key}))
    });
    assert_eq!(bound, [false, true]);
}

#[test]
fn federation_goes_on_without_a_binding_to_a_temporary_topic_of_its_upstream() {
    let [up, down] = ["up", "down"].map(|name| {
        let broker = Broker::start(Options::log().http());
        broker.ctl(&["set_cluster_name", name]);
        broker
    });
    let ((_owner, _, key), mut peer, mut sender) = (temporary_topic(&up), down.peer(), up.peer());
    peer.declare(1, &Queue::durable("q"));
    ["a", &*key, "y"].iter().for_each(|key| peer.bind(1, "q", "amq.topic", key));
    let upstream = json!({"uri": format!("amqp://{}", up.address())}).to_string();
    down.ctl(&["set_parameter", "federation-upstream", "up", &upstream]);
    down.ctl(&["set_policy", "p", "^amq.topic$", r#"{"federation-upstream": "up"}"#]);
    let link = || down.http().get("links")[0].clone();
    let running = eventually(|| Some(link()).filter(|row| row["state"] == "running"));
    assert!(running["error"].to_string().contains("refused a binding"), "{running}");
    [&*key, "a", "y"].iter().for_each(|key| sender.publish(1, "amq.topic", key, key));
    assert_eq!([(); 2].map(|()| eventually(|| peer.get(1, "q", true)).text()), ["a", "y"]);
    peer.unbind(1, "q", "amq.topic", &key);
    [&*format!("{key}2"), "z"].iter().for_each(|key| peer.bind(1, "q", "amq.topic", key));
    eventually(|| {
        sender.publish(1, "amq.topic", "z", "z");
        peer.get(1, "q", true)
    });
    assert_eq!(link()["since"], running["since"]);
}
