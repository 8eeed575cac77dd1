//! Rare orders of events that seeds have found, played step by step.

use std::cell::Cell;
use std::rc::Rc;

use super::cluster::Cluster;
use super::{BARE, FOUNDERS, scheduler};

/// Enough for any exchange between nodes without faults.
const SETTLING_TICKS: usize = 30;

async fn settle(cluster: &mut Cluster) {
    for _ in 0..SETTLING_TICKS {
        cluster.pass_time().await;
    }
}

#[test]
fn snapshot_is_confirmed_only_when_its_entries_are_durable() {
    scheduler::run(0, async {
        let mut cluster = Cluster::start(0).await;
        let leader = cluster.leader_of(BARE).unwrap();
        let follower = (leader + 1) % FOUNDERS.len();
        let process = cluster.nodes[follower].awake().unwrap();
        let (owner, replicas) = (process.owner, process.replicas.clone());
        let applied = || {
            let all = replicas.get().unwrap().status();
            all.iter().find(|status| status.group == BARE).unwrap().applied_index
        };

        let durable = applied();
        cluster.nodes[follower].is_stalled = true;
        cluster.propose(leader, BARE, true);
        settle(&mut cluster).await;
        assert!(applied() > durable, "the other two replicas commit the entry");

        let answer = Rc::new(Cell::new(None));
        let (answered, asked) = (answer.clone(), replicas.clone());
        scheduler::spawn(owner, async move {
            answered.set(Some(asked.get().unwrap().confirms_applied_snapshot(BARE).await));
        });
        settle(&mut cluster).await;
        assert_eq!(answer.get(), None, "a power cut would take the entry");

        cluster.nodes[follower].is_stalled = false;
        settle(&mut cluster).await;
        assert_eq!(answer.get(), Some(true));
    });
}
