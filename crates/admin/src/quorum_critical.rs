//! Whether this node can be stopped without stalling replicated queues or the definitions.

use std::sync::Arc;
use std::time::Duration;

use posthouse_cluster::shared::GROUP as DEFINITIONS;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::remote::quorum::queues_that_need_this_node;
use posthouse_vhosts::queue::handle::QueueHandle;

use super::cluster::{ReplicaRow, replicas};
use crate::descriptions::other_nodes;

/// A replica is behind if it takes longer to get what is committed. Under load it always lacks the latest entries.
const LAG: Duration = Duration::from_secs(1);

/// The replicated queues that would stall without this node, because too few other voters are online and up to date.
/// Blocks while the other nodes are asked.
pub fn queues(broker: &Broker) -> Vec<Arc<QueueHandle>> {
    let before = replicas(broker);
    let mut behind = lacking(&before, &before);
    let has_answered = |node: &str| before.iter().any(|row| row.node == node && row.term.is_some());
    if behind.iter().any(|(_, node)| has_answered(node)) {
        std::thread::sleep(LAG);
        behind = lacking(&replicas(broker), &before);
    }
    queues_that_need_this_node(broker, |group, node| behind.contains(&(group, node.to_owned())))
}

/// Whether nothing could be declared without this node, because too few others have a running replica of the
/// definitions. A node that answers has caught up with them since its start. Blocks while the other nodes are asked.
pub fn definitions(broker: &Broker) -> bool {
    let Some(membership) = broker.membership() else { return false };
    let (others, replicas) = (other_nodes(broker), replicas(broker));
    membership.do_definitions_need_this_node(&|node| {
        others.iter().any(|(name, answer)| name.as_str() == node && answer.is_some())
            && !replicas.iter().any(|failed| failed.group == DEFINITIONS && failed.node == node)
    })
}

/// The groups and nodes of the replicas that are silent, or lack entries that were committed `before`.
fn lacking(now: &[ReplicaRow], before: &[ReplicaRow]) -> Vec<(u16, String)> {
    let committed =
        |group| before.iter().filter(|row| row.group == group).filter_map(|row| row.commit_index).max();
    let lacking = now.iter().filter(|row| row.last_index < committed(row.group));
    lacking.map(|row| (row.group, row.node.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(group: u16, node: &str, index: Option<u64>) -> ReplicaRow {
        ReplicaRow {
            group,
            node: node.into(),
            last_index: index,
            commit_index: index,
            ..ReplicaRow::default()
        }
    }

    #[test]
    fn replica_is_behind_until_it_has_what_its_group_had_committed() {
        let before =
            [row(1, "a", Some(90)), row(1, "b", Some(80)), row(1, "c", Some(5)), row(2, "a", Some(7))];
        let now = [
            row(1, "a", Some(200)),
            row(1, "b", Some(90)),
            row(1, "c", Some(89)),
            row(2, "b", None),
            row(2, "c", Some(7)),
        ];
        assert_eq!(lacking(&now, &before), [(1, "c".into()), (2, "b".into())]);
    }
}
