//! Queues in replication groups, on a disk that loses power.

use crate::actions::messages::relocate::{self, Action, Request};
use crate::lifecycle::start::tests::*;

const PLAIN: &str = "plain";

/// A node with two groups, each with one of [`QUEUES`], and a queue that is in none.
fn open(disk: &SimDisk, definitions: &[MetaOp]) -> Node {
    let node = Node::start_with_groups(disk, definitions, GroupId::new(2).unwrap()).unwrap();
    let groups = QUEUES.map(|name| {
        let kind = ("x-queue-type".to_owned(), FieldValue::string("quorum"));
        node.declare_with(name, FieldTable(vec![kind])).definition.group
    });
    assert!(groups[0].is_some() && groups[1].is_some() && groups[0] != groups[1], "{groups:?}");
    assert_eq!(node.declare(PLAIN, &[]).definition.group, None);
    node
}

fn definitions() -> Vec<MetaOp> {
    open(&SimDisk::new(0), &[]).definitions()
}

#[test]
fn synced_messages_of_replicated_queues_survive_a_power_failure() {
    let definitions = definitions();
    for seed in 0..runs(4, 12) {
        let (disk, mut ledger) = (SimDisk::new(seed), Ledger::new());
        let node = open(&disk, &definitions);
        work(&node, &mut ledger);
        assert!(ledger.values().all(|known| known.synced), "nothing failed");
        let after = disk.crash();
        verify(&open(&after, &definitions), &ledger, &format!("seed {seed}"));
        verify(&open(&after.crash(), &definitions), &ledger, &format!("seed {seed}, second time"));
    }
}

#[test]
fn proposal_in_a_whole_without_records_of_the_log_is_awaited() {
    let node = open(&SimDisk::new(0), &[]);
    let (services, queue) = (node.broker.services(), node.queue(QUEUES[0]));
    let (group, mut recorder) = (queue.definition.group, services.recorder().unwrap());
    recorder.whole(group, |recorder| recorder.record(group, |stage| _ = stage.note(queue.id, b"key", b"")));
    // Nothing is proposed before the recorder is dropped.
    assert!(services.groups().unwrap().applied_up_to() < recorder.position());
}

#[test]
fn moved_messages_are_in_one_queue_after_a_power_failure() {
    let (mut disk, definitions) = (SimDisk::new(1), definitions());
    let node = open(&disk, &definitions);
    node.publish(&node.queue(QUEUES[0]), 0..20);
    drop(node);
    let [first, second] = QUEUES;
    for (from, to) in [(first, second), (second, PLAIN), (PLAIN, first), (first, PLAIN), (PLAIN, second)] {
        disk = disk.crash();
        let node = open(&disk, &definitions);
        let request = Request {
            vhost: "/".to_owned(),
            queue: from.to_owned(),
            action: Action::Move(to.to_owned()),
            filters: Vec::new(),
            count: 100,
            progress: None,
            dry_run: false,
        };
        assert_eq!(relocate::step(&node.broker, &request).unwrap().messages, 20);
        let before = [from, to].map(|name| node.queue(name).lock().machine.ready());
        assert_eq!(before, [0, 20], "from {from} to {to}");
        assert!(node.sync());
        disk = disk.crash();
        let node = open(&disk, &definitions);
        let found = [from, to].map(|name| node.get_all(&node.queue(name)));
        assert_eq!(found, [Vec::new(), (0..20).collect()], "from {from} to {to}");
    }
}
