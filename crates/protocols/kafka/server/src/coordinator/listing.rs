//! The consumer groups of this node as operators see them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures_util::future::join_all;
use posthouse_kafka::ErrorCode;
use posthouse_kafka::groups::{Group, Partition, consumer};
use posthouse_model::support::sort::ColdSort;
use posthouse_node::broker::consumer_groups::{
    ConsumerGroups, GroupDelay, GroupRefusal, GroupRow, MemberRow, PartitionRow,
};
use posthouse_node::log::{Extent, Log};
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::vhost::VirtualHost;

use super::{Coordinators, Streams};

impl ConsumerGroups for Coordinators {
    fn list(
        &self,
        vhosts: &[Arc<VirtualHost>],
        is_wanted: &mut dyn FnMut(&str, &str) -> bool,
    ) -> Vec<GroupRow> {
        // The stream of each partition of the rows, in their order.
        let (mut rows, mut logs) = (Vec::new(), Vec::new());
        for vhost in vhosts {
            let mut streams = Streams::new(&self.broker, vhost);
            for coordinator in self.all_of(vhost) {
                let names: Vec<_> = coordinator.look(|machines| {
                    let listed = machines.groups.iter().filter(|(_, group)| group.is_listed());
                    listed.map(|(name, _)| name.to_owned()).collect()
                });
                // Outside the lock, because a server may be asked for the permission.
                for name in names.into_iter().filter(|name| is_wanted(vhost.name(), name)) {
                    rows.extend(coordinator.run(|machines, _| {
                        let group = machines.groups.get(&name).ok_or(ErrorCode::GroupIdNotFound)?;
                        let (partitions, of_group): (_, Vec<_>) =
                            partitions_of(group, &mut streams).into_iter().unzip();
                        logs.extend(of_group);
                        Ok(GroupRow { partitions, ..self.row(vhost, &name, group) })
                    }));
                }
            }
        }
        let distinct: HashMap<_, _> = logs.iter().map(|log| (log.id(), log)).collect();
        let extents = self.block_on(Log::fetch_extents(distinct.into_values().cloned().collect()));
        for (row, log) in rows.iter_mut().flat_map(|group| &mut group.partitions).zip(&logs) {
            let Some(Extent { ends, last_committed }) = extents.get(&log.id()) else { continue };
            let (first, end) = (log.base() + ends.first, log.base() + ends.end);
            row.last_committed = last_committed.map(|last| log.base() + last);
            let next = row.offset.and_then(|offset| u64::try_from(offset).ok()).unwrap_or(0).max(first);
            (row.end_offset, row.lag) = (Some(end), Some(end.saturating_sub(next)));
        }
        let delays = self.delays.lock();
        for row in &mut rows {
            let Some(delay) = delays.get(&(row.vhost.clone(), row.name.clone())) else { continue };
            (row.delay_seconds, row.is_behind) = (delay.delay_seconds, delay.is_behind);
        }
        drop(delays);
        rows.cold_sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
        rows
    }

    fn await_coordinators(&self, vhosts: &[Arc<VirtualHost>], group: Option<&str>) -> bool {
        let Some(all) = self.itself.upgrade() else { return false };
        let waits =
            vhosts.iter().map(|vhost| all.clone().until_covered(vhost.clone(), group.map(str::to_owned)));
        !self.block_on(join_all(waits)).contains(&false)
    }

    fn behind(&self) -> Vec<GroupDelay> {
        self.delays.lock().values().filter(|group| group.is_behind).cloned().collect()
    }

    fn delete(&self, vhost: &Arc<VirtualHost>, name: &str) -> Result<(), GroupRefusal> {
        let coordinator = self.of(vhost, name).map_err(|_| GroupRefusal::NotHere)?;
        coordinator.run(|machines, now| machines.groups.delete(name, now)).map_err(|code| match code {
            ErrorCode::NonEmptyGroup => GroupRefusal::InUse,
            _ => GroupRefusal::NotHere,
        })?;
        self.block_on(async move { coordinator.until_safe().await }).map_err(|_| GroupRefusal::Unavailable)
    }
}

impl Coordinators {
    /// Waits on an operator's thread for something that needs timers.
    fn block_on<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        let _runtime = self.runtime.enter();
        Reply::new(future).wait()
    }

    /// A group without its partitions.
    fn row(&self, vhost: &VirtualHost, name: &str, group: &Group) -> GroupRow {
        let Group { membership, modern, .. } = group;
        let members = membership.members().iter().map(|(id, member)| MemberRow {
            id: id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            host: member.host.clone(),
            member_type: "classic",
        });
        let modern_members = modern.iter().flat_map(|it| it.members()).map(|(id, member)| MemberRow {
            id: id.clone(),
            instance_id: member.profile.instance_id.clone(),
            client_id: member.profile.client_id.clone(),
            host: member.profile.host.clone(),
            member_type: if member.profile.is_classic() { "classic" } else { "consumer" },
        });
        GroupRow {
            vhost: vhost.name().to_string(),
            name: name.to_owned(),
            node: self.broker.settings().node_name.clone(),
            group_type: group.type_name(),
            state: group.state().name(),
            protocol_type: group.protocol_type().to_owned(),
            protocol: modern.as_ref().map_or(membership.protocol(), |it| it.assignor().name()).to_owned(),
            generation: modern.as_ref().map_or(membership.generation(), |it| it.epoch()),
            delay_seconds: 0,
            is_behind: false,
            members: members.chain(modern_members).collect(),
            partitions: Vec::new(),
        }
    }
}

/// The existing partitions for which a group has an offset or a member, without their ends.
fn partitions_of(group: &Group, streams: &mut Streams) -> Vec<(PartitionRow, Log)> {
    let mut rows: BTreeMap<Partition, PartitionRow> = BTreeMap::new();
    for (partition, offset) in group.offsets.committed().filter(|(of, offset)| streams.applies(of, offset)) {
        let row = rows.entry(partition.clone()).or_default();
        (row.offset, row.committed_at) = (Some(offset.next), Some(offset.committed_at));
    }
    let mut assign = |id: &str, topic: &str, indexes: Vec<i32>| {
        let mut partition = Partition { topic: topic.to_owned(), index: 0 };
        for index in indexes {
            partition.index = index;
            if streams.find(&partition).is_some() {
                rows.entry(partition.clone()).or_default().member = Some(id.to_owned());
            }
        }
    };
    let are_consumers = group.protocol_type() == consumer::PROTOCOL_TYPE;
    for (id, member) in group.membership.members().iter().filter(|_| are_consumers) {
        let shares = consumer::assigned_partitions(&member.assignment).unwrap_or_default();
        shares.into_iter().for_each(|(topic, indexes)| assign(id, topic, indexes));
    }
    for (id, shares) in group.modern.iter().flat_map(|modern| modern.owned()) {
        shares.into_iter().for_each(|share| assign(id, share.topic, share.indexes));
    }
    let rows = rows.into_iter().filter_map(|(partition, row)| {
        let log = streams.find(&partition)?.clone();
        let offset = row.offset.map(|next| streams.resumed(&partition, next));
        Some((
            PartitionRow {
                topic: partition.topic,
                partition: partition.index,
                offset,
                stream: log.id().0,
                ..row
            },
            log,
        ))
    });
    rows.collect()
}
