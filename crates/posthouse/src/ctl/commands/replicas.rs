//! RabbitMQ's commands for the replicas of quorum queues. Here they concern the queues' replication groups.

use serde_json::{Value, json};

use super::{Answer, Command, CtlOption, DONE, DryRun, OptionKind, Rest};
use crate::ctl::client::{self, CtlError, Target};
use crate::ctl::command_line::Request;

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
        flags: &["without_majority"],
        dry_run: DryRun::ByBroker,
        answer: Answer::Done("Removed from the cluster: {nodes}. {summary}"),
        about: "remove lost nodes, and recover the replication groups that needed them",
        details: "Name all nodes that are lost for good, and start all others. If those are no majority of the \
                  cluster, add --without-majority. Each group continues from its most recent replica on any of them. \
                  Confirmed messages that only the lost nodes had are lost. If the command is interrupted, repeat it.",
        by_ctl: Some(force_forget),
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

/// Sends `force_forget_cluster_nodes`. A node that waits for a majority takes only the first step, and gets the command
/// again when it has started.
fn force_forget(request: &Request, broker: &Target) -> Result<Value, CtlError> {
    let ask = || client::ask(broker, request.command.name, request.args.clone().into(), &[]);
    let mut answer = ask()?;
    while answer["starting"] == true {
        client::wait_for_broker(broker);
        if let Some(reason) = client::ask(broker, "ping", json!({}), &[])?["waiting_for"].as_str() {
            return Err(CtlError::State(format!(
                "the lost nodes are refused, but this node still waits for {reason}; repeat the command afterwards"
            )));
        }
        answer = ask()?;
    }
    Ok(answer)
}
