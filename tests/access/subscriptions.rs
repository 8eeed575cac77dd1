//! Every way to a subscription needs permission for its topic.

use posthouse_amqp10::composites::performatives::{Attach, Open};
use posthouse_amqp10::composites::termini::Source;
use posthouse_amqp10::composites::{Symbol, Symbols, Text};
use posthouse_testkit::amqp10::source;
use posthouse_testkit::{Amqp10Peer, Broker, Consume, Options, StompPeer};
use serde_json::{Value, json};

use crate::access::User;
use crate::amqp10::destinations::with_defaults;
use crate::amqp10::jms::durable;

/// Adds a user who may not read the topic `secret`, and one who may not read its exchange.
pub(super) fn outsiders(broker: &Broker) -> [User<'_>; 2] {
    [
        User::add(broker, "ann", "management", ".*").limit_topics("amq.topic", "^public"),
        User::add(broker, "bob", "management", "^(jms|stomp|mqtt|amq.fanout)"),
    ]
}

pub(super) fn assert_closed_by_name(user: User<'_>, queue: &str) {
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

#[test]
fn outsider_who_attaches_first_gets_nothing_of_a_jms_subscription() {
    let broker = Broker::start(Options::memory().http());
    let [ann, _] = outsiders(&broker);
    let (mut first, mut owner) =
        (Amqp10Peer::log_in(broker.address(), "ann", "ann").unwrap(), Amqp10Peer::guest(broker.address()));
    let shared = || Source { capabilities: Symbols(vec!["topic", "shared", "global"]), ..durable("secret") };
    let link = first.receiver("in", source("jms.durable..s")).unwrap();
    assert!(owner.receiver("s", shared()).is_err());
    first.detach(link, true);
    let copying = Source { distribution_mode: Some(Symbol("copy")), ..source("jms.durable..s") };
    let browser = first.receiver("copies", copying).unwrap();
    owner.receiver("s", shared()).unwrap();
    assert_eq!(first.detached(browser), "amqp:resource-deleted");
    broker.peer().unbind(1, "jms.durable..s", "amq.topic", "secret");
    assert_closed_by_name(ann, "jms.durable..s");
    let declared = ["public", "secret"].map(|key| {
        let arguments = json!({"x-subscription-exchange": "amq.topic", "x-subscription-key": key});
        ann.http(
            "PUT",
            &format!("queues/%2F/jms.durable..{key}"),
            &json!({"durable": true, "arguments": arguments}),
        )
    });
    assert_eq!(declared, [true, false]);
}

fn owner_and_outsider(broker: &Broker) -> [StompPeer; 2] {
    outsiders(broker);
    ["guest", "ann"]
        .map(|user| StompPeer::log_in(broker.stomp_address(), &[("login", user), ("passcode", user)]))
}

#[test]
fn outsider_who_subscribes_first_gets_nothing_of_a_stomp_subscription() {
    let broker = Broker::start(Options::memory().http().stomp());
    let [mut owner, mut first] = owner_and_outsider(&broker);
    let subscribe =
        |to: &str| format!("SUBSCRIBE destination:{to}/secret id:r durable:true auto-delete:false");
    first.call(&subscribe("/exchange/amq.fanout"), "");
    assert!(owner.refused(&subscribe("/topic"), "").1.contains("another topic"));
    assert!(!broker.log().contains("unknown argument"));
}

#[test]
fn policymakers_shovel_needs_a_login_to_read_a_subscription() {
    let broker = Broker::start(Options::memory().http());
    let ann = User::add(&broker, "ann", "policymaker", ".*").limit_topics("amq.topic", "^public");
    let allowed = ["amqp://", "amqp://ann:ann@"].map(|uri| {
        let value =
            json!({"src-uri": uri, "src-queue": "jms.durable..s", "dest-uri": "amqp://", "dest-queue": "q"});
        ann.http("PUT", "parameters/shovel/%2F/early", &json!({"value": value}))
    });
    assert_eq!(allowed, [false, true]);
}

#[test]
fn virtual_topics_and_their_dead_letters_are_closed_to_those_who_may_not_read_them() {
    let (mut broker, queue) =
        (Broker::start(with_defaults().stomp().http()), "Consumer.a.VirtualTopic.secret");
    // The broker declares the queue for dead letters, which this user may neither configure nor write to.
    User::add(&broker, "owner", "", "^(Consumer|amq.topic)");
    let mut owner = Amqp10Peer::log_in(broker.address(), "owner", "owner").unwrap();
    owner.receiver("in", source(queue)).unwrap();
    drop(owner);
    broker.stop();
    broker.start_again_with(Options::log().stomp().http());
    assert!(broker.ctl(&["list_queues"]).contains("ActiveMQ.DLQ"));
    for user in outsiders(&broker) {
        [queue, "ActiveMQ.DLQ"].into_iter().for_each(|queue| assert_closed_by_name(user, queue));
    }
    let mut ann = StompPeer::log_in(broker.stomp_address(), &[("login", "ann"), ("passcode", "ann")]);
    ann.refused("SEND destination:open,topic://secret", "for both or neither");
    assert!(broker.peer().drain(1, "open").is_empty());
}

#[test]
fn policymakers_shovel_gets_no_dead_letter_exchange_by_a_preset() {
    let broker = Broker::start(Options::memory().http());
    let ann = User::add(&broker, "ann", "policymaker", "^own|^amq.direct$");
    let allowed = [json!({"x-preset": "activemq"}), json!({})].map(|arguments| {
        let value = json!({
            "src-uri": "amqp://", "src-queue": "own", "src-queue-args": arguments,
            "dest-uri": "amqp://", "dest-exchange": "amq.direct",
        });
        ann.http("PUT", "parameters/shovel/%2F/s", &json!({"value": value}))
    });
    assert_eq!(allowed, [false, true]);
}
