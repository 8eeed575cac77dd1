//! Backups and standbys while messages are published, acknowledged, and dead-lettered in a circle.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Broker, Consume, FieldValue, Method, Peer, Publish, table, text};

use super::contents::typed;
use super::standbys::{NAME, Site, await_caught_up};
use super::{Vault, alone, await_confirms, confirming, send};
use crate::management::eventually;
use crate::mqtt::bridges::relay::Relay;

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

fn declare(brokers: &[Broker]) {
    let node = |number: usize| &brokers[number % brokers.len()];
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
}

/// Calls `act` so many times under load. Returns for each call below which number no message may have been delivered
/// after it, and below which all were confirmed before it.
fn under_load(brokers: &[Broker], rounds: usize, mut act: impl FnMut(usize)) -> Vec<(u64, u64)> {
    let progress = Progress::default();
    declare(brokers);
    let taken: Vec<_> = thread::scope(|scope| {
        let _ending = Ending(&progress);
        let (worker, rejecter) = (confirming(&brokers[0]), brokers[2 % brokers.len()].peer());
        scope.spawn(|| work(worker, &progress));
        scope.spawn(|| reject(rejecter, &progress));
        let take = |round| {
            let before = progress.confirmed.load(SeqCst);
            progress.allowed.store(before + ROUND, SeqCst);
            let confirmed =
                eventually(|| Some(progress.confirmed.load(SeqCst)).filter(|now| *now > before.max(BACKLOG)));
            act(round);
            (progress.delivered.load(SeqCst), confirmed)
        };
        (0..rounds).map(take).collect()
    });
    assert!(taken.iter().any(|(delivered, confirmed)| delivered < confirmed), "{taken:?}");
    taken
}

pub(crate) fn backups_have_everything(brokers: &[Broker]) {
    let (rounds, vault) = (if std::env::var_os("POSTHOUSE_LONG").is_some() { 50 } else { 3 }, Vault::new());
    let taken = under_load(brokers, rounds, |round| {
        _ = brokers[round % brokers.len()].ctl(&["backup", &vault.target()])
    });
    for (backup, (delivered, confirmed)) in vault.list().iter().zip(taken) {
        check(&vault.restored(alone(), &["--id", backup["id"].as_str().unwrap()]), delivered, confirmed);
    }
}

/// Each standby is cut off, killed and resumed, and is then killed for good and promoted by force.
pub(crate) fn standbys_have_all_but_their_lag(brokers: &[Broker]) {
    let (rounds, site, mut promoted) = (
        if std::env::var_os("POSTHOUSE_LONG").is_some() { 40 } else { 3 },
        Site::of(&brokers[0]),
        Vec::new(),
    );
    let taken = under_load(brokers, rounds, |round| {
        let (relay, api) = (Relay::start(), brokers[round % brokers.len()].http_address());
        relay.cut_after(&[700 + 311 * round % 5000; 2]);
        relay.lead_to(Some(api));
        let mut standby = Broker::start(site.options([relay.address]));
        await_caught_up(&standby);
        relay.lead_to(Some(api));
        standby.kill();
        standby.start_again();
        await_caught_up(&standby);
        standby.kill();
        relay.lead_to(None);
        standby.start_again();
        standby.promote(&["--force"]);
        standby.stop();
        brokers[0].ctl(&["forget_standby", NAME]);
        promoted.push(standby);
    });
    for (mut broker, (delivered, confirmed)) in promoted.into_iter().zip(taken) {
        broker.start_again();
        check(&broker, delivered, confirmed);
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

#[test]
fn standbys_of_one_broker_under_load_have_all_but_their_lag() {
    standbys_have_all_but_their_lag(&[Broker::start(alone())]);
}
