//! Transactions whose coordinator has a session of its own, as with AMQP.NET Lite.

use std::time::{Duration, Instant};

use posthouse_amqp10::composites::performatives::{Attach, Disposition, End, Performative, Transfer};
use posthouse_amqp10::composites::states::{
    Accepted, Control, Declare, Discharge, Outcome, State, Transactional,
};
use posthouse_amqp10::composites::termini::{Coordinator, Target, Terminus};
use posthouse_amqp10::composites::{Binary, Flag};
use posthouse_testkit::amqp10::message;
use posthouse_testkit::{Amqp10Peer, Broker};

use super::destinations::with_defaults;
use super::jms::control;
use super::outcomes::next;
use super::timeouts::{take_slowly, verdict};
use super::{both_ways, start};

const CONTROL_CHANNEL: u16 = 2;

struct Transaction {
    coordinator: u32,
    id: Vec<u8>,
}

impl Transaction {
    /// Leaves the peer on channel 0.
    fn declare(peer: &mut Amqp10Peer) -> Self {
        peer.begin(CONTROL_CHANNEL).unwrap();
        let target = Some(Terminus::Coordinator(Coordinator::default()));
        let (coordinator, _) = peer.attach(Attach { target, ..Attach::default() }).unwrap();
        let id = peer.request(coordinator, &control(&Control::Declare(Declare::default())), None, |state| {
            let State::Declared(declared) = state else { panic!("{state:?}") };
            declared.txn_id.0.to_vec()
        });
        peer.channel = 0;
        Self { coordinator, id }
    }

