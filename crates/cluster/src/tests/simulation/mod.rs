//! Nodes with a replication group, on one thread and from a seed: connections are cut, leaders change, nodes restart,
//! new ones take the places of others, and clocks step at any moment, while clients publish and consume. Afterwards all
//! faults are healed, and the clients' view is checked against the group's log.

mod clients;
mod cluster;
mod group;
mod network;
mod publishing;
mod queue;
mod random;
mod replica;

use cluster::Cluster;

/// Some nodes have replicas, initially the first ones. The others have only clients.
const NODES: usize = 4;
const REPLICAS: usize = 3;
const QUEUES: usize = 3;

fn run(seed: u64) {
    let mut cluster = Cluster::new(seed);
    for _ in 0..2000 {
        cluster.step();
    }
    cluster.heal();
    cluster.check();
}

#[test]
fn nothing_confirmed_is_lost_and_nothing_enters_twice() {
    let seeds = if std::env::var_os("POSTHOUSE_LONG").is_some() { 100_000 } else { 100 };
    for seed in 0..seeds {
        let run = std::panic::catch_unwind(|| run(seed));
        assert!(run.is_ok(), "seed {seed} fails");
    }
}
