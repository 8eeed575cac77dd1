//! RabbitMQ's commands for the replicas of quorum queues. Here they concern the queues' replication groups.

use super::{Answer, Command, CtlOption, DONE, OptionKind, Rest};

const PATTERNS: &[CtlOption] = &[
    CtlOption { name: "vhost_pattern", kind: OptionKind::Text, default: Some(".*") },
    CtlOption { name: "queue_pattern", kind: OptionKind::Text, default: Some(".*") },
];

/// In the order of `help`.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "transfer_leadership",
        positional: &["queue", "node"],
        vhost: true,
        answer: Answer::Done(
            "{node} leads replication group {group}: queue '{queue}' and the group's other queues",
        ),
        about: "make a node the leader of a quorum queue or stream, and of its whole group",
        details: "The node leads until rebalance or the next election, unless it is drained or short of resources.",
        ..DONE
    },
    Command {
        name: "force_forget_cluster_nodes",
        rest: Rest::List("nodes"),
        answer: Answer::Done("Removed from the cluster: {nodes}. {summary}"),
        about: "remove lost nodes, and recover the replication groups that needed them",
        details: "Name all nodes that are lost for good; all others must run, and be a majority of the cluster. Each \
                  such group continues from its most recent replica. Confirmed messages that only the lost nodes had \
                  are lost. If the command is interrupted, repeat it.",
        ..DONE
    },
    Command {
        name: "add_member",
        positional: &["queue", "node"],
        vhost: true,
        answer: Answer::Done("{node} has a voting replica of queue '{queue}', in replication group {group}"),
        about: "wait until a node has a replica of a quorum queue or stream",
        details: "The cluster places replicas by itself. Fails if cluster.replicas leaves the node without one.",
        ..DONE
    },
    Command {
        name: "grow",
        positional: &["node", "strategy"],
        options: PATTERNS,
        answer: Answer::Done(
            "{node} has voting replicas of the matching queues, in {groups} replication groups",
        ),
        about: "wait until a node has replicas of all quorum queues and streams that match",
        details: "STRATEGY is all, or even for queues with an even number of replicas on other nodes. The cluster \
                  places replicas by itself. Fails if cluster.replicas leaves the node without one.",
        ..DONE
    },
    Command {
        name: "delete_member",
        positional: &["queue", "node"],
        vhost: true,
        answer: Answer::Done(
            "{node} has no replica of queue '{queue}', which is in replication group {group}",
        ),
        about: "whether a node is without a replica of a quorum queue or stream; fails if not",
        details: "The cluster places replicas by itself: see forget_cluster_node, drain and cluster.replicas.",
        ..DONE
    },
    Command {
        name: "shrink",
        positional: &["node"],
        answer: Answer::Done("{node} has no replicas"),
        about: "whether a node is without replicas; fails if not",
        details: "The cluster places replicas by itself: see forget_cluster_node, drain and cluster.replicas.",
        ..DONE
    },
];
