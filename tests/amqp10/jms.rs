//! The frames of JMS clients.

use posthouse_amqp10::composites::performatives::{Attach, Open};
use posthouse_amqp10::composites::states::{
    Accepted, Control, Declare, Discharge, Outcome, State, Transactional,
};
use posthouse_amqp10::composites::termini::{Coordinator, Source, Target, Terminus};
use posthouse_amqp10::composites::{Binary, Field, OwnedMap, Symbol, Symbols, Text};
use posthouse_amqp10::types::{Descriptor, Writer};
use posthouse_testkit::amqp10::{message, source};
use posthouse_testkit::{Amqp10Peer, FieldValue, Queue, table, text};

use super::{ACCEPTED, both_ways, start};

pub(crate) fn sole(container: &str) -> Open<'_> {
    let desired_capabilities = Symbols(vec!["sole-connection-for-container"]);
    Open { container_id: Text(container), desired_capabilities, ..Open::default() }
}

fn topic<'a>(name: &'a str, capabilities: &[&'a str]) -> Source<'a> {
    Source { capabilities: Symbols([&["topic"], capabilities].concat()), ..source(name) }
}

pub(crate) fn durable(name: &str) -> Source<'_> {
    Source { durable: Some(2), expiry_policy: Some(Symbol("never")), ..topic(name, &[]) }
}

fn filter(code: u64, text: &str) -> OwnedMap {
    OwnedMap::new(|map| _ = map.symbol("filter").descriptor(Descriptor::Code(code)).string(text))
}

pub(crate) fn control(control: &Control<'_>) -> Vec<u8> {
    let mut payload = Vec::new();
    control.write(Writer::new(&mut payload).descriptor(Descriptor::Code(0x77)));
    payload
}

#[test]
fn selector_takes_what_matches_and_a_browser_takes_nothing() {
    let (_broker, mut peer) = start();
    let out = peer.sender("q").unwrap();
    peer.publish(out, &["a", "b"]);
    let browser =
        peer.receiver("b", Source { distribution_mode: Some(Symbol("copy")), ..source("q") }).unwrap();
    assert_eq!(peer.texts(browser), ["a", "b"]);
    peer.settle(0, 1, ACCEPTED);
    let mut selecting =
        |text| peer.receiver("s", Source { filter: filter(0x468c_0000_0004, text).pairs(), ..source("q") });
    assert_eq!(selecting("text = =").unwrap_err(), "amqp:invalid-field");
    let (selecting, rest) = (selecting("text = 'b'").unwrap(), peer.receiver("r", source("q")).unwrap());
    assert_eq!([selecting, rest].map(|link| peer.texts(link)), [["b"], ["a"]]);
}

#[test]
fn durable_subscription_collects_while_detached_and_ends_when_it_is_closed() {
    let (_broker, mut peer) = start();
    let (out, first) = (peer.sender("topic://t").unwrap(), peer.receiver("name", durable("t")).unwrap());
    assert_eq!(peer.detach(first, false), "");
    peer.publish(out, &["kept"]);
    let second = peer.receiver("name", durable("t")).unwrap();
    assert_eq!(peer.receiver("name", durable("t")).unwrap_err(), "amqp:resource-locked");
    assert_eq!(peer.texts(second), ["kept"]);
    peer.detach(second, false);
    let without_source = || Attach { name: Text("name"), is_receiver: true, ..Attach::default() };
    let (stored, address) = peer.attach(without_source()).unwrap();
    assert_eq!((address.as_str(), peer.detach(stored, true).as_str()), ("t", ""));
    assert_eq!(peer.attach(without_source()).unwrap_err(), "amqp:not-found");
}

#[test]
fn shared_subscription_has_each_message_once_and_no_local_leaves_out_its_own() {
    let (broker, mut other) = start();
    let mut peer = Amqp10Peer::open(broker.address(), "guest", &sole("me")).unwrap();
    let shared =
        ["s|volatile1", "s|volatile2"].map(|name| peer.receiver(name, topic("t", &["shared"])).unwrap());
    let no_local = filter(0x468c_0000_0003, "NoLocalFilter{}");
    let foreign = peer.receiver("f", Source { filter: no_local.pairs(), ..topic("t", &[]) }).unwrap();
    for (publisher, text) in [(&mut peer, "own"), (&mut other, "other")] {
        let out = publisher.sender("topic://t").unwrap();
        publisher.publish(out, &[text]);
    }
    assert_eq!(peer.texts(foreign), ["other"]);
    assert_eq!(shared.map(|link| peer.texts(link)).concat(), ["own", "other"]);
}

