//! Every way to a subscription needs permission for its topic.

use posthouse_amqp10::composites::Text;
use posthouse_amqp10::composites::performatives::{Attach, Open};
use posthouse_testkit::amqp10::source;
use posthouse_testkit::{Amqp10Peer, Broker, Consume, Options, StompPeer};
use serde_json::{Value, json};

use crate::access::User;
use crate::amqp10::jms::durable;

/// Adds a user who may not read the topic `secret`, and one who may not read its exchange.
fn outsiders(broker: &Broker) -> [User<'_>; 2] {
    [
        User::add(broker, "ann", "management", ".*").limit_topics("amq.topic", "^public"),
        User::add(broker, "bob", "management", "^(jms|stomp|mqtt|amq.fanout)"),
    ]
}

fn assert_closed_by_name(user: User<'_>, queue: &str) {
    let mut links = Amqp10Peer::log_in(user.broker.address(), user.name, user.name).unwrap();
    let (path, get) = (
        format!("queues/%2F/{queue}"),
        json!({"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"}),
    );
    let allowed = [
        links.receiver("in", source(queue)).is_ok(),
        user.amqp(&Consume::no_ack(queue).method()),
        user.subscribes(&format!("$queue/{queue}")),
        user.http("POST", &format!("{path}/get"), &get),
        user.http("GET", &format!("{path}/messages"), &Value::Null),
        user.http("DELETE", &format!("{path}/contents"), &Value::Null),
        user.http("DELETE", &path, &Value::Null),
    ];
    assert_eq!(allowed, [false; 7], "{}", user.name);
}

#[test]
fn durable_subscription_of_jms_is_closed_to_those_who_may_not_read_its_topic() {
    let mut broker = Broker::start(Options::log().http());
    let connect = |broker: &Broker, user: &str| {
        Amqp10Peer::open(broker.address(), user, &Open { container_id: Text("app"), ..Open::default() })
            .unwrap()
    };
    User::add(&broker, "owner", "", ".*").limit_topics("amq.topic", "^secret");
    let mut owner = connect(&broker, "owner");
    let (out, link) =
        (owner.sender("topic://secret").unwrap(), owner.receiver("news", durable("secret")).unwrap());
    owner.detach(link, false);
    owner.publish(out, &["kept"]);
    drop(owner);
    broker.restart();
    let without_source = || Attach { name: Text("news"), is_receiver: true, ..Attach::default() };
    for user in outsiders(&broker) {
        let mut other = connect(&broker, user.name);
        assert_eq!(other.attach(without_source()), Err("amqp:unauthorized-access".into()));
        for source in [durable("public"), source("public::jms.durable.app.news")] {
            assert_eq!(other.receiver("news", source), Err("amqp:unauthorized-access".into()));
        }
        assert_closed_by_name(user, "jms.durable.app.news");
    }
    let mut owner = connect(&broker, "owner");
    let (link, _) = owner.attach(without_source()).unwrap();
    assert_eq!(owner.texts(link), ["kept"]);
    assert_eq!(owner.detach(link, true), "");
}

#[test]
fn durable_subscriptions_of_stomp_are_closed_to_those_who_may_not_read_their_topic() {
    let broker = Broker::start(Options::memory().http().stomp());
    let connect = |user: &str| {
        StompPeer::log_in(
            broker.stomp_address(),
            &[("login", user), ("passcode", user), ("client-id", "app")],
        )
    };
    let dialects = ["id:r durable:true auto-delete:false", "id:a activemq.subscriptionName:news"];
    let subscribe = || {
        let mut owner = connect("guest");
        dialects
            .iter()
            .for_each(|headers| owner.call(&format!("SUBSCRIBE destination:/topic/secret {headers}"), ""));
        owner
    };
    subscribe().disconnect();
    connect("guest").call("SEND destination:/topic/secret", "kept");
    for user in outsiders(&broker) {
        for frame in [
            // The name of its queue is made of the key and the id, without the exchange.
            format!("SUBSCRIBE destination:/exchange/amq.fanout/secret {}", dialects[0]),
            format!("SUBSCRIBE destination:/topic/public {}", dialects[1]),
            format!("UNSUBSCRIBE {}", dialects[1]),
        ] {
            let (_, why) = connect(user.name).refused(&frame, "");
            assert!(why.contains("refused"), "{frame}: {why}");
        }
        assert_closed_by_name(user, "stomp-subscription-app:news");
    }
    assert_eq!(subscribe().texts(2), ["kept"; 2]);
}
