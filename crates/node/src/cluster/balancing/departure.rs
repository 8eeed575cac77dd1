//! The last steps of a node that is decommissioned. It takes them itself, because only it knows what it still holds.
//!
//! 1. It waits until its replicas are discarded, which their groups allow once the new ones are complete.
//! 2. It drains itself, and has another node [inherit](crate::cluster::shared) its durable queues. As it still runs,
//!    their messages follow like those of a converted queue. That cannot be undone, and delays the queues' new
//!    messages, so they go in batches.
//! 3. It replaces its goal by [`Goal::Remove`]. That change competes with a cancellation.
//! 4. It confirms nothing more, checks all of the above again, and removes itself.
//!
//! Each turn begins at the top, so a restart needs no record of the progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use posthouse_cluster::placement::{Goal, Placement, Usage};
use posthouse_cluster::size::Size;
use posthouse_model::fail_points;
use posthouse_model::sync::Mutex;
use serde::{Deserialize, Serialize};

use super::{Parts, refused};
use crate::actions::AdminError;
use crate::actions::drain::{drain, set_drained};
use crate::actions::replicate::is_unfinished;
use crate::broker::Broker;
use crate::broker::declare::DeleteIf;
use crate::cluster::nodes::NodeNumber;
use crate::cluster::replicated::assignments::survey_in_sync;
use crate::cluster::replicated::choosing::is_placed_by_name;
use crate::cluster::replicated::resizing::settings_of;
use crate::cluster::replicated::sizing::{Sizing, asked_by, in_sync_of, needs_every_replica};
use crate::cluster::requests::relay::Command;
use crate::publish::quotas::stored_bytes;
use crate::queue::handle::{Intake, QueueDefinition, QueueHandle};
use crate::vhost::is_hidden;

/// Why a node in the last step serves nobody.
pub const REMOVING: &str = "this node is being removed from its cluster";

/// The fewest nodes that tolerate a failure.
const NODES_MIN: usize = 3;

/// How many queues a refusal names.
const NAMED_MAX: usize = 10;

/// A batch of several classic queues has at most these bytes, and takes at most this long at `cluster.catch_up_rate`.
const BATCH_BYTES: u64 = 256 << 20;
const BATCH_SECONDS: u64 = 4;

/// How far this node has got.
#[derive(Default)]
pub(crate) struct Departure {
    /// What it waits for; empty in the first step.
    pub(super) awaited: Mutex<String>,
    /// Whether it has drained itself, and is to serve clients again after a cancellation.
    has_drained: AtomicBool,
    is_removing: AtomicBool,
}

impl Broker {
    /// Whether this node is about to remove itself from its cluster, so that a message would be lost with it.
    #[inline]
    pub fn is_being_removed(&self) -> bool {
        self.services().groups().is_some_and(|it| it.placing.departure.is_removing.load(Ordering::SeqCst))
    }
}

/// Does what this node, whose id is `own`, can do now to leave, or to stay after a cancellation. Blocks. `remove` takes
/// it off the list of members.
pub fn turn(broker: &Arc<Broker>, own: u64, remove: &dyn Fn() -> Result<(), String>) {
    let Some(parts) = Parts::of(broker) else { return };
    let (placement, state) = (parts.definitions.placement().unwrap_or_default(), &parts.placing.departure);
    let mut awaited = String::new();
    if placement.work.is_leaving(own) {
        awaited = parts.leave(own, &placement, remove).err().unwrap_or_default();
    } else if state.has_drained.swap(false, Ordering::SeqCst) {
        set_drained(broker, false);
    }
    *state.awaited.lock() = awaited;
}

