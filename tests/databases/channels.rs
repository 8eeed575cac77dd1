//! A publish that waits for its database holds up no other channel or link of its connection.

use posthouse_amqp10::composites::performatives::Performative;
use posthouse_testkit::amqp10::message;
use posthouse_testkit::calls::persistent;
use posthouse_testkit::sql::Sql;
use posthouse_testkit::{
    Amqp10Peer, Broker, FieldValue, Handshake, Method, Peer, Publish, Queue, table, text,
};

use super::{Shop, assert_unconfirmed, publish, publish_confirmed, stored};
use crate::durability::transactions::transactional;
use crate::misbehaviour::memory::await_held;

const OTHERS: [&str; 2] = ["plain", "embedded"];

/// Declares `orders` and the [`OTHERS`]. Then `shop` commits nothing until the result is dropped.
fn stall(shop: &Shop, broker: &Broker) -> Sql {
    let embedded =
        Queue { arguments: table([("x-database", text("default"))]), ..Queue::durable("embedded") };
    let full = table([("x-max-length", FieldValue::I32(1)), ("x-overflow", text("reject-publish"))]);
    for queue in [stored("orders", table([])), stored("full", full), Queue::durable("plain"), embedded] {
        broker.peer().declare(1, &queue);
    }
    publish_confirmed(broker, "full", &["only"]);
    let sql = shop.sql();
    sql.run("BEGIN; UPDATE posthouse_owner SET node = node");
    sql
}

fn publish_on(peer: &mut Peer, channel: u16, queue: &str) {
    peer.publish_with(channel, &Publish { properties: persistent(), ..Publish::to("", queue) });
}

/// Checks that other channels than the first get confirms and commits for a queue.
pub(crate) fn other_channels_go_on(peer: &mut Peer, queue: &str, [confirming, committing]: [u16; 2]) {
    peer.open_channel(confirming);
    peer.select_confirms(confirming);
    publish_on(peer, confirming, queue);
    peer.confirmed(confirming, 1);
    peer.open_channel(committing);
    peer.call(committing, &Method::TxSelect {});
    publish_on(peer, committing, queue);
    assert_eq!(peer.call(committing, &Method::TxCommit {}).get(), Method::TxCommitOk {});
    assert_unconfirmed(peer);
}

/// Also for a node that does not own the database.
pub(crate) fn only_the_channels_of_a_database_wait(shop: &Shop, broker: &Broker) {
    let (lock, mut peer) = (stall(shop, broker), broker.peer());
    peer.select_confirms(1);
    publish(&mut peer, "orders", &["waiting"]);
    peer.open_channel(2);
    peer.call(2, &Method::TxSelect {});
    publish_on(&mut peer, 2, "orders");
    peer.send(2, &Method::TxCommit {});
    other_channels_go_on(&mut peer, OTHERS[0], [3, 4]);
    other_channels_go_on(&mut peer, OTHERS[1], [5, 6]);
    peer.prefetch(2, 0, false);
    drop(lock);
    peer.confirmed(1, 1);
    assert_eq!(peer.method(2).get(), Method::TxCommitOk {});
}

#[test]
fn other_channels_get_their_confirms_and_commits() {
    let shop = Shop::postgres();
    only_the_channels_of_a_database_wait(&shop, &shop.broker());
}

#[test]
fn channel_inherits_neither_waits_nor_refusals_with_its_number() {
    let shop = Shop::sqlite();
    let broker = shop.broker();
    let (lock, mut peer) = (stall(&shop, &broker), broker.peer());
    peer.select_confirms(1);
    publish(&mut peer, "full", &["refused"; 3]);
    peer.close_channel(1);
    peer.open_channel(1);
    peer.select_confirms(1);
    publish(&mut peer, "plain", &["first"]);
    peer.confirmed(1, 1);
    publish(&mut peer, "orders", &["second"]);
    drop(lock);
    assert_eq!(peer.method(1).get(), Method::BasicAck { delivery_tag: 2, multiple: false });
}

#[test]
fn other_links_of_a_session_get_their_outcomes() {
    let shop = Shop::sqlite();
    let broker = shop.broker();
    let (lock, mut peer) = (stall(&shop, &broker), Amqp10Peer::guest(broker.address()));
    let send = |peer: &mut Amqp10Peer, queue| {
        let link = peer.sender(&format!("/queues/{queue}")).unwrap();
        (peer.transfer(link, &message(queue), None), None)
    };
    let next_outcome = |peer: &mut Amqp10Peer| {
        peer.expect(|frame, _| match frame {
            Performative::Disposition(it) => Some((it.first, it.last)),
            _ => None,
        })
    };
    let waiting = send(&mut peer, "orders");
    for queue in OTHERS {
        assert_eq!(send(&mut peer, queue), next_outcome(&mut peer));
    }
    drop(lock);
    assert_eq!(next_outcome(&mut peer), waiting);
    let full = peer.sender("/queues/full").unwrap();
    assert_eq!(peer.outcome(full, &message("refused"), None), "amqp:resource-limit-exceeded");
}

#[test]
fn large_messages_pass_those_that_wait_for_a_database() {
    let shop = Shop::sqlite();
    let broker = shop.broker();
    broker.ctl(&["set_vm_memory_high_watermark", "absolute", "40MiB"]);
    broker.ctl(&["add_user", "other", "secret"]);
    broker.ctl(&["set_permissions", "other", ".*", ".*", ".*"]);
    let (lock, large) = (stall(&shop, &broker), "x".repeat(1 << 20));
    let send = |mut peer: Peer, queue, mib| {
        peer.select_confirms(1);
        publish(&mut peer, queue, &[&large.repeat(mib)]);
        peer
    };
    let mut waiting = vec![send(broker.peer(), "orders", 11), send(broker.peer(), "orders", 11)];
    await_held(&broker, "transit", 22);
    publish_confirmed(&broker, "plain", &[&large, &large]);
    // A user that adds to them after that must wait, and nobody else.
    waiting.push(send(broker.peer(), "orders", 1));
    await_held(&broker, "transit", 23);
    std::thread::scope(|scope| {
        let next = broker.peer();
        scope.spawn(|| send(next, "orders", 1).confirmed(1, 1));
        let other = broker.peer_with(&Handshake::plain("other", "secret"));
        send(other, "plain", 2).confirmed(1, 1);
        await_held(&broker, "transit", 23);
        drop(lock);
    });
    for mut peer in waiting {
        peer.confirmed(1, 1);
    }
}

#[test]
fn large_commits_wait_for_a_database_without_copies_and_let_others_pass() {
    let shop = Shop::sqlite();
    let broker = shop.broker();
    broker.ctl(&["set_vm_memory_high_watermark", "absolute", "40MiB"]);
    let (lock, large) = (stall(&shop, &broker), "x".repeat(2 << 20));
    let begin = |queue| {
        let mut peer = transactional(broker.address());
        publish(&mut peer, queue, &[&large]);
        peer.send(1, &Method::TxCommit {});
        peer
    };
    let end = |mut peer: Peer| posthouse_testkit::expect_method!(peer, 1, Method::TxCommitOk {});
    let waiting = ["orders"; 3].map(begin);
    await_held(&broker, "transit", 6);
    OTHERS.into_iter().map(begin).for_each(end);
    // One of them has its turn at the leader.
    await_held(&broker, "commits", 6);
    drop(lock);
    waiting.into_iter().for_each(end);
    await_held(&broker, "commits", 0);
}
