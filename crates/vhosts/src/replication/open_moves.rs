//! The moves of messages that a leader has begun. A planned transfer of its leadership waits for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use posthouse_model::ids::Lsn;

use crate::queue::handle::QueueHandle;
use crate::queue::services::Services;
use crate::replication::gates::Moves;
use crate::replication::groups::Groups;
use crate::replication::ids::GroupId;

/// Holds up a planned transfer until it is dropped.
#[derive(Default)]
pub struct OpenMove {
    /// Whether a transfer is under way, so that no more messages may leave.
    pub is_late: bool,
    until: Option<Arc<AtomicU64>>,
}

impl OpenMove {
    /// Ends a move that its source settles once the log is durable up to a position.
    pub fn end(self, position: Lsn) {
        self.until.inspect(|until| _ = until.fetch_max(position, Ordering::SeqCst));
    }
}

impl Services {
    /// Registers a move out of a queue, or its settling.
    pub fn open_move(&self, source: &QueueHandle) -> OpenMove {
        let open = |moves: &mut Moves| OpenMove {
            is_late: moves.are_stopped || moves.await_seal,
            until: Some(moves.until.clone()),
        };
        source
            .definition
            .group
            .and_then(|group| self.groups()?.with_moves(group.get(), open))
            .unwrap_or_default()
    }
}

impl Groups {
    /// Whether this node is about to hand a group over.
    pub fn is_leaving(&self, group: GroupId) -> bool {
        self.with_moves(group.get(), |moves| moves.are_stopped) == Some(true)
    }

    /// Runs a function on the moves of a group, if this node leads the group.
    pub fn with_moves<T>(&self, group: u16, use_them: impl FnOnce(&mut Moves) -> T) -> Option<T> {
        let mut gates = self.lock_gates();
        gates.by_group.get_mut(&group).filter(|gate| !gate.follows).map(|gate| use_them(&mut gate.moves))
    }
}
