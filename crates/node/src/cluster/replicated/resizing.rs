//! Moves queues to groups of the size that the policy key `target-group-size` or a topic's `min.insync.replicas` needs.
//!
//! A queue loses replicas only when its target changes, so a policy that release 0.3 has ignored takes none away. All
//! nodes note the changes, and the leader of the definitions begins the moves. A node that starts, or sees
//! `cluster.replicas` change, looks only for queues with too few replicas, even if their moves were cancelled.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_cluster::features::Feature;
use posthouse_cluster::size::Size;
use posthouse_model::name::Name;
use posthouse_model::queue_settings::QueueSettings;
use posthouse_model::sync::Mutex;
use tracing::warn;

use super::GroupId;
use super::choosing::is_placed_by_name;
use super::sizing::{Sizing, asked_by, in_sync_of};
use crate::broker::Broker;
use crate::cluster::moves;
use crate::cluster::shared::occupancy::Occupancy;
use crate::queue::handle::{QueueDefinition, QueueHandle};
use crate::queue::services::Services;
use crate::repair::comparing;
use crate::vhost::policies::effective_settings;

/// How often the noted queues are looked at.
const INTERVAL: Duration = Duration::from_millis(500);

/// The pause before a refused move is tried again.
const RETRY: Duration = Duration::from_secs(60);

/// The queues that may have to move, by virtual host and name, and when to look at them.
pub(super) type Retargeted = Mutex<BTreeMap<(Name, Name), Instant>>;

/// Notes that the target of a queue has changed.
pub(crate) fn note_target(services: &Services, queue: &QueueDefinition) {
    if let Some(groups) = services.groups().filter(|groups| groups.shared_replicas().is_some())
        && queue.replication_group().is_some()
        && !is_placed_by_name(&queue.name)
        && services.all_have(Feature::ReplicaCounts)
    {
        groups.placing.retargeted.lock().insert((queue.vhost.clone(), queue.name.clone()), Instant::now());
    }
}

/// Notes a queue whose arguments have changed, if its `min.insync.replicas` needs a larger group.
pub(crate) fn note_arguments(broker: &Broker, queue: &QueueHandle) {
    if queue.is_stream
        && destination_of(broker, queue).is_some_and(|group| lacks_in_sync(Sizing::of(broker), group, queue))
    {
        note_target(broker.services(), &queue.definition);
    }
}

impl Broker {
    /// Starts the thread that follows the targets.
    ///
    /// # Errors
    /// When the system cannot start threads.
    pub fn start_resizing(self: &Arc<Self>) -> std::io::Result<()> {
        let theirs = Arc::downgrade(self);
        self.workers().spawn("resize", move |stopping| {
            let mut searched_with = None;
            while stopping.pause(INTERVAL)
                && let Some(broker) = theirs.upgrade()
            {
                let usual = Sizing::of(&broker).usual;
                if searched_with != Some(usual) && broker.features().all_have(Feature::ReplicaCounts) {
                    note_small_queues(&broker);
                    searched_with = Some(usual);
                }
                resize_noted(&broker);
            }
        })
    }
}

fn note_small_queues(broker: &Broker) {
    let sizing = Sizing::of(broker);
    for queue in broker.vhosts().all_queues() {
        let is_small = |group| is_too_small(sizing, group, &queue) || lacks_in_sync(sizing, group, &queue);
        if destination_of(broker, &queue).is_some_and(is_small) {
            note_target(broker.services(), &queue.definition);
        }
    }
}

/// The group that a queue is moving to, or else is in.
fn destination_of(broker: &Broker, queue: &QueueHandle) -> Option<u16> {
    let moving_to = moves::target_of(broker, &queue.definition.vhost, &queue.definition.name);
    moving_to.or_else(|| Some(queue.present().definition.replication_group()?.get()))
}

/// Whether the majority of a group is below the `min.insync.replicas` of a queue.
pub(crate) fn lacks_in_sync(sizing: Sizing, group: u16, queue: &QueueHandle) -> bool {
    sizing.lacks_in_sync(Size::of(group), in_sync_of(&queue.lock().setup.arguments))
}