impl Parts<'_> {
    /// Whether a replica must be copied before its node leaves. A group that is on all nodes only gets smaller, if that
    /// is its size or it has no queues.
    pub(super) fn must_move(&self, placement: &Placement, group: u16) -> bool {
        let is_on_all = placement.nodes_of(group).is_some_and(|nodes| placement.is_for(&nodes));
        placement.layout.size_of(group).is_some()
            && (!is_on_all || self.broker.queues_of(group).next().is_some())
    }

    /// Checks that the cluster can do with one node less.
    pub(super) fn check_enough_remain(&self) -> Result<(), String> {
        match self.nodes.ids().len() > NODES_MIN {
            true => Ok(()),
            false => Err(format!("fewer than {NODES_MIN} nodes would remain: add a node first")),
        }
    }

    /// Checks that no queue asks for the replica that a group on all nodes loses with a node.
    pub(super) fn check_asked_replicas(&self, placement: &Placement) -> Result<(), String> {
        let (layout, sizing) = (&placement.layout, Sizing::of(self.broker));
        let needs_all =
            |asked: usize| asked >= layout.zones.len() && Size::at_least(asked) != Size::Everywhere;
        let is_short = |queue: &Arc<QueueHandle>| {
            let in_sync = in_sync_of(&queue.lock().setup.arguments);
            queue.definition.replication_group().is_some_and(|group| layout.size_of(group.get()).is_none())
                && !is_placed_by_name(&queue.definition.name)
                && (asked_by(&settings_of(sizing, queue)).is_some_and(needs_all)
                    || in_sync.is_some_and(|it| needs_every_replica(it, layout.zones.len())))
        };
        let what = "add a node first, or these queues would have fewer replicas than they ask for";
        name_all(what, self.broker.vhosts().all_queues().filter(is_short))
    }

    /// Returns what it has to wait for as the error.
    fn leave(
        &self,
        own: u64,
        placement: &Placement,
        remove: &dyn Fn() -> Result<(), String>,
    ) -> Result<(), String> {
        let (broker, state) = (self.broker, &self.placing.departure);
        let placed =
            placement.groups.iter().filter(|(_, nodes)| nodes.contains(&own)).map(|(group, _)| *group);
        let groups: BTreeSet<u16> = self.replicas.status().iter().map(|it| it.group).chain(placed).collect();
        if groups.iter().any(|group| self.must_move(placement, *group)) {
            return Ok(());
        }
        let is_removing = placement.work.goals.contains(&Goal::Remove(own));
        state.is_removing.store(is_removing, Ordering::SeqCst);
        state.has_drained.fetch_or(!broker.connections().is_drained(), Ordering::SeqCst);
        drain(broker).map_err(|problem| problem.to_string())?;
        fail_points::reach("decommission.drained");
        self.pass_on_queues(own, placement)?;
        self.check_majorities(&groups)?;
        if !is_removing {
            // Another node may have been forgotten since the command.
            self.check_enough_remain()?;
            fail_points::reach("decommission.emptied");
            let end = |placement: &mut Placement| {
                if placement.work.goals.remove(&Goal::Decommission(own)) {
                    placement.work.goals.insert(Goal::Remove(own));
                }
                Ok(())
            };
            self.change(&end).map_err(|problem| problem.to_string())?;
            return Err(REMOVING.to_owned());
        }
        // An operator could declare another queue here.
        let _turn = broker.lock_changes();
        name_all("these queues are new", own_queues(broker).filter(|queue| !queue.lock().is_replaced()))?;
        fail_points::reach("decommission.removing");
        remove()?;
        Err(REMOVING.to_owned())
    }

    /// Succeeds once no message depends on this node.
    fn pass_on_queues(&self, own: u64, placement: &Placement) -> Result<(), String> {
        let (broker, number) = (self.broker, self.broker.nodes().own);
        check_queues(broker)?;
        if self.definitions.has_queues_to_inherit(broker, number) {
            name_all(
                "these queues are still arriving",
                own_queues(broker).filter(|it| it.lock().converting),
            )?;
            let is_leaving =
                |it: &Arc<QueueHandle>| broker.successor_of(it).is_some_and(|it| it.lock().converting);
            name_all("messages are leaving these queues", own_queues(broker).filter(is_leaving))?;
            let heir = self.name(heir_of(own, placement, &self.survey().usage)?);
            let inherit = Inherit { node: number.0, end: end_of_batch(broker) };
            broker.call(&heir, &inherit).wait().map_err(|why| why.on(&heir).to_string())?;
            return Err(format!("node {heir} takes over classic queues"));
        }
        let is_moving = |queue: &Arc<QueueHandle>| {
            messages_in(queue) > 0
                || broker.successor_of(queue).is_none_or(|it| is_unfinished(broker, &it).unwrap_or(true))
        };
        let durable = own_queues(broker).filter(|queue| queue.definition.durable);
        name_all("messages or dead letters are leaving these queues", durable.filter(is_moving))?;
        let transient = || own_queues(broker).filter(|it| !it.definition.durable && !it.lock().is_replaced());
        for queue in transient().filter(|queue| messages_in(queue) == 0) {
            broker.end_queue(&queue, DeleteIf { unused: false, empty: true });
        }
        name_all("consume or delete these transient queues", transient())?;
        let buffers = broker.vhosts().all_queues().filter(|it| it.is_proxy && it.definition.durable);
        name_all("messages are buffered for these queues", buffers.filter(|queue| messages_in(queue) > 0))?;
        match broker.commits.get().is_some_and(|commits| commits.state().is_some()) {
            true => Err("transactions on its queues are not finished".to_owned()),
            false => Ok(()),
        }
    }

    /// Checks that the definitions, and the groups that still have this node, can remove it once it is gone.
    fn check_majorities(&self, groups: &BTreeSet<u16>) -> Result<(), String> {
        let (broker, in_sync) = (self.broker, survey_in_sync(self.broker).wait());
        let needs_this_node = |group: &u16| {
            let nodes = in_sync.get(group).into_iter().flat_map(|it| &it.nodes);
            let others = nodes.filter(|node| **node != broker.settings().node_name).count();
            self.replicas.settled_voters(*group).is_none_or(|voters| 2 * others <= voters.len())
        };
        let is_needed = broker
            .membership()
            .is_some_and(|it| it.do_definitions_need_this_node(&|node| broker.is_online(node)));
        match is_needed || groups.iter().any(needs_this_node) {
            true => {
                Err("the cluster needs it for a majority until the other nodes run and have caught up"
                    .to_owned())
            }
            false => Ok(()),
        }
    }
}

