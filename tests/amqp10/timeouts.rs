//! Consumer timeouts.

use posthouse_amqp10::composites::performatives::{Attach, Disposition, Performative};
use posthouse_amqp10::composites::states::State;
use posthouse_amqp10::composites::{OwnedMap, Text};
use posthouse_testkit::amqp10::source;
use posthouse_testkit::{Amqp10Peer, Broker, FieldValue, Options, Queue, table};

use super::{ACCEPTED, start};

/// Publishes a message to a queue, and takes it as delivery 0 of a link with a short timeout. Returns the link.
pub(super) fn take_slowly(peer: &mut Amqp10Peer, queue: &str) -> u32 {
    let out = peer.sender(queue).unwrap();
    peer.publish(out, &["job"]);
    let properties = OwnedMap::new(|map| _ = map.symbol("rabbitmq:consumer-timeout").uint(100));
    let (source, properties) = (Some(source(queue)), properties.pairs());
    let attach = Attach { name: Text("slow"), is_receiver: true, source, properties, ..Attach::default() };
    let (link, _) = peer.attach(attach).unwrap();
    assert_eq!(take(peer, link), ("job".to_owned(), 0));
    link
}

/// Returns the text and the delivery count of the next message.
fn take(peer: &mut Amqp10Peer, link: u32) -> (String, u32) {
    peer.grant(link, 5, false);
    // A flow frame tells a single active consumer its state.
    let delivery = std::iter::repeat_with(|| peer.receive(link)).flatten().next().unwrap();
    (delivery.text(), delivery.count())
}

/// Waits for the broker's next word about a delivery or its link.
pub(super) fn verdict(peer: &mut Amqp10Peer) -> String {
    peer.expect(|frame, _| match frame {
        Performative::Disposition(Disposition {
            is_receiver: false,
            first,
            settled,
            state: Some(State::Released(_)),
            ..
        }) => Some(format!("released {first}{}", if settled { " and settled" } else { "" })),
        Performative::Detach(detach) => Some(detach.error.unwrap().condition.0.to_owned()),
        _ => None,
    })
}

#[test]
fn overdue_delivery_is_released_and_its_link_pauses_until_it_is_settled() {
    let (broker, mut peer) = start();
    broker.peer().declare(1, &Queue { auto_delete: true, ..Queue::durable("q") });
    let link = take_slowly(&mut peer, "/queues/q");
    assert_eq!(verdict(&mut peer), "released 0");
    assert_eq!(peer.drain(link, 5), []);
    broker.peer().await_counts(1, "q", (1, 1));
    peer.send(
        &Disposition { is_receiver: true, first: 0, last: None, settled: false, state: Some(ACCEPTED) },
        &[],
    );
    assert_eq!(verdict(&mut peer), "released 0 and settled");
    assert_eq!(take(&mut peer, link), ("job".to_owned(), 0));
    assert_eq!(verdict(&mut peer), "released 1");
}

/// Checks the queue `q`, which has a single active consumer.
pub(crate) fn check_takeover(mut slow: Amqp10Peer, mut other: Amqp10Peer) {
    let link = take_slowly(&mut slow, "q");
    assert_eq!(verdict(&mut slow), "released 0");
    let successor = other.receiver("other", source("q")).unwrap();
    assert_eq!(take(&mut other, successor).0, "job");
    slow.settle(0, 0, ACCEPTED);
    other.detach(successor, true);
    assert_eq!(take(&mut slow, link).0, "job");
}

#[test]
fn paused_single_active_consumer_makes_way() {
    let (broker, peer) = start();
    let arguments = table([("x-single-active-consumer", FieldValue::Bool(true))]);
    broker.peer().declare(1, &Queue { arguments, ..Queue::durable("q") });
    check_takeover(peer, Amqp10Peer::guest(broker.address()));
}

#[test]
fn link_that_settles_nothing_is_closed_after_the_grace_period() {
    for (grace, is_told) in [("0s", false), ("200ms", true)] {
        let broker = Broker::start(Options::memory().set("POSTHOUSE__AMQP__CONSUMER_TIMEOUT_GRACE", grace));
        let mut peer = Amqp10Peer::guest(broker.address());
        take_slowly(&mut peer, "q");
        if is_told {
            assert_eq!(verdict(&mut peer), "released 0");
        }
        assert_eq!(verdict(&mut peer), "amqp:link:detach-forced");
        broker.peer().await_counts(1, "q", (1, 0));
    }
}
