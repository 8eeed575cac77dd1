//! Whether the group of a stream has the replicas that its topic's `min.insync.replicas` needs.

use posthouse_cluster::size::Size;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::replication::ids::GroupId;
use posthouse_vhosts::replication::placement::note_target;

use crate::broker::Broker;
use crate::cluster::moving;
use crate::cluster::replicated::sizing::{Sizing, in_sync_of};

/// Notes a queue whose arguments have changed, if its `min.insync.replicas` needs a larger group.
pub fn note_arguments(broker: &Broker, queue: &QueueHandle) {
    if queue.is_stream
        && destination_of(broker, queue).is_some_and(|group| lacks_in_sync(Sizing::of(broker), group, queue))
    {
        note_target(broker.services(), &queue.definition);
    }
}

/// The group that a queue is moving to, or else is in.
pub fn destination_of(broker: &Broker, queue: &QueueHandle) -> Option<u16> {
    let moving_to = moving::target_of(broker, &queue.definition.vhost, &queue.definition.name);
    moving_to.or_else(|| Some(queue.present().definition.replication_group()?.get()))
}

/// Whether the majority of a group is below the `min.insync.replicas` of a queue.
pub fn lacks_in_sync(sizing: Sizing, group: u16, queue: &QueueHandle) -> bool {
    sizing.lacks_in_sync(Size::of(group), in_sync_of(&queue.lock().setup.arguments))
}

/// Whether a queue may confirm with fewer replicas than its `min.insync.replicas`: its group or the one that it moves
/// to is too small, or has yet to get its replicas.
pub fn awaits_in_sync(broker: &Broker, queue: &QueueHandle) -> bool {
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
