//! Moves queues to groups of the size that the policy key `target-group-size` or a topic's `min.insync.replicas` needs.
//!
//! A queue loses replicas only when its target changes, so a policy that release 0.3 has ignored takes none away. All
//! nodes note the changes, and the leader of the definitions begins the moves. A node that starts, or sees
//! `cluster.replicas` change, looks only for queues with too few replicas, even if their moves were cancelled.

use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_cluster::features::Feature;
use posthouse_cluster::size::Size;
use posthouse_model::queue_settings::QueueSettings;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::moving;
use posthouse_node::cluster::replicated::doubt;
use posthouse_node::cluster::replicated::in_sync::{destination_of, lacks_in_sync};
use posthouse_node::cluster::replicated::sizing::{Sizing, asked_by};
use posthouse_node::cluster::shared::occupancy::Occupancy;
use posthouse_vhosts::queue::handle::{QueueDefinition, QueueHandle};
use posthouse_vhosts::replication::placement::note_target;
use posthouse_vhosts::vhost::policies::effective_settings;
use tracing::warn;

use crate::moves;

/// How often the noted queues are looked at.
const INTERVAL: Duration = Duration::from_millis(500);

/// The pause before a refused move is tried again.
const RETRY: Duration = Duration::from_secs(60);

/// Starts the thread that follows the targets.
///
/// # Errors
/// When the system cannot start threads.
pub fn start(broker: &Arc<Broker>) -> std::io::Result<()> {
    let theirs = Arc::downgrade(broker);
    broker.workers().spawn("resize", move |stopping| {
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

fn note_small_queues(broker: &Broker) {
    let sizing = Sizing::of(broker);
    for queue in broker.vhosts().all_queues() {
        let is_small = |group| is_too_small(sizing, group, &queue) || lacks_in_sync(sizing, group, &queue);
        if destination_of(broker, &queue).is_some_and(is_small) {
            note_target(broker.services(), &queue.definition);
        }
    }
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
        let moving_to = moving::target_of(broker, &vhost, &name);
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
    if fits(sizing, size, &settings) {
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
    if doubt::doubt_about(broker, queue).is_some() {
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

/// Whether a queue can stay in a group of this size.
fn fits(sizing: Sizing, size: Option<Size>, settings: &QueueSettings) -> bool {
    let wanted = asked_by(settings).or(sizing.usual).map_or(Size::Everywhere, Size::at_least);
    match settings.target_replicas {
        Some(_) => sizing.serves(size, wanted),
        None => !sizing.is_below(size, wanted),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_grows_to_what_it_asks_for_and_shrinks_only_to_a_target() {
        let sizes = [Some(Size::One), None, Some(Size::Five), Some(Size::Everywhere)];
        for row @ (nodes, initial_replicas, target_replicas, expected) in [
            (7, None, None, [false, true, true, true]),
            (7, Some(5), None, [false, false, true, true]),
            (7, None, Some(1), [true, false, false, false]),
            (7, None, Some(3), [false, true, false, false]),
            (7, Some(5), Some(3), [false, false, true, false]),
            (3, None, Some(3), [false, true, true, true]),
            (3, None, Some(4), [false, false, true, true]),
        ] {
            let sizing = Sizing { nodes, usual: Some(3), has_sizes: true };
            let settings = QueueSettings { initial_replicas, target_replicas, ..QueueSettings::default() };
            assert_eq!(sizes.map(|size| fits(sizing, size, &settings)), expected, "{row:?}");
        }
    }
}
