//! Whole clusters on one thread, from a seed, with simulated network, disks and time.
//!
//! Nodes run the code of a broker's replicas: openraft, links, the one log with its checkpoints and recovery, copies,
//! membership, lanes and remote consumers. Their queues are a model. Nodes are killed, lose power, are paused, cut off,
//! wiped and damaged, and replicas move, while clients publish and consume. Afterwards all faults are healed, and the
//! clients' view is checked against what the groups have committed.
//!
//! `POSTHOUSE_SEEDS=FIRST..END` chooses the seeds. `./test --long` runs the first 100,000 that way.

mod change;
mod clients;
mod cluster;
mod copies;
mod faults;
mod history;
mod network;
mod node;
mod process;
mod publishing;
mod queue;
mod random;
mod replica;
pub(crate) mod runtime;
mod scheduler;
mod scripted;
mod traffic;
mod wires;

use std::ops::Range;

use cluster::Cluster;
use posthouse_model::sync::Mutex;

/// The founders have replicas at first. The other node has only clients.
const NODES: usize = 4;
const FOUNDERS: [u64; 3] = [1, 2, 3];

/// Clients use the queues of one group. The other has only entries, which share the log with them.
const SERVING: u16 = 1;
const BARE: u16 = 2;
const GROUPS: [u16; 2] = [SERVING, BARE];
const QUEUES: usize = 3;

/// Some six seconds.
const TICKS: usize = 600;

/// Seeds that have found a fault. They find it only as long as the simulation draws the same numbers.
const FAILED_ONCE: [u64; 6] = [
    12,    // A leader that had removed itself added itself again.
    114,   // A requeue was repeated to a leader of the same term, and took the message from its next client,
    123,   // or counted twice.
    425,   // The only voter began to hand over, and never took an entry again.
    21740, // The model overlooked entries that a recovery was the first to apply.
    29152, // The model overlooked that a restarted node can turn to a deposed leader.
];

/// What runs have been through.
#[derive(Clone, Copy, Default, Debug)]
struct Totals {
    faults: u64,
    entries: u64,
    terms: u64,
    copies: u64,
    reused: u64,
    discards: u64,
}

impl Totals {
    fn add(&mut self, other: Self) {
        self.faults += other.faults;
        self.entries += other.entries;
        self.terms += other.terms;
        self.copies += other.copies;
        self.reused += other.reused;
        self.discards += other.discards;
    }
}

/// Runs and checks a cluster, and returns what `result` finds in it.
fn run<T>(seed: u64, result: impl FnOnce(&Cluster) -> T) -> T {
    scheduler::run(seed, async {
        let mut cluster = Cluster::start(seed).await;
        for _ in 0..TICKS {
            cluster.tick().await;
        }
        cluster.heal().await;
        cluster.check();
        result(&cluster)
    })
}

/// Runs seeds on all processors.
fn run_all(seeds: impl Iterator<Item = u64> + Send) -> Totals {
    let (seeds, totals, failed) = (Mutex::new(seeds), Mutex::new(Totals::default()), Mutex::new(Vec::new()));
    let work = || {
        for seed in std::iter::from_fn(|| seeds.lock().next()) {
            match std::panic::catch_unwind(|| run(seed, Cluster::totals)) {
                Ok(of_seed) => totals.lock().add(of_seed),
                Err(_) => {
                    eprintln!("that was seed {seed}");
                    failed.lock().push(seed);
                }
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| _ = scope.spawn(work)));
    let (totals, failed) = (*totals.lock(), failed.lock());
    println!("{totals:?}");
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
    totals
}

fn chosen_seeds() -> Option<Range<u64>> {
    let seeds = std::env::var("POSTHOUSE_SEEDS").ok()?;
    let (first, end) = seeds.split_once("..").expect("POSTHOUSE_SEEDS is FIRST..END");
    Some(first.parse().unwrap()..end.parse().unwrap())
}

#[test]
fn nothing_confirmed_is_lost_and_nothing_enters_twice() {
    if let Some(seeds) = chosen_seeds() {
        run_all(seeds);
        return;
    }
    let totals = run_all((0..100).chain(FAILED_ONCE));
    let Totals { entries, terms, copies, discards, .. } = totals;
    assert!(entries > 1000 && terms > 100 && copies > 0 && discards > 0, "too little happens: {totals:?}");
    assert!(totals.reused > 0, "all snapshots are sent whole");
}

#[test]
fn same_seed_writes_the_same_bytes() {
    for seed in 0..3 {
        assert!(run(seed, Cluster::disks) == run(seed, Cluster::disks), "seed {seed}");
    }
}
