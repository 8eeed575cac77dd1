//! Commits that span a database and the broker's log.

use posthouse_testkit::{Queue, table};

use super::{Shop, await_rows, await_state, on_both, stored};
use crate::durability::transactions::{QUEUES, Relay, kills};

on_both!(killed_broker_keeps_whole_commits);

fn killed_broker_keeps_whole_commits(shop: &Shop) {
    let mut broker = shop.broker();
    let mut peer = broker.peer();
    peer.declare(1, &stored(QUEUES[0], table([])));
    QUEUES[1..].iter().for_each(|queue| _ = peer.declare(1, &Queue::durable(queue)));
    Relay::run(&[broker.address(); 3], 0, |relay| {
        for _ in 0..kills(4) {
            broker.kill();
            broker.start_again();
            await_state(&broker, "running");
            relay.go_on(&[broker.address(); 3]);
        }
    });
    await_rows(&shop.sql(), "posthouse_messages", 0);
}