/// Chooses the node for the classic queues of `node`: one in its zone if possible, and with the most room.
pub(super) fn heir_of(
    node: u64,
    Placement { layout, work, .. }: &Placement,
    usage: &Usage,
) -> Result<u64, String> {
    let bytes = usage.disks.get(&node).map_or(0, |disk| disk.unreplicated);
    let fit = usage.disks.iter().filter(|(to, _)| !work.is_vacating(**to));
    let fit = fit.filter(|(to, _)| usage.fits(**to, bytes + work.incoming(**to, usage)));
    let best = fit.max_by_key(|(to, disk)| (layout.zones.get(to) == layout.zones.get(&node), disk.room));
    best.map(|(to, _)| *to)
        .ok_or_else(|| format!("no node has room for the {bytes} bytes of its classic queues"))
}

/// Returns the id below which durable queues are passed on next.
fn end_of_batch(broker: &Broker) -> u64 {
    let rate = broker.queue_moves.get().and_then(|moves| moves.rate());
    let limit = rate.map_or(BATCH_BYTES, |rate| BATCH_BYTES.min(rate * BATCH_SECONDS));
    let waiting = own_queues(broker).filter(|queue| queue.definition.durable && !queue.lock().is_replaced());
    let sizes: BTreeMap<_, _> = waiting.map(|it| (it.id.0, stored_bytes(&it.lock().machine))).collect();
    let mut sum = 0;
    for (place, (id, bytes)) in sizes.into_iter().enumerate() {
        sum += bytes;
        if place > 0 && sum > limit {
            return id;
        }
    }
    u64::MAX
}

/// The queues whose messages only this node has, except those that a drain takes care of.
fn own_queues(broker: &Broker) -> impl Iterator<Item = Arc<QueueHandle>> {
    broker.vhosts().list().into_iter().flat_map(move |vhost| {
        let schedule = vhost.schedule();
        vhost.all_queues().into_iter().filter(move |queue| {
            let is_here =
                queue.definition.group.is_none() && !queue.is_proxy && broker.stores(&queue.definition);
            is_here && !queue.role.is_internal() && !is_hidden(queue, schedule.as_deref())
        })
    })
}

fn messages_in(queue: &QueueHandle) -> u64 {
    let state = queue.lock();
    // The successor has copies of these.
    let unacked = if state.has_intake(Intake::Closed) { 0 } else { state.machine.unacked() };
    state.machine.ready() + state.machine.delayed() + state.machine.moving() + unacked
}

/// Checks that this node has no queue that can neither move nor end.
fn check_queues(broker: &Broker) -> Result<(), String> {
    let is_stuck = |queue: &Arc<QueueHandle>| match queue.definition {
        QueueDefinition { owner: Some(_), .. } => false,
        QueueDefinition { durable: true, .. } => queue.is_stream || queue.role.is_local(),
        // Its consumers are about to empty it, or to end it.
        _ => messages_in(queue) > 0 && queue.lock().machine.consumers().iter().next().is_none(),
    };
    let what = "transient queues with messages, and unreplicated streams and MQTT sessions, cannot move; delete these";
    name_all(what, own_queues(broker).filter(is_stuck))
}

/// Fails with the names of the queues, if there are any.
fn name_all(what: &str, queues: impl Iterator<Item = Arc<QueueHandle>>) -> Result<(), String> {
    let mut names = queues.map(|it| format!("'{}' in vhost '{}'", it.definition.name, it.definition.vhost));
    match Vec::from_iter(names.by_ref().take(NAMED_MAX)).join(", ") {
        named if named.is_empty() => Ok(()),
        named if names.next().is_none() => Err(format!("{what}: {named}")),
        named => Err(format!("{what}: {named}, and more")),
    }
}

/// Runs [`check_queues`] on a node.
pub(super) fn check_queues_of(broker: &Broker, node: &str) -> Result<(), AdminError> {
    broker.call(node, &CheckQueues).wait().map_err(|why| why.on(node))?.map_err(refused)
}

#[derive(Serialize, Deserialize)]
struct CheckQueues;

impl Command for CheckQueues {
    const NAME: &str = "check_queues_can_leave";
    const IS_BULKY: bool = false;
    type Output = Result<(), String>;
}

/// Asks a node to take the durable queues of the node with this number whose ids are below `end`.
#[derive(Serialize, Deserialize)]
struct Inherit {
    node: u16,
    end: u64,
}

impl Command for Inherit {
    const NAME: &str = "inherit_queues";
    const IS_BULKY: bool = false;
    type Output = ();
}

pub(super) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, CheckQueues| Ok(check_queues(broker)));
    broker.serve_command(|broker, Inherit { node, end }| {
        Ok(broker
            .shared_definitions()
            .map_or(Ok(()), |all| all.inherit_durable_queues(broker, NodeNumber(node), end))?)
    });
}
