//! Moves of replicas between nodes, and of queues between replication groups.

use super::{Answer, Command, CtlOption, DONE, DryRun, OptionKind, Rest};

const COLUMNS: &[&str] =
    &["id", "vhost", "queue", "group", "from", "to", "state", "bytes", "bytes_left", "detail"];

const PLAN: Answer = Answer::Rows {
    title: "Planned moves:",
    shown: &["group", "from", "to", "bytes", "detail"],
    columns: COLUMNS,
};

/// In the order of `help`.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "rebalance_data",
        flags: &["dry_run"],
        answer: PLAN,
        about: "move replicas from full disks to empty ones; the same as rebalance --data",
        details: "Prints the moves and returns. The cluster makes them one at a time, at cluster.catch_up_rate, and \
                  list_moves shows the progress. With --dry-run, nothing moves.",
        ..DONE
    },
    Command {
        name: "decommission",
        positional: &["node"],
        flags: &["dry_run"],
        answer: PLAN,
        about: "move all data off a running node, and then remove it from the cluster",
        details: "Prints the moves and returns. Once its replicas are on other nodes, the node closes its connections, \
                  passes on its classic queues, waits until their deliveries are settled, and exits. Fails if \
                  something cannot move, such as an SQLite file. With --dry-run, nothing moves.",
        ..DONE
    },
    Command {
        name: "move_queue",
        positional: &["queue"],
        vhost: true,
        options: &[CtlOption { name: "group", kind: OptionKind::Number, default: None }],
        required: &["group"],
        flags: &["force"],
        answer: Answer::Done(
            "Moving queue '{queue}' to replication group {group} ({replicas} replicas, {replicas_before} before) ...",
        ),
        dry_run: DryRun::ByBroker,
        about: "move a quorum queue or stream to another replication group",
        details: "Returns at once, and clients keep using the queue. list_replicas shows the groups, and list_moves \
                  the progress. --force also moves a queue whose replicas differ, and keeps only what its leader has.",
        ..DONE
    },
    Command {
        name: "list_moves",
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Unfinished moves:",
            shown: &["id", "vhost", "group", "from", "to", "state", "bytes", "bytes_left", "detail"],
            columns: COLUMNS,
        },
        about: "the replicas and queues that are moving, or are about to",
        details: "DETAIL says what a move waits for.",
        ..DONE
    },
    Command {
        name: "cancel_move",
        positional: &["id"],
        vhost: true,
        answer: Answer::Done("Cancelled {id}"),
        dry_run: DryRun::ByBroker,
        about: "cancel all moves with an id that list_moves shows",
        details: "What is being copied stays where it was, and what has moved does not return. The move of a queue \
                  needs its virtual host.",
        ..DONE
    },
];