/// Joins the global shared subscription `s`.
fn join(peer: &mut Amqp10Peer, to: &str, selector: &str) -> Result<u32, String> {
    let filter = filter(0x468c_0000_0004, selector);
    peer.receiver(
        "s|global",
        Source {
            filter: filter.pairs(),
            durable: Some(2),
            expiry_policy: Some(Symbol("never")),
            ..topic(to, &["shared", "global"])
        },
    )
}

#[test]
fn shared_subscription_in_use_refuses_another_selector_or_topic() {
    let (broker, mut first) = start();
    let (narrow, wide, out) = ("text = 'a'", "text <> 'c'", first.sender("topic://t").unwrap());
    let mut others = [(); 2].map(|()| Amqp10Peer::guest(broker.address()));
    for (own, refused, expected) in [(narrow, [wide, ""], &["a"][..]), ("", [wide, narrow], &["a", "b"])] {
        let link = join(&mut first, "t", own).unwrap();
        for other in &mut others {
            for (to, selector) in [("t", refused[0]), ("t", refused[1]), ("u", own)] {
                assert_eq!(join(other, to, selector), Err("amqp:resource-locked".into()), "{to} {selector}");
            }
            let copying = Source { distribution_mode: Some(Symbol("copy")), ..source("jms.durable..s") };
            let by_name = other.receiver("by name", source("jms.durable..s"));
            assert_eq!(by_name.is_ok(), own.is_empty());
            let joined = [join(other, "t", own).unwrap(), other.receiver("browser", copying).unwrap()];
            joined.into_iter().chain(by_name).for_each(|link| drop(other.detach(link, false)));
        }
        first.publish(out, &["a", "b"]);
        assert_eq!(first.texts(link), expected);
        first.settle(0, 9, ACCEPTED);
        first.detach(link, false);
    }
}

#[test]
fn absent_subscriber_stores_only_matches_and_begins_afresh_with_another_selector() {
    let (broker, mut peer) = start();
    let out = peer.sender("topic://t").unwrap();
    // The first is as release 0.3 has left any subscription, so the second keeps its messages.
    for (selector, stored) in [("", 3), ("text <> 'a'", 5), ("text <> 'a'", 7), ("text = 'a'", 1), ("", 3)] {
        let link = join(&mut peer, "t", selector).unwrap();
        peer.detach(link, false);
        peer.publish(out, &["a", "b", "c"]);
        broker.peer().await_counts(1, "jms.durable..s", (stored, 0));
    }
}

#[test]
fn shared_subscription_that_clients_begin_at_once_has_one_topic() {
    let (broker, mut publisher) = start();
    let topics = ["t", "u", "v"];
    let peers = topics.map(|to| (to, Amqp10Peer::guest(broker.address())));
    let joining = peers.map(|(to, mut peer)| std::thread::spawn(move || (join(&mut peer, to, ""), to, peer)));
    let joined = joining.map(|thread| thread.join().unwrap());
    for to in topics {
        let out = publisher.sender(&format!("topic://{to}")).unwrap();
        publisher.publish(out, &[to]);
    }
    for (link, to, mut peer) in joined {
        link.into_iter().for_each(|link| assert_eq!(peer.texts(link), [to]));
    }
}

#[test]
fn durable_subscription_keeps_its_messages_when_an_operator_adds_a_binding() {
    let (broker, mut peer) = start();
    let (out, link) = (peer.sender("topic://t").unwrap(), join(&mut peer, "t", "").unwrap());
    peer.detach(link, false);
    peer.publish(out, &["kept"]);
    broker.peer().bind(1, "jms.durable..s", "amq.topic", "another");
    let link = join(&mut peer, "t", "").unwrap();
    assert_eq!(peer.texts(link), ["kept"]);
}

