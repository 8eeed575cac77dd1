//! Lets an operator's command that removes messages outlast a planned transfer of its queue's leadership.
//!
//! The command makes its changes in steps. A transfer (`leaving.rs`) commits the steps that were made before it
//! began, and admits no further ones. The command then continues on the next leader, and counts each message once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::replication::groups::{Groups, Leadership};
use posthouse_vhosts::replication::ids::GroupId;
use posthouse_vhosts::vhost::VirtualHost;

use super::leaving::PAUSE;
use crate::actions::AdminError;
use crate::broker::Broker;
use crate::cluster::requests::relay::{ELECTION_TIME, out_of_reach};

/// The changes that one command makes to a queue during one leadership.
pub struct LeaderWork<'a> {
    broker: &'a Broker,
    queue: &'a QueueHandle,
    /// `None` if no other node can lead the queue.
    group: Option<(&'a Groups, GroupId)>,
    /// `None` if the leadership had ended when the command began.
    leadership: Option<Leadership>,
    /// Becomes true when a transfer has committed all steps.
    is_committed: Arc<AtomicBool>,
    has_changes: bool,
    is_interrupted: bool,
}

/// Whether a command has more to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WorkEnd {
    /// This node has led the queue throughout.
    Complete,
    /// The command must run again, on the node that leads the queue now.
    Interrupted,
}

impl<'a> LeaderWork<'a> {
    /// Begins a command, before it looks at the queue's messages.
    pub fn begin(broker: &'a Broker, queue: &'a QueueHandle) -> Self {
        let groups = broker.services().groups().filter(|groups| groups.are_shared());
        let group = groups.zip(queue.definition.replication_group());
        let leadership =
            group.and_then(|(groups, group)| groups.leadership(group)).filter(|_| !broker.is_opening(queue));
        let is_committed = group
            .and_then(|(groups, group)| groups.with_moves(group.get(), |moves| moves.are_committed.clone()))
            .unwrap_or_default();
        Self { broker, queue, group, leadership, is_committed, has_changes: false, is_interrupted: false }
    }

    /// Makes a change, which must not block. Returns `None` if the change is left to the next leader.
    pub fn step<T>(&mut self, change: impl FnOnce() -> T) -> Option<T> {
        let open = self.broker.services().open_move(self.queue);
        self.is_interrupted |= open.is_late || !self.still_leads() || self.is_sealed();
        if self.is_interrupted {
            return None;
        }
        self.has_changes = true;
        Some(change())
    }

    /// Blocks until the steps are durable, and until a transfer that has interrupted the command is over.
    ///
    /// # Errors
    /// The log has failed, the leadership was lost with steps that may not be committed, or the transfer does not end.
    pub fn finish(self, vhost: &VirtualHost) -> Result<WorkEnd, AdminError> {
        if self.has_changes {
            self.broker.services().sync()?;
        }
        let still_leads = self.still_leads();
        if still_leads && !self.is_interrupted && !self.is_sealed() {
            return Ok(WorkEnd::Complete);
        }
        if !still_leads && self.has_changes && !self.is_committed.load(Ordering::SeqCst) {
            return Err(out_of_reach(self.queue, "").into());
        }
        let deadline = Instant::now() + ELECTION_TIME;
        while self.is_between_leaders(vhost) {
            if Instant::now() >= deadline {
                return Err(out_of_reach(self.queue, "").into());
            }
            std::thread::sleep(PAUSE);
        }
        Ok(WorkEnd::Interrupted)
    }

    fn still_leads(&self) -> bool {
        self.group.is_none_or(|(groups, group)| {
            self.leadership.is_some() && groups.leadership(group) == self.leadership
        })
    }

    fn is_sealed(&self) -> bool {
        self.broker.services().seal_of(self.queue).is_some()
    }

    /// Whether the command would come to this replica again, and be interrupted again.
    fn is_between_leaders(&self, vhost: &VirtualHost) -> bool {
        self.broker.serves(vhost, self.queue) && Self::begin(self.broker, self.queue).step(|| ()).is_none()
    }
}
