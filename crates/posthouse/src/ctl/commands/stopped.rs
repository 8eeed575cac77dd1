//! The data directories of stopped nodes.

use super::{Answer, Command, DONE, DryRun};

/// In the order of `help`.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "reset",
        answer: Answer::Done(
            "{directory} is empty. If its node was in a cluster, start it again to rejoin, or run forget_cluster_node \
             on another node.",
        ),
        dry_run: DryRun::ByCtl(crate::ctl::reset_losses::count),
        about: "delete all messages and definitions of a stopped node",
        details: "Needs --data-dir, except after stop_app. The next start is that of a new broker, or of a new node \
                  of its cluster.",
        ..DONE
    },
    Command {
        name: "force_standalone_boot",
        answer: Answer::Done(
            "The next start of {directory} makes its node a cluster of one, unless another member runs. The other \
             nodes can then return only with empty data directories.\n\
             Lost, even if confirmed: messages and definitions that had not reached this node, the messages in other \
             nodes' classic queues, and those of replication groups without a replica here. Acknowledged messages may \
             be delivered again.",
        ),
        about: "let a stopped node continue alone, when its cluster's majority is lost for good",
        dry_run: DryRun::ByCtl(crate::ctl::stopped::losses_of_standalone_boot),
        details: "Needs --data-dir. Start the node with its usual settings after this command. Whatever only the other \
                  nodes have is lost, so if several nodes are left, use force_forget_cluster_nodes instead.",
        ..DONE
    },
];
