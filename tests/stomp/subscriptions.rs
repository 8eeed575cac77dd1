//! Acknowledgements, durable subscriptions, selectors and browsers.

use posthouse_testkit::amqp10::source;
use posthouse_testkit::{Amqp10Peer, Broker, Options, Queue, StompPeer};

use super::{guest, start};

#[test]
fn cumulative_ack_stays_within_its_subscription() {
    let broker = start();
    let mut peer = guest(&broker);
    ["a", "b"].iter().for_each(|id| peer.call(&format!("SUBSCRIBE id:{id} destination:{id} ack:client"), ""));
    let messages = ["a", "b", "b", "a", "b", "b"].map(|queue| {
        peer.call(&format!("SEND destination:{queue}"), "");
        peer.message()
    });
    // Each of them a second time, which changes nothing.
    [2, 4, 2, 4].iter().for_each(|index| peer.ack(&messages[*index]));
    peer.disconnect();
    let mut amqp = broker.peer();
    assert_eq!([amqp.counts(1, "a"), amqp.counts(1, "b")], [(2, 0), (1, 0)]);
}

#[test]
fn identifier_of_an_earlier_connection_acknowledges_nothing() {
    let broker = start();
    let subscribed = || {
        let mut peer = guest(&broker);
        peer.call("SEND destination:q", "");
        peer.call("SUBSCRIBE id:s destination:q ack:client prefetch-count:1", "");
        (peer.message(), peer)
    };
    let (earlier, peer) = subscribed();
    peer.disconnect();
    let (again, mut peer) = subscribed();
    assert_eq!(again.header("redelivered"), "true");
    assert_eq!(peer.refused(&format!("ACK id:{}", earlier.header("ack")), "").0, "Invalid header");
    broker.peer().await_counts(1, "q", (2, 0));
}

#[test]
fn durable_subscriptions_of_both_dialects_outlast_a_crash_until_they_are_deleted() {
    let mut broker = Broker::start(Options::log().stomp());
    let dialects = ["id:r durable:true auto-delete:false", "id:a activemq.subscriptionName:news"];
    let connect = |broker: &Broker| StompPeer::log_in(broker.stomp_address(), &[("client-id", "me")]);
    let mut peer = connect(&broker);
    dialects.iter().for_each(|headers| peer.call(&format!("SUBSCRIBE destination:/topic/t.> {headers}"), ""));
    let twin = connect(&broker).refused(&format!("SUBSCRIBE destination:/topic/other {}", dialects[1]), "");
    assert!(twin.1.contains("exclusive use"), "{twin:?}");
    peer.disconnect();
    ["other", "t.1"]
        .iter()
        .for_each(|key| guest(&broker).call(&format!("SEND destination:/topic/{key} persistent:true"), key));
    broker.kill();
    broker.start_again();
    let mut peer = connect(&broker);
    for headers in dialects {
        peer.call(&format!("SUBSCRIBE destination:/topic/t.> {headers}"), "");
        assert_eq!(peer.message().text(), "t.1");
        peer.call(&format!("UNSUBSCRIBE {headers}"), "");
    }
    assert_eq!(broker.ctl(&["list_queues", "-s", "name"]).trim(), "");
}

#[test]
fn selectors_of_those_who_share_a_durable_subscription_must_agree() {
    let broker = start();
    let subscribe =
        |more: &str| format!("SUBSCRIBE id:s destination:/topic/t durable:true auto-delete:false{more}");
    let mut members = [guest(&broker), guest(&broker)];
    members.iter_mut().for_each(|member| member.call(&subscribe(" selector:n=1"), ""));
    for other in [" selector:n>0", ""] {
        let (_, why) = guest(&broker).refused(&subscribe(other), "");
        assert!(why.contains("another topic or selector"), "{why}");
    }
}

#[test]
fn named_subscription_has_only_its_last_topic() {
    let broker = start();
    let mut peer = guest(&broker);
    peer.call("SUBSCRIBE id:s destination:/topic/old activemq.subscriptionName:n", "");
    peer.call("UNSUBSCRIBE id:s", "");
    peer.call("SUBSCRIBE id:s destination:/topic/new activemq.subscriptionName:n", "");
    ["old", "new"].iter().for_each(|key| peer.call(&format!("SEND destination:/topic/{key}"), key));
    assert_eq!(peer.message().text(), "new");
}

#[test]
fn topic_is_the_same_in_every_notation_and_for_amqp_1_0() {
    let broker = start();
    let mut links = Amqp10Peer::guest(broker.address());
    let link = links.receiver("in", source("topic://t.>")).unwrap();
    let subscribers =
        ["/topic/t.>", "topic://t.>", "t.> subscription-type:MULTICAST durable-subscription-name:n"].map(
            |to| {
                let mut peer = guest(&broker);
                peer.call(&format!("SUBSCRIBE id:s destination:{to}"), "");
                peer
            },
        );
    let (mut publisher, topics) =
        (guest(&broker), ["/topic/t", "topic://t.a", "t.a.b destination-type:MULTICAST"]);
    for to in
        ["t.a.b destination-type:ANYCAST", "queue://t.a.b destination-type:MULTICAST"].iter().chain(&topics)
    {
        publisher.call(&format!("SEND destination:{to}"), to);
    }
    for mut subscriber in subscribers {
        assert_eq!(subscriber.texts(3), topics);
        subscriber.disconnect();
    }
    assert_eq!(links.drain(link, 9).len(), 3);
    assert_eq!(
        ["t.a.b", "stomp-subscription-:n"].map(|queue| broker.peer().counts(1, queue)),
        [(2, 0), (0, 0)]
    );
}

