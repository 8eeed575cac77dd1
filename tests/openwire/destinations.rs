//! Topics, subscriptions, and virtual, composite and temporary destinations.

use posthouse_amqp10::composites::Symbol;
use posthouse_amqp10::composites::Text;
use posthouse_amqp10::composites::performatives::Open;
use posthouse_amqp10::composites::termini::Source;
use posthouse_testkit::amqp10::source;
use posthouse_testkit::openwire::DestinationKind::{TemporaryQueue, TemporaryTopic};
use posthouse_testkit::openwire::DestinationOperation::{Add, Remove};
use posthouse_testkit::openwire::{ConsumerInfo, Message, OpenWirePeer, RemoveSubscriptionInfo, text_of};
use posthouse_testkit::{Amqp10Peer, Broker, Options};

use super::{
    advisory, close_consumer, create, delete, guest, named, queue, ready, start, temporary, topic, watch,
};

fn durable<'a>(peer: &OpenWirePeer, number: i64, name: &'a str) -> ConsumerInfo<'a> {
    ConsumerInfo { subscription_name: Some("invoices".into()), ..peer.consumer(number, topic(name)) }
}

fn unsubscribe() -> RemoveSubscriptionInfo<'static> {
    RemoveSubscriptionInfo { subscription_name: "invoices".into(), ..RemoveSubscriptionInfo::default() }
}

#[test]
fn subscriber_gets_its_topics_but_with_no_local_not_its_own_messages() {
    let broker = start();
    let (mut peer, mut other) = (guest(&broker), guest(&broker));
    peer.call(ConsumerInfo { no_local: true, ..peer.consumer(1, topic("news.>")) });
    peer.publish(topic("news.own"), "own");
    other.publish(topic("sport"), "elsewhere");
    other.publish(topic("news.eu.fr"), "wanted");
    let message = peer.message();
    assert_eq!((&*text_of(&message), message.destination), ("wanted", topic("news.eu.fr")));
    close_consumer(&mut peer, 1, None);
    assert!(!broker.ctl(&["list_queues", "name"]).contains("amq.gen"));
}

#[test]
fn durable_subscription_is_the_same_in_amqp_10() {
    let broker = start();
    let mut peer = named(&broker, "billing");
    peer.call(durable(&peer, 1, "sales"));
    peer.close();
    guest(&broker).publish(topic("sales"), "kept");
    let open = Open { container_id: Text("billing"), ..Open::default() };
    let mut qpid = Amqp10Peer::open(broker.address(), "guest", &open).unwrap();
    let lasting =
        Source { durable: Some(2), expiry_policy: Some(Symbol("never")), ..source("topic://sales") };
    let link = qpid.receiver("invoices", lasting).unwrap();
    assert_eq!(qpid.texts(link), ["kept"]);
}

#[test]
fn durable_subscription_has_one_consumer_begins_afresh_with_another_topic_and_ends() {
    let broker = start();
    let mut peer = named(&broker, "billing");
    peer.call(durable(&peer, 1, "sales"));
    assert!(peer.refused(durable(&peer, 2, "sales")).contains("has a consumer already"));
    assert!(peer.refused(unsubscribe()).contains("in use"));
    close_consumer(&mut peer, 1, None);
    peer.publish(topic("sales"), "dropped");
    peer.call(durable(&peer, 3, "refunds"));
    peer.publish(topic("refunds"), "first");
    assert_eq!(peer.texts(1), ["first"]);
    close_consumer(&mut peer, 3, None);
    peer.call(unsubscribe());
    assert!(peer.refused(unsubscribe()).starts_with("javax.jms.InvalidDestinationException"));
}

#[test]
fn virtual_topics_have_the_usual_prefix_and_the_configured_one() {
    let broker = Broker::start(
        Options::memory().openwire().set("POSTHOUSE__SERVER__VIRTUAL_TOPIC_PREFIX", "Consumer.*.*."),
    );
    let mut peer = guest(&broker);
    let names = ["Consumer.a.VirtualTopic.Orders", "Consumer.a.b.VirtualTopic.*"];
    for name in names {
        peer.consume(1, queue(name));
        close_consumer(&mut peer, 1, None);
    }
    peer.publish(topic("VirtualTopic.Orders"), "m");
    for (number, name) in (2..).zip(names) {
        peer.consume(number, queue(name));
        assert_eq!(peer.message().destination, queue(name));
    }
}

#[test]
fn composite_destination_reaches_all_members_which_share_a_prefetch() {
    let broker = start();
    let mut peer = guest(&broker);
    peer.consume(1, topic("news"));
    peer.publish(queue("a,b,topic://news"), "m");
    assert_eq!(peer.texts(1), ["m"]);
    peer.call(ConsumerInfo { prefetch_size: 1, ..peer.consumer(2, queue("a,b")) });
    let first = peer.dispatch();
    peer.ack(&first);
    let mut names = [first, peer.dispatch()].map(|it| it.message.unwrap().destination.name);
    names.sort();
    assert_eq!(names, ["a", "b"]);
    peer.close();
    assert_eq!(ready(&broker, "a").len() + ready(&broker, "b").len(), 1);
}

#[test]
fn temporary_destinations_are_announced_take_replies_and_end_with_their_connection() {
    let broker = start();
    for kind in [TemporaryQueue, TemporaryTopic] {
        let (mut requester, mut early) = (guest(&broker), guest(&broker));
        watch(&mut early);
        let replies = temporary(&requester, kind);
        requester.call(create(replies.clone()));
        requester.consume(1, replies.clone());
        let mut late = guest(&broker);
        watch(&mut late);
        assert_eq!(
            [advisory(&mut early), advisory(&mut late)],
            [(Add, replies.clone()), (Add, replies.clone())]
        );

        let request = Message { reply_to: Some(replies.clone()), ..requester.text(queue("requests"), "?") };
        requester.call(request);
        early.consume(1, queue("requests"));
        let request = early.dispatch();
        early.ack(&request);
        late.publish(request.message.unwrap().reply_to.unwrap(), "!");
        let reply = requester.message();
        assert_eq!((&*text_of(&reply), &reply.destination), ("!", &replies));

        requester.close();
        assert_eq!(advisory(&mut late), (Remove, replies.clone()));
        let too_late = late.text(replies, "!");
        assert!(late.refused(too_late).starts_with("javax.jms.InvalidDestinationException"));
        early.close();
    }
}

#[test]
fn temporary_queue_is_deleted_only_without_consumers() {
    let broker = start();
    let mut peer = guest(&broker);
    let replies = temporary(&peer, TemporaryQueue);
    peer.call(create(replies.clone()));
    peer.consume(1, replies.clone());
    assert!(peer.refused(delete(replies.clone())).contains("in use"));
    close_consumer(&mut peer, 1, None);
    peer.call(delete(replies.clone()));
    assert!(peer.refused(peer.consumer(2, replies)).contains("does not exist"));
}

#[test]
fn subscriber_of_several_topics_gets_each_message_once_and_in_order() {
    let broker = start();
    let mut peer = guest(&broker);
    peer.consume(1, topic("a.x,queue://work,b,a.>.>"));
    for (number, name) in ["a.x", "b", "a.y.z", "b", "a.x", "c", "b"].into_iter().enumerate() {
        let message = peer.text(topic(name), &number.to_string());
        peer.send(message);
    }
    assert_eq!(peer.texts(6), ["0", "1", "2", "3", "4", "6"]);
    peer.publish(queue("work"), "queued");
    assert_eq!(peer.texts(1), ["queued"]);
}