#[test]
fn temporary_queue_ends_with_its_link() {
    let (broker, mut peer) = start();
    let target = Some(Terminus::Target(Target { dynamic: true, ..Target::default() }));
    let (owner, address) = peer.attach(Attach { target, ..Attach::default() }).unwrap();
    let (mut other, back) =
        (Amqp10Peer::guest(broker.address()), peer.receiver("in", source(&address)).unwrap());
    let out = other.sender(&address).unwrap();
    other.publish(out, &["reply"]);
    assert_eq!(other.receiver("in", source(&address)).unwrap_err(), "amqp:resource-locked");
    assert_eq!(peer.texts(back), ["reply"]);
    peer.detach(owner, true);
    assert_eq!(other.sender(&address).unwrap_err(), "amqp:not-found");
}

#[test]
fn transaction_takes_effect_at_its_commit_and_not_after_a_rollback() {
    let (_broker, mut peer) = start();
    let ((to_in, from_in), (to_out, from_out)) = (both_ways(&mut peer, "in"), both_ways(&mut peer, "out"));
    let target = Some(Terminus::Coordinator(Coordinator::default()));
    let (coordinator, _) = peer.attach(Attach { target, ..Attach::default() }).unwrap();
    peer.publish(to_in, &["order"]);
    for fail in [true, false] {
        let id = peer.request(coordinator, &control(&Control::Declare(Declare::default())), None, |state| {
            let State::Declared(declared) = state else { panic!("{state:?}") };
            declared.txn_id.0.to_vec()
        });
        let within = |outcome| State::Transactional(Transactional { txn_id: Binary(&id), outcome });
        let order = peer.drain(from_in, 1).remove(0);
        peer.settle(order.id, order.id, within(Some(Outcome::Accepted(Accepted {}))));
        assert_eq!(peer.outcome(to_out, &message("bill"), Some(within(None))), "accepted");
        assert_eq!(peer.drain(from_out, 1), []);
        let discharge = control(&Control::Discharge(Discharge { txn_id: Binary(&id), fail }));
        let outcomes = [(); 2].map(|()| peer.outcome(coordinator, &discharge, None));
        assert_eq!(outcomes, ["accepted", "amqp:transaction:unknown-id"]);
    }
    assert_eq!(peer.texts(from_out), ["bill"]);
    peer.detach(from_in, true);
    let again = peer.receiver("again", source("in")).unwrap();
    assert_eq!(peer.drain(again, 1), []);
}

#[test]
fn commit_for_a_full_queue_is_rolled_back() {
    let (broker, mut peer) = start();
    let limit = table([("x-max-length", FieldValue::I32(1)), ("x-overflow", text("reject-publish"))]);
    broker.peer().declare(1, &Queue { arguments: limit, ..Queue::durable("short") });
    let ((to_in, from_in), to_short) = (both_ways(&mut peer, "in"), peer.sender("/queues/short").unwrap());
    let target = Some(Terminus::Coordinator(Coordinator::default()));
    let (coordinator, _) = peer.attach(Attach { target, ..Attach::default() }).unwrap();
    peer.publish(to_in, &["order"]);
    for (bills, expected) in [(2, "amqp:transaction:rollback"), (1, "accepted")] {
        let id = peer.request(coordinator, &control(&Control::Declare(Declare::default())), None, |state| {
            let State::Declared(declared) = state else { panic!("{state:?}") };
            declared.txn_id.0.to_vec()
        });
        let within = |outcome| State::Transactional(Transactional { txn_id: Binary(&id), outcome });
        let order = peer.drain(from_in, 1).remove(0);
        peer.settle(order.id, order.id, within(Some(Outcome::Accepted(Accepted {}))));
        for _ in 0..bills {
            assert_eq!(peer.outcome(to_short, &message("bill"), Some(within(None))), "accepted");
        }
        let discharge = control(&Control::Discharge(Discharge { txn_id: Binary(&id), fail: false }));
        assert_eq!(peer.outcome(coordinator, &discharge, None), expected);
    }
    assert_eq!((peer.drain(from_in, 1), broker.peer().drain(1, "short")), (vec![], vec!["bill".to_owned()]));
}