#[test]
fn selectors_and_browsers_leave_other_messages_in_the_queue() {
    let broker = start();
    let mut peer = guest(&broker);
    ["3", "12", "4", "40"]
        .iter()
        .for_each(|size| peer.call(&format!("SEND destination:q size:{size}"), size));
    peer.call("SUBSCRIBE id:b destination:q browser:true selector:size<20", "");
    assert_eq!(peer.texts(3), ["3", "12", "4"]);
    assert_eq!(peer.message().header("browser"), "end");
    peer.call("SUBSCRIBE id:s destination:q selector:size~>~5", "");
    assert_eq!(peer.texts(2), ["12", "40"]);
    assert!(peer.refused("SUBSCRIBE id:x destination:q selector:size~=~=", "").1.contains("selector"));
    broker.peer().await_counts(1, "q", (2, 0));
}

#[test]
fn unselected_messages_of_a_topic_do_not_pile_up() {
    let broker = start();
    let mut peer = guest(&broker);
    peer.call("SUBSCRIBE id:s destination:/topic/t activemq.subscriptionName:n selector:size>5", "");
    ["3", "12"].iter().for_each(|size| peer.call(&format!("SEND destination:/topic/t size:{size}"), size));
    assert_eq!(peer.message().text(), "12");
    broker.peer().await_counts(1, "stomp-subscription-:n", (0, 1));
}

#[test]
fn absent_subscriber_stores_only_the_matches_of_its_last_selector() {
    let broker = start();
    let (mut peer, subscribe) =
        (guest(&broker), "SUBSCRIBE id:s destination:/topic/t activemq.subscriptionName:n");
    for (headers, stored) in
        [("", 3), (" selector:size>5", 2), (" browser:true", 2), (" selector:size>20", 1), ("", 3)]
    {
        let mut subscriber = guest(&broker);
        subscriber.call(&format!("{subscribe}{headers}"), "");
        if headers.contains("browser") {
            assert_eq!(subscriber.message().header("browser"), "end");
        }
        subscriber.disconnect();
        [3, 12, 40].iter().for_each(|size| peer.call(&format!("SEND destination:/topic/t size:{size}"), ""));
        let mut amqp = broker.peer();
        amqp.await_counts(1, "stomp-subscription-:n", (stored, 0));
        (0..stored).for_each(|_| drop(amqp.get(1, "stomp-subscription-:n", true)));
    }
}

#[test]
fn group_stays_with_its_worker_until_it_is_closed_or_the_worker_leaves() {
    let broker = start();
    let mut peer = guest(&broker);
    for (queue, selector) in [("all", ""), ("some", " selector:JMSPriority=4")] {
        let mut join = |group: &str| {
            let mut worker = guest(&broker);
            worker.call(&format!("SUBSCRIBE id:s destination:{queue}{selector}"), "");
            peer.call(&format!("SEND destination:{queue} JMSXGroupID:{group}"), group);
            assert_eq!(worker.message().text(), group);
            worker
        };
        let mut workers = [join("a"), join("b")];
        // A scheduled message takes another way into its queue.
        let groups = [
            ("a", 0),
            ("a", 0),
            ("a AMQ_SCHEDULED_DELAY:1", 0),
            ("b", 1),
            ("b JMSXGroupSeq:-1", 1),
            ("b", 0),
        ];
        for (group, worker) in groups {
            peer.call(&format!("SEND destination:{queue} JMSXGroupID:{group}"), group);
            assert_eq!(workers[worker].message().text(), group);
        }
        let [mut first, mut second] = workers;
        first.call("UNSUBSCRIBE id:s", "");
        peer.call(&format!("SEND destination:{queue} JMSXGroupID:a"), "left");
        assert_eq!(second.message().text(), "left");
        broker.peer().declare(1, &Queue::durable(queue));
    }
}

#[test]
fn subscription_ends_with_an_error_when_its_queue_is_deleted_or_it_is_too_slow() {
    let broker = start();
    let (mut orphan, mut slow) = (guest(&broker), guest(&broker));
    orphan.call("SUBSCRIBE id:orphan destination:gone", "");
    broker.peer().delete(1, "gone");
    slow.call("SEND destination:q", "");
    slow.call("SUBSCRIBE id:slow destination:q ack:client x-consumer-timeout:100", "");
    for (peer, id, cause) in [(&mut orphan, "orphan", "was deleted"), (&mut slow, "slow", "within 100 ms")] {
        let error = peer.answer().unwrap();
        assert!(error.header("subscription") == id && error.text().contains(cause), "{error:?}");
    }
    broker.peer().await_counts(1, "q", (1, 0));
}