    fn state(&self, outcome: Option<Outcome<'static>>) -> State<'_> {
        State::Transactional(Transactional { txn_id: Binary(&self.id), outcome })
    }

    fn send(&self, peer: &mut Amqp10Peer, link: u32, text: &str) -> String {
        peer.outcome(link, &message(text), Some(self.state(None)))
    }

    fn accept(&self, peer: &mut Amqp10Peer, first: u32, settled: bool) {
        let state = Some(self.state(Some(Outcome::Accepted(Accepted {}))));
        peer.send(&Disposition { is_receiver: true, first, last: None, settled, state }, &[]);
    }

    /// Also ends the session of the coordinator.
    fn discharge(&self, peer: &mut Amqp10Peer, fail: bool) -> String {
        peer.channel = CONTROL_CHANNEL;
        let discharge = control(&Control::Discharge(Discharge { txn_id: Binary(&self.id), fail }));
        let outcome = peer.outcome(self.coordinator, &discharge, None);
        end(peer, CONTROL_CHANNEL);
        outcome
    }
}

fn end(peer: &mut Amqp10Peer, channel: u16) {
    peer.channel = channel;
    peer.send(&End::default(), &[]);
    assert_eq!(peer.ended(), "end ");
    peer.channel = 0;
}

/// Returns the link and the id of a new delivery from the queue `in`.
fn take_order(peer: &mut Amqp10Peer) -> (u32, u32) {
    let (to, from) = both_ways(peer, "in");
    peer.publish(to, &["order"]);
    (from, peer.drain(from, 1)[0].id)
}

fn contents(broker: &Broker) -> [String; 2] {
    ["in", "out"].map(|queue| broker.peer().drain(1, queue).join(" "))
}

#[test]
fn work_of_several_sessions_takes_effect_together_even_if_one_has_ended() {
    for fail in [Some(false), Some(true), None] {
        let (broker, mut peer) = start();
        let transaction = Transaction::declare(&mut peer);
        for channel in [5, 1, 3] {
            peer.begin(channel).unwrap();
            let ((_, order), out) = (take_order(&mut peer), peer.sender("out").unwrap());
            transaction.accept(&mut peer, order, true);
            assert_eq!(transaction.send(&mut peer, out, &channel.to_string()), "accepted");
        }
        end(&mut peer, 1);
        peer.begin(1).unwrap();
        assert_eq!(contents(&broker), ["", ""]);
        match fail {
            Some(fail) => assert_eq!(transaction.discharge(&mut peer, fail), "accepted"),
            None => end(&mut peer, CONTROL_CHANNEL),
        }
        assert_eq!(
            contents(&broker),
            if fail == Some(false) { ["", "5 1 3"] } else { ["order order order", ""] }
        );
        [3, 5].into_iter().for_each(|channel| end(&mut peer, channel));
        assert_eq!(contents(&broker), ["", ""]);
    }
}

#[test]
fn unsettled_delivery_outlasts_a_rollback_and_is_settled_by_a_commit() {
    let (broker, mut peer) = start();
    let ((_, order), out) = (take_order(&mut peer), peer.sender("out").unwrap());
    let first = Transaction::declare(&mut peer);
    first.accept(&mut peer, order, false);
    assert_eq!(first.discharge(&mut peer, true), "accepted");
    let (second, large) = (Transaction::declare(&mut peer), "x".repeat(100_000));
    assert_eq!(first.send(&mut peer, out, "late"), "amqp:transaction:unknown-id");
    assert_eq!(second.send(&mut peer, out, &large), "accepted");
    second.accept(&mut peer, order, false);
    assert_eq!(second.discharge(&mut peer, false), "accepted");
    let settled = peer.expect(|frame, _| match frame {
        Performative::Disposition(it) if !it.is_receiver && it.settled => Some(it.first),
        _ => None,
    });
    end(&mut peer, 0);
    assert_eq!((settled, contents(&broker)), (order, [String::new(), large]));
}

#[test]
fn commit_is_rolled_back_after_any_refusal_of_its_work() {
    for case in
        ["rejected", "format", "incomplete", "closed link", "returned", "late message", "late outcome"]
    {
        let (broker, mut peer) = start();
        let transaction = Transaction::declare(&mut peer);
        let ((from, order), out) = (take_order(&mut peer), peer.sender("out").unwrap());
        assert_eq!(transaction.send(&mut peer, out, "bill"), "accepted");
        let (state, payload) = (Some(transaction.state(None)), message("lost"));
        let transfer = Transfer { handle: out, delivery_id: Some(99), state, ..Transfer::default() };
        match case {
            "rejected" => {
                let target = Some(Terminus::Target(Target::default()));
                let (relay, _) = peer.attach(Attach { target, ..Attach::default() }).unwrap();
                assert_eq!(transaction.send(&mut peer, relay, "to nowhere"), "amqp:precondition-failed");
            }
            "format" => peer.send(&Transfer { message_format: Some(1), ..transfer }, &payload),
            "incomplete" => peer.send(&Transfer { more: Flag(true), ..transfer }, &payload),
            "closed link" => {
                peer.transfer(out, b"no message", None);
                peer.send(&transfer, &payload);
            }
            "returned" => {
                peer.detach(from, true);
                transaction.accept(&mut peer, order, true);
            }
            _ => {
                peer.transfer(999, &payload, None);
                assert_eq!(peer.ended(), "end amqp:session:unattached-handle");
                match case {
                    "late message" => peer.send(&transfer, &payload),
                    _ => transaction.accept(&mut peer, order, true),
                }
            }
        }
        assert_eq!(transaction.discharge(&mut peer, false), "amqp:transaction:rollback", "{case}");
        assert_eq!(contents(&broker)[1], "", "{case}");
    }
}

#[test]
fn delivery_that_has_timed_out_cannot_be_committed() {
    let (_broker, mut peer) = start();
    let transaction = Transaction::declare(&mut peer);
    take_slowly(&mut peer, "in");
    assert_eq!(verdict(&mut peer), "released 0");
    transaction.accept(&mut peer, 0, true);
    assert_eq!(transaction.discharge(&mut peer, false), "amqp:transaction:rollback");
}

#[test]
fn rollback_with_activemqs_defaults_delays_the_same_message_and_spares_the_later_ones() {
    let broker = Broker::start(with_defaults());
    let mut peer = Amqp10Peer::guest(broker.address());
    let (to, from) = both_ways(&mut peer, "in");
    peer.publish(to, &["first", "second"]);
    let mut delivery = next(&mut peer, from);
    for failures in 1..3 {
        let (transaction, began) = (Transaction::declare(&mut peer), Instant::now());
        transaction.accept(&mut peer, delivery.id, true);
        assert_eq!(transaction.discharge(&mut peer, true), "accepted");
        delivery = next(&mut peer, from);
        assert_eq!((delivery.text(), delivery.count()), ("first".to_owned(), failures));
        assert!(began.elapsed() > Duration::from_millis(990));
    }
    let second = next(&mut peer, from);
    assert_eq!((second.text(), second.count()), ("second".to_owned(), 0));
}
