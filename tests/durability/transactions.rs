//! A commit takes effect as a whole or not at all, whenever the broker is killed.
//!
//! Workers pass tokens between two queues. Each commit acknowledges some tokens, publishes them to the other queue with
//! their next hop, and writes that hop to a journal. Half a commit loses or doubles a token or a line of the journal.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use posthouse_model::sync::Mutex;
use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Broker, Consume, Handshake, Method, Options, Peer, Publish, Queue, expect_method};

use crate::management::eventually;

/// The queues that the caller declares: two for the tokens, and the journal.
pub(crate) const QUEUES: [&str; 3] = ["ping", "pong", "journal"];

const TOKENS: usize = 12;

/// The number of kills: this one, or twenty times as many with `POSTHOUSE_LONG=1`.
pub(crate) fn kills(short: usize) -> usize {
    if std::env::var_os("POSTHOUSE_LONG").is_some() { 20 * short } else { short }
}

pub(crate) struct Relay {
    /// The highest hop of each token whose commit was answered.
    confirmed: [AtomicU64; TOKENS],
    /// By worker. A broker has a new address after each start.
    addresses: Mutex<Vec<SocketAddr>>,
    commits: Vec<AtomicU64>,
    is_over: AtomicBool,
    /// Bytes that follow each token.
    padding: usize,
}

struct StopOnDrop<'a>(&'a Relay);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, SeqCst);
    }
}

pub(crate) fn publish(peer: &mut Peer, queue: &str, body: &str) {
    peer.publish_with(
        1,
        &Publish { body: body.as_bytes(), properties: persistent(), ..Publish::to("", queue) },
    );
}

pub(crate) fn commit(peer: &mut Peer) {
    peer.send(1, &Method::TxCommit {});
    expect_method!(peer, 1, Method::TxCommitOk {});
}

pub(crate) fn transactional(address: SocketAddr) -> Peer {
    let mut peer = Peer::open(address, &Handshake::default());
    peer.open_channel(1);
    peer.call(1, &Method::TxSelect {});
    peer
}

/// Reads a token and its hop.
fn read(body: &str) -> (usize, u64) {
    let mut words = body.split(' ');
    (words.next().unwrap().parse().unwrap(), words.next().unwrap().parse().unwrap())
}

/// Takes the tokens or lines that a queue has now, without a round trip for each.
fn take_ready(peer: &mut Peer, queue: &str) -> Vec<(usize, u64)> {
    let (ready, _) = peer.counts(1, queue);
    if ready == 0 {
        return Vec::new();
    }
    peer.prefetch(1, ready.min(u16::MAX.into()) as u16, false);
    let consumer = peer.consume(1, &Consume::from(queue));
    let messages: Vec<_> = (0..ready.min(u16::MAX.into())).map(|_| peer.message(1)).collect();
    peer.cancel(1, &consumer);
    messages.iter().for_each(|message| peer.ack(1, message.tag));
    messages.iter().map(|message| read(&message.text())).collect()
}

impl Relay {
    /// Runs a worker for each address during `faults`, and then checks the queues through the first one.
    pub(crate) fn run(addresses: &[SocketAddr], padding: usize, faults: impl FnOnce(&Self)) {
        let commits = addresses.iter().map(|_| AtomicU64::new(0)).collect();
        let (confirmed, is_over) = Default::default();
        let relay = Self { confirmed, addresses: Mutex::new(addresses.to_vec()), commits, is_over, padding };
        let mut peer = transactional(addresses[0]);
        (0..TOKENS).for_each(|token| publish(&mut peer, QUEUES[token % 2], &format!("{token} 0")));
        commit(&mut peer);
        std::thread::scope(|scope| {
            let _stop = StopOnDrop(&relay);
            for worker in 0..addresses.len() {
                let relay = &relay;
                scope.spawn(move || {
                    // A peer panics when its connection or its channel ends.
                    while !relay.is_over.load(SeqCst) {
                        let _ = catch_unwind(AssertUnwindSafe(|| relay.work(worker)));
                        std::thread::sleep(Duration::from_millis(50));
                    }
                });
            }
            relay.go_on(addresses);
            faults(&relay);
        });
        Self::check(relay.address(0), &relay.confirmed());
    }