/// Whether a queue may confirm with fewer replicas than its `min.insync.replicas`: its group or the one that it moves
/// to is too small, or has yet to get its replicas.
pub(crate) fn awaits_in_sync(broker: &Broker, queue: &QueueHandle) -> bool {
    let sizing = Sizing::of(broker);
    let in_sync = in_sync_of(&queue.lock().setup.arguments).filter(|_| sizing.has_sizes);
    let Some((in_sync, groups)) = in_sync.zip(broker.services().groups()) else { return false };
    let own = queue.definition.replication_group().map(GroupId::get);
    own.into_iter().chain(destination_of(broker, queue)).any(|group| {
        let (size, voters) = (Size::of(group), groups.nodes_of(group).voters.len());
        let is_growing = (1..sizing.replicas(size)).contains(&voters);
        sizing.lacks_in_sync(size, Some(in_sync)) || is_growing && voters / 2 + 1 < in_sync
    })
}

/// Whether a group has fewer replicas than the target of a queue allows.
pub(crate) fn is_too_small(sizing: Sizing, group: u16, queue: &QueueHandle) -> bool {
    sizing.is_too_small(Size::of(group), settings_of(sizing, queue).target_replicas.map(usize::from))
}

/// Not those of its machine, which has only a few while it follows.
pub(crate) fn settings_of(sizing: Sizing, queue: &QueueHandle) -> QueueSettings {
    let state = queue.lock();
    sizing.with_topic(effective_settings(&state.setup, state.policy.as_deref()), &state.setup.arguments)
}

fn resize_noted(broker: &Arc<Broker>) {
    let Some(noted) = broker.services().groups().map(|groups| &groups.placing.retargeted) else { return };
    let now = Instant::now();
    let due: Vec<_> = noted.lock().extract_if(.., |_, at| *at <= now).map(|(key, _)| key).collect();
    for (vhost, name) in due.into_iter().take_while(|_| !broker.workers().are_stopping()) {
        // In this order, so that a move that ends meanwhile is not missed.
        let moving_to = moves::target_of(broker, &vhost, &name);
        let queue = broker.vhost(&vhost).ok().and_then(|vhost| vhost.find_queue(&name));
        if let Some(pause) = queue.and_then(|queue| resize(broker, &queue, moving_to)) {
            noted.lock().entry((vhost, name)).or_insert(now + pause);
        }
    }
}

/// Begins the move that a queue needs. Returns when to look again, unless it has its size or is on its way there.
fn resize(broker: &Arc<Broker>, queue: &QueueHandle, moving_to: Option<u16>) -> Option<Duration> {
    let (QueueDefinition { vhost, name, .. }, sizing) = (&queue.definition, Sizing::of(broker));
    let settings = settings_of(sizing, queue);
    let size = Size::of(moving_to.unwrap_or(queue.definition.replication_group()?.get()));
    let wanted = asked_by(&settings).or(sizing.usual).map_or(Size::Everywhere, Size::at_least);
    let fits = match settings.target_replicas {
        Some(_) => sizing.serves(size, wanted),
        None => !sizing.is_below(size, wanted),
    };
    if fits {
        return None;
    }
    if broker.membership()?.leader_of_definitions() != Some(broker.nodes().own) {
        return Some(INTERVAL);
    }
    if moving_to.is_some() {
        // A move that is switching cannot be cancelled. The queue moves again after it.
        let _ = moves::cancel(broker, vhost, name);
        return Some(INTERVAL);
    }
    // A move keeps only what the leader has.
    if comparing::doubt_about(broker, queue).is_some() {
        return Some(INTERVAL);
    }
    let kind = queue.lock().setup.kind();
    let group = broker.choose_group(&queue.definition, (kind, &settings), &Occupancy::default()).group?;
    // The group may be new.
    if broker.shared_definitions()?.catch_up().is_err() {
        return Some(INTERVAL);
    }
    let problem = moves::begin(broker, vhost, name, group.get(), false).err()?;
    warn!(%vhost, queue = %name, %problem, "cannot give a queue the replicas that it asks for yet");
    Some(RETRY)
}
