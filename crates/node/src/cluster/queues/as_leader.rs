//! Counts, purges and deletes queues for the clients of any node: the leader's side of `on_leader.rs`.
//!
//! Each `run` may block, and returns `None` unless this node leads the queue.

use std::sync::Arc;
use std::time::Duration;

use posthouse_model::errors::BrokerError;
use posthouse_model::ids::QueueId;
use posthouse_model::name::Name;
use posthouse_storage::StorageError;
use posthouse_vhosts::monitoring::events;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::operations;
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::queue::update::update_in_log_order;
use serde::{Deserialize, Serialize};

use crate::broker::Broker;
use crate::broker::declare::{Declared, DeleteIf};
use crate::cluster::requests::relay::{BRIEF_TIME, CallError, Command, ELECTION_TIME};
use crate::cluster::requests::serving::register;
use crate::cluster::shared::conversions::Stored;

/// The result of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    /// The command succeeded; with the number of messages removed, or of offsets removed for a name.
    Messages(u64),
    /// The queue has consumers.
    InUse,
    /// The queue has messages.
    NotEmpty,
    /// Another queue has its name. Only for requests with an id.
    Replaced,
}

/// The queue that a command is for.
#[derive(Serialize, Deserialize)]
pub(super) struct Target {
    pub(super) vhost: String,
    pub(super) queue: String,
    /// The id by which all nodes know it: the request may come late, when a newer queue has the name.
    pub(super) id: Option<u64>,
}

/// Counts the ready messages and the consumers of a queue, which counts as a declaration.
#[derive(Serialize, Deserialize)]
pub(crate) struct Count(pub(super) Target);

impl Command for Count {
    const NAME: &str = "counts";
    const PATIENCE: Duration = BRIEF_TIME;
    const IS_BULKY: bool = false;
    /// `None` if the queue is deleted.
    type Output = Option<(u64, usize)>;
}

impl Count {
    pub(crate) fn run(self, broker: &Broker) -> Option<<Self as Command>::Output> {
        let vhost = broker.vhost(&self.0.vhost).ok()?;
        let Some(queue) = broker.find_in_cluster(|| vhost.find_queue(&self.0.queue)).ok()? else {
            return Some(None);
        };
        if !broker.serves(&vhost, &queue) {
            return None;
        }
        let Declared { messages, consumers, .. } = Declared::of(queue);
        Some(Some((messages, consumers)))
    }
}

/// Removes the ready messages of a queue.
#[derive(Serialize, Deserialize)]
pub(crate) struct Purge(pub(super) Target);

impl Command for Purge {
    const NAME: &str = "purge";
    const PATIENCE: Duration = ELECTION_TIME;
    const IS_BULKY: bool = false;
    type Output = Outcome;
}

impl Purge {
    pub(crate) fn run(self, broker: &Broker) -> Option<Outcome> {
        if self.0.is_replaced(broker)? {
            return Some(Outcome::Replaced);
        }
        self.0.change(broker, |queue| operations::purge(broker.services(), queue).ok())
    }
}

/// Deletes a queue.
#[derive(Serialize, Deserialize)]
pub(crate) struct Delete {
    #[serde(flatten)]
    pub(super) target: Target,
    /// Only without consumers.
    pub(super) unused: bool,
    /// Only without messages.
    pub(super) empty: bool,
    /// The user whom the event names.
    pub(super) user: Option<String>,
}

impl Command for Delete {
    const NAME: &str = "delete";
    const PATIENCE: Duration = ELECTION_TIME;
    const IS_BULKY: bool = false;
    type Output = Outcome;
}

impl Delete {
    pub(crate) fn run(self, broker: &Broker) -> Option<Outcome> {
        let Self { target, unused, empty, user } = self;
        if target.is_replaced(broker)? {
            return Some(Outcome::Replaced);
        }
        let vhost = broker.vhost(&target.vhost).ok()?;
        // The other node may know a declaration that this one does not.
        let Some(queue) = broker.find_in_cluster(|| vhost.find_queue(&target.queue)).ok()? else {
            return Some(Outcome::Messages(0));
        };
        if !broker.serves(&vhost, &queue) {
            return None;
        }
        if empty && queue.definition.group.is_none() && broker.may_have_buffered(&queue) {
            return Some(Outcome::NotEmpty);
        }
        let remove = || broker.remove_queue(&vhost, &queue, DeleteIf { unused, empty });
        match user.map_or_else(remove, |user| events::acting(&Name::truncated(&user), remove)) {
            // The client may next declare a queue of the same name, which must be ordered after the deletion.
            Ok(messages) => broker.store().meta().flush().ok().map(|()| Outcome::Messages(messages)),
            Err(BrokerError::InUse(_)) => Some(Outcome::InUse),
            Err(BrokerError::NotEmpty(_)) => Some(Outcome::NotEmpty),
            Err(_) => None,
        }
    }
}