    fn address(&self, worker: usize) -> SocketAddr {
        self.addresses.lock()[worker]
    }

    /// Waits until each worker has committed again, at its present address.
    pub(crate) fn go_on(&self, addresses: &[SocketAddr]) {
        *self.addresses.lock() = addresses.to_vec();
        for commits in &self.commits {
            let before = commits.load(SeqCst);
            eventually(|| (commits.load(SeqCst) > before + 1).then_some(()));
        }
    }

    fn work(&self, worker: usize) {
        let (mut peer, padding) = (transactional(self.address(worker)), "x".repeat(self.padding));
        while !self.is_over.load(SeqCst) {
            let mut moved = Vec::new();
            for from in [0, 1, 0] {
                let Some(message) = peer.get(1, QUEUES[from], false) else { continue };
                let (token, hop) = read(&message.text());
                publish(&mut peer, QUEUES[1 - from], &format!("{token} {} {padding}", hop + 1));
                publish(&mut peer, QUEUES[2], &format!("{token} {}", hop + 1));
                peer.ack(1, message.tag);
                moved.push((token, hop + 1));
            }
            commit(&mut peer);
            self.commits[worker].fetch_add(u64::from(!moved.is_empty()), SeqCst);
            moved.into_iter().for_each(|(token, hop)| _ = self.confirmed[token].fetch_max(hop, SeqCst));
        }
        peer.close();
    }

    /// The highest hop of each token whose commit is answered by now.
    pub(crate) fn confirmed(&self) -> Vec<u64> {
        self.confirmed.iter().map(|hop| hop.load(SeqCst)).collect()
    }

    /// Empties the queues of a broker, which must have whole commits, and at least the `confirmed` ones.
    pub(crate) fn check(address: SocketAddr, confirmed: &[u64]) {
        let mut peer = Peer::open(address, &Handshake::default());
        peer.open_channel(1);
        // The parts of a commit whose client is gone may still be on their way.
        let mut collect = |queues: &[&str], count: usize| {
            let mut found = Vec::new();
            eventually(|| {
                queues.iter().for_each(|queue| found.extend(take_ready(&mut peer, queue)));
                (found.len() >= count).then_some(())
            });
            found.sort_unstable();
            found
        };
        let tokens = collect(&QUEUES[..2], TOKENS);
        assert!(tokens.iter().map(|(token, _)| *token).eq(0..TOKENS), "{tokens:?}");
        for &(token, hop) in &tokens {
            assert!(hop >= confirmed[token], "a commit of token {token} is lost");
        }
        let mut surplus = BTreeMap::<_, i32>::new();
        let lines = tokens.iter().flat_map(|&(token, last)| (1..=last).map(move |hop| (token, hop)));
        lines.for_each(|line| _ = surplus.insert(line, -1));
        collect(&QUEUES[2..], surplus.len())
            .into_iter()
            .for_each(|line| *surplus.entry(line).or_default() += 1);
        surplus.retain(|_, count| *count != 0);
        assert!(surplus.is_empty(), "lines of the journal are missing or doubled: {surplus:?}");
    }
}

fn relay_through_kills(padding: usize, times: usize) {
    let mut broker = Broker::start(Options::log().standalone("it is killed"));
    QUEUES.iter().for_each(|queue| _ = broker.peer().declare(1, &Queue::durable(queue)));
    Relay::run(&[broker.address(); 3], padding, |relay| {
        for _ in 0..times {
            broker.kill();
            broker.start_again();
            relay.go_on(&[broker.address(); 3]);
        }
    });
}

#[test]
fn killed_broker_keeps_whole_commits() {
    relay_through_kills(0, kills(8));
}

#[test]
fn killed_broker_keeps_whole_commits_that_are_larger_than_a_write() {
    relay_through_kills(2 << 20, if std::env::var_os("POSTHOUSE_LONG").is_some() { 160 } else { 3 });
}
