//! The store of tiered streams.

use super::{Answer, Command, DONE, DryRun, Rest};

const STATUS: &[&str] =
    &["node", "to", "uploads", "uploaded_bytes", "reads", "read_bytes", "failures", "deleted", "problem"];
const HOLDS: &[&str] = &["name", "holder", "objects", "written_at", "running"];

/// In the order of `help`.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "tiering_status",
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing the tiering of each node ...",
            shown: STATUS,
            columns: STATUS,
        },
        about: "each node's store for tiered streams, with its traffic and its problem",
        details: "For single streams, use: list_queues name local_bytes tiered_bytes upload_lag_bytes",
        ..DONE
    },
    Command {
        name: "list_tiering_holds",
        rest: Rest::Columns,
        answer: Answer::Rows { title: "Listing holds ...", shown: HOLDS, columns: HOLDS },
        about: "the backups, standbys and brokers that keep tiered objects from deletion",
        ..DONE
    },
    Command {
        name: "release_tiering_hold",
        dry_run: DryRun::ByBroker,
        positional: &["name"],
        answer: Answer::Done("Releasing the hold {name} ..."),
        about: "declare a backup, standby or broker gone, so that its objects can be deleted",
        details: "After tiering.delete_after, its tiered messages are lost unless another holder needs them. This \
                  broker also takes over the objects that a released broker has written.",
        ..DONE
    },
];