/// Removes the offset that a stream has stored for a consumer's name.
#[derive(Serialize, Deserialize)]
pub(crate) struct ForgetOffset {
    #[serde(flatten)]
    pub(super) target: Target,
    pub(super) reference: String,
}

impl Command for ForgetOffset {
    const NAME: &str = "forget_offset";
    const PATIENCE: Duration = ELECTION_TIME;
    const IS_BULKY: bool = false;
    type Output = Outcome;
}

impl ForgetOffset {
    pub(crate) fn run(self, broker: &Broker) -> Option<Outcome> {
        self.target.change(broker, |stream| {
            forget_own_offset(broker.services(), stream, &self.reference).ok().map(u64::from)
        })
    }
}

impl Target {
    /// Changes the queue. If it is replicated, returns once a majority has the change; `None` if this node does not
    /// lead it, or has lost the lead meanwhile, so that the change may be lost.
    fn change(
        &self,
        broker: &Broker,
        change: impl FnOnce(&Arc<QueueHandle>) -> Option<u64>,
    ) -> Option<Outcome> {
        let vhost = broker.vhost(&self.vhost).ok()?;
        let can_change =
            |queue: &Arc<QueueHandle>| broker.serves(&vhost, queue) && !broker.lacks_database_of(queue);
        let queue = vhost.find_queue(&self.queue).filter(can_change)?;
        let Some(group) = broker.replicated_shard_of(&queue).and(queue.definition.group) else {
            return change(&queue).map(Outcome::Messages);
        };
        let groups = broker.services().groups_with(group)?;
        let before = groups.leadership(group).filter(|_| !broker.is_opening(&queue))?;
        // A planned transfer waits for the change. Otherwise the next leader would repeat it, and count only the rest.
        let _open = Some(broker.services().open_move(&queue)).filter(|open| !open.is_late)?;
        let removed = change(&queue)?;
        let is_committed = match queue.definition.is_in_database() {
            true => {
                let gives_up = || broker.lacks_database_of(&queue);
                groups.wait_for_entry((group, before), groups.progress(group)?.0, gives_up)
            }
            false => broker.services().sync().is_ok() && groups.leadership(group) == Some(before),
        };
        // A change that has met the seal may have come after it.
        (is_committed && broker.services().seal_of(&queue).is_none()).then_some(Outcome::Messages(removed))
    }

    /// Whether the name is that of another queue than the one with the id, or its successor. `None` without a majority.
    fn is_replaced(&self, broker: &Broker) -> Option<bool> {
        let Some(meant) = self.id.map(QueueId) else { return Some(false) };
        let definitions = broker.shared_definitions()?;
        let is_meant = |(id, definition, setup): &Stored| {
            let former = || broker.conversion_to(*id, definition)?.former();
            *id == meant
                || setup.earlier_ids().any(|id| id == meant)
                || former().is_some_and(|(id, ..)| id == meant)
        };
        let named = || definitions.queue(&self.vhost, &self.queue);
        // This node may be the one that is behind.
        let found = broker.find_in_cluster(|| named().filter(is_meant)).ok()?;
        Some(found.is_none() && named().is_some())
    }
}

/// Removes an offset of a stream that this node leads. Returns whether an offset existed, once its removal is
/// persisted.
///
/// # Errors
/// The log stopped.
pub(super) fn forget_own_offset(
    services: &Services,
    queue: &Arc<QueueHandle>,
    reference: &str,
) -> Result<bool, StorageError> {
    let forgotten = update_in_log_order(services, queue, |state, _| {
        state.machine.stream().is_some_and(|stream| stream.forget_offset(reference.as_bytes()))
    });
    services.sync()?;
    Ok(forgotten == Some(true))
}

/// Registers the handlers of this module's commands.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    serve_as_leader(broker, Count::run);
    serve_as_leader(broker, Purge::run);
    serve_as_leader(broker, Delete::run);
    serve_as_leader(broker, ForgetOffset::run);
}

/// Sets a handler that returns `None` unless this node leads the command's queue.
fn serve_as_leader<C: Command>(broker: &Arc<Broker>, run: fn(C, &Broker) -> Option<C::Output>) {
    register(broker, C::NAME, move |broker, command, _| run(command, broker).ok_or(CallError::NotLeader));
}
