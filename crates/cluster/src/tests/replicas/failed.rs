//! Replicas whose openraft panics.

use super::*;

#[test]
fn leader_that_panics_is_replaced_whether_it_resumes_first_or_not() {
    let (nodes, _, want) = changing(Timing::default().calm);
    want.send_replace(Some([1, 2, 3].into()));
    for (group, is_repeat) in GROUPS.into_iter().zip([false, true]) {
        commit_on_all(&nodes, group, 0..10);
        let (replicas, begun) = (&nodes[leader(&nodes, group)].node().replicas, Instant::now());
        replicas.cause_panic(group, is_repeat);
        while !replicas.has_discarded(group) || replicas.voters(group).is_none() {
            assert!(begun.elapsed() < PATIENCE, "{:?}", replicas.status());
            std::thread::sleep(Duration::from_millis(10));
        }
        wait_for_members(&nodes, &[1, 2, 3].into());
        commit_on_all(&nodes, group, 10..20);
        assert!(replicas.status().iter().any(|status| status.group == group && status.failures == 1));
    }
}
