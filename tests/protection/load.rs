//! Backups while messages are published, acknowledged, and dead-lettered in a circle.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Broker, Consume, FieldValue, Method, Peer, Publish, table, text};

use super::contents::typed;
use super::{Vault, alone, await_confirms, confirming, send};
use crate::management::eventually;

const QUEUES: [(&str, &str); 4] = [("a", "classic"), ("b", "classic"), ("c", "quorum"), ("log", "stream")];

/// Messages expire from each into the next. A client rejects those of the last into the first.
const CIRCLE: [(&str, &str); 4] =
    [("hop0", "classic"), ("hop1", "quorum"), ("hop2", "classic"), ("hop3", "classic")];
const CIRCLING: u64 = 60;

/// Messages that stay in each queue, and those of one step.
const BACKLOG: u64 = 200;
const STEP: u64 = 10;

/// The most messages during one backup. Otherwise a slow one would make the next larger, and so slower.
const ROUND: u64 = 600;

#[derive(Default)]
struct Progress {
    confirmed: AtomicU64,
    /// How many may be published.
    allowed: AtomicU64,
    /// No message from this number on was delivered.
    delivered: AtomicU64,
    is_over: AtomicBool,
}

/// Ends the load also when the test fails.
struct Ending<'a>(&'a Progress);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, SeqCst);
    }
}

pub(crate) fn backups_have_everything(brokers: &[Broker]) {
    let rounds = if std::env::var_os("POSTHOUSE_LONG").is_some() { 50 } else { 8 };
    let (node, vault, progress) =
        (|number: usize| &brokers[number % brokers.len()], Vault::new(), Progress::default());
    for (number, (name, kind)) in QUEUES.into_iter().enumerate() {
        let mut peer = node(number + 1).peer();
        peer.declare(1, &typed(name, kind));
        peer.bind(1, name, "amq.fanout", "");
    }
    for (number, (name, kind)) in CIRCLE.into_iter().enumerate() {
        let (mut queue, next) = (typed(name, kind), CIRCLE[(number + 1) % CIRCLE.len()].0);
        queue.arguments.0.extend(
            table([("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text(next))]).0,
        );
        queue.arguments.0.extend((name != "hop3").then(|| ("x-message-ttl".to_owned(), FieldValue::I32(3))));
        node(number).peer().declare(1, &queue);
    }
    send(node(0), "hop3", (0..CIRCLING).map(|number| number.to_string()));
    let taken: Vec<_> = thread::scope(|scope| {
        let _ending = Ending(&progress);
        let (worker, rejecter) = (confirming(node(0)), node(2).peer());
        scope.spawn(|| work(worker, &progress));
        scope.spawn(|| reject(rejecter, &progress));
        let take = |round| {
            let before = progress.confirmed.load(SeqCst);
            progress.allowed.store(before + ROUND, SeqCst);
            let confirmed =
                eventually(|| Some(progress.confirmed.load(SeqCst)).filter(|now| *now > before.max(BACKLOG)));
            node(round).ctl(&["backup", &vault.target()]);
            (progress.delivered.load(SeqCst), confirmed)
        };
        (0..rounds).map(take).collect()
    });
    assert!(taken.iter().any(|(delivered, confirmed)| delivered < confirmed), "{taken:?}");
    for (backup, (delivered, confirmed)) in vault.list().iter().zip(taken) {
        check(&vault.restored(alone(), &["--id", backup["id"].as_str().unwrap()]), delivered, confirmed);
    }
}

fn work(mut peer: Peer, progress: &Progress) {
    while !progress.is_over.load(SeqCst) {
        let first = progress.confirmed.load(SeqCst);
        eventually(|| (first < progress.allowed.load(SeqCst) || progress.is_over.load(SeqCst)).then_some(()));
        for number in first..first + STEP {
            let body = format!("{number:<500}");
            peer.publish_with(
                1,
                &Publish { body: body.as_bytes(), properties: persistent(), ..Publish::to("amq.fanout", "") },
            );
        }
        await_confirms(&mut peer, first + 1..=first + STEP);
        progress.confirmed.store(first + STEP, SeqCst);
        // Half as many as are published, so that each backup has some that stay.
        for _ in (0..STEP / 2).filter(|_| first >= BACKLOG) {
            progress.delivered.fetch_add(1, SeqCst);
            QUEUES[..3].iter().for_each(|(queue, _)| assert!(peer.get(1, queue, true).is_some()));
        }
    }
}

fn reject(mut peer: Peer, progress: &Progress) {
    peer.consume(1, &Consume::from("hop3"));
    while !progress.is_over.load(SeqCst) {
        let delivery_tag = peer.message(1).tag;
        peer.send(1, &Method::BasicReject { delivery_tag, requeue: false });
    }
}

fn check(broker: &Broker, delivered: u64, confirmed: u64) {
    let number = |peer: &mut Peer| peer.message(1).text().trim().parse::<u64>().unwrap();
    for (queue, _) in &QUEUES[..3] {
        let mut peer = broker.peer();
        let (ready, _) = peer.counts(1, queue);
        peer.consume(1, &Consume::no_ack(queue));
        let found: Vec<_> = (0..ready).map(|_| number(&mut peer)).collect();
        let promised = found.iter().copied().filter(|number| (delivered..confirmed).contains(number));
        assert!(promised.eq(delivered..confirmed), "{queue} of {delivered}..{confirmed}: {found:?}");
    }
    let (mut peer, from) = (broker.peer(), confirmed - BACKLOG);
    peer.prefetch(1, BACKLOG as u16, false);
    peer.consume(
        1,
        &Consume {
            arguments: table([("x-stream-offset", FieldValue::I64(from as i64))]),
            ..Consume::from("log")
        },
    );
    assert!((from..confirmed).all(|offset| number(&mut peer) == offset));
    let (mut peer, mut found) = (broker.peer(), BTreeSet::new());
    peer.consume(1, &Consume::no_ack("hop3"));
    while (found.len() as u64) < CIRCLING {
        found.insert(number(&mut peer));
    }
}

#[test]
fn backups_of_one_broker_under_load_have_everything() {
    backups_have_everything(&[Broker::start(alone())]);
}
