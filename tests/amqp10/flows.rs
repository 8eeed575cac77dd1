//! What flow frames tell a consumer.

use posthouse_amqp10::composites::performatives::Attach;
use posthouse_amqp10::composites::{OwnedMap, Text};
use posthouse_testkit::amqp10::source;
use posthouse_testkit::{FieldValue, Queue, table};

use super::outcomes::next;
use super::{ACCEPTED, both_ways, start};

#[test]
fn echo_and_drain_say_how_many_messages_are_left() {
    let (_broker, mut peer) = start();
    let (out, back) = both_ways(&mut peer, "q");
    assert_eq!(peer.available(back), Some(0));
    peer.publish(out, &["a", "b", "c"]);
    assert_eq!(peer.available(back), Some(3));
    peer.grant(back, 1, true);
    assert_eq!(peer.flow(back).available, Some(2));
}

#[test]
fn consumers_without_credit_are_told_when_the_active_one_changes() {
    let (broker, mut peer) = start();
    let arguments = table([("x-single-active-consumer", FieldValue::Bool(true))]);
    broker.peer().declare(1, &Queue { arguments, ..Queue::durable("q") });
    let (out, first) = both_ways(&mut peer, "q");
    assert_eq!(peer.flow(first).properties.0, Some(true));
    peer.publish(out, &["a"]);
    let held = next(&mut peer, first);
    let priority = OwnedMap::new(|map| _ = map.symbol("rabbitmq:priority").int(5));
    let higher =
        Attach { name: Text("higher"), is_receiver: true, source: Some(source("q")), ..Attach::default() };
    let (higher, _) = peer.attach(Attach { properties: priority.pairs(), ..higher }).unwrap();
    assert_eq!(peer.flow(higher).properties.0, Some(false));
    peer.settle(held.id, held.id, ACCEPTED);
    assert_eq!([first, higher].map(|link| peer.flow(link).properties.0), [Some(false), Some(true)]);
    peer.detach(higher, true);
    assert_eq!(peer.flow(first).properties.0, Some(true));
}
