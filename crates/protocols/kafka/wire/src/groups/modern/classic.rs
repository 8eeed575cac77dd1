//! Members of the classic protocol in a modern group, and the conversion of a running group in both directions.
//!
//! Such a member is never the leader, and waits for nobody. Its join is a heartbeat that reports its partitions, its
//! generation is its epoch, and its sync fetches the assignment.

use std::collections::{BTreeMap, BTreeSet};

use super::heartbeat::Report;
use super::partitions::Owner;
use super::subscriptions::NO_TOPICS;
use super::{Catalog, Classic, JOINING, ModernGroup, ModernMember, Profile, Progress, Share, stored};
use crate::ErrorCode;
use crate::groups::consumer::{self, ConsumerSubscription};
use crate::groups::{
    Caller, Effects, Grant, Join, MAX_MEMBERS, Member, Membership, OVERHEAD_BYTES, Step, SyncRequest,
};
use crate::table::is_valid_name;

/// Assignors whose members need nothing but their partitions, although some libraries send them more.
const PLAIN_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

impl ModernGroup {
    /// Takes over the members of a classic group with their partitions. A refusal changes nothing.
    pub(in crate::groups) fn upgrade(
        classic: &mut Membership,
        catalog: &Catalog,
        step: &mut Step<'_>,
    ) -> Result<Self, ErrorCode> {
        let mut effects = Effects::default();
        let room = step.room + classic.bytes(step.group);
        let mut trial = Step { effects: &mut effects, room, ..*step };
        let group = Self::copy_of(classic, catalog, &mut trial)?;
        step.room = trial.room;
        step.effects.changes.append(&mut effects.changes);
        for member in std::mem::take(&mut classic.members).values_mut() {
            member.refuse(ErrorCode::RebalanceInProgress, step);
        }
        classic.store(step);
        classic.erase(step);
        Ok(group)
    }

    fn copy_of(classic: &Membership, catalog: &Catalog, step: &mut Step<'_>) -> Result<Self, ErrorCode> {
        step.reserve(OVERHEAD_BYTES + step.group.len())?;
        let epoch = if classic.members.is_empty() { 1 } else { classic.generation.max(1) };
        let mut group =
            Self { epoch, assignment_epoch: epoch, emptied_at: classic.emptied_at, ..Self::default() };
        let (mut assigned, mut reported) = (BTreeMap::new(), BTreeMap::new());
        for (id, member) in &classic.members {
            let is_plain =
                PLAIN_ASSIGNORS.contains(&classic.protocol()) || !consumer::has_user_data(&member.assignment);
            let fits = is_plain && classic.protocol_type == consumer::PROTOCOL_TYPE;
            let (profile, subscription) =
                profile_of(member).filter(|_| fits).ok_or(ErrorCode::GroupIdNotFound)?;
            let assignment = consumer::assigned_partitions(&member.assignment);
            let assignment = assignment
                .or(member.assignment.is_empty().then(Vec::new))
                .ok_or(ErrorCode::GroupIdNotFound)?;
            let topics = subscription.topics.iter().map(ToString::to_string).collect();
            group.put_member((id, id), profile, [Some(&topics), None], step)?;
            let added = group.identify(id, None)?;
            added.epoch = epoch;
            stored::put_member(step, id, Some(added));
            for (owners, partitions) in [(&mut assigned, assignment), (&mut reported, subscription.owned)] {
                for (topic, indexes) in partitions {
                    owners.extend(indexes.into_iter().map(|index| ((topic, index), added.number)));
                }
            }
        }
        let mut topics = group.lists.topics();
        topics.extend(assigned.keys().chain(reported.keys()).map(|(topic, _)| *topic));
        group.partitions.follow(&topics, catalog, step)?;
        group.partitions.update_all(step, |topic, index, slot| {
            slot.target = assigned.get(&(topic, index)).copied();
            // A cooperative member may still read what its last assignment has taken from it.
            let owner = slot.target.or(reported.get(&(topic, index)).copied());
            slot.owner = owner.map(|member| Owner { member, since: epoch, is_revoking: false });
        });
        stored::put_group(step, Some(&group));
        Ok(group)
    }

    /// Whether only members of the classic protocol are left. They must have the same epoch, which becomes their
    /// generation: a member of another one would lose its partitions without a last commit.
    pub(in crate::groups) fn is_ready_to_downgrade(&self) -> bool {
        let first = self.members.values().next();
        first.is_some_and(|first| {
            self.members.values().all(|it| it.profile.is_classic() && it.epoch == first.epoch)
        })
    }

    /// Returns the classic group with the same members. They rebalance to get a leader.
    pub(in crate::groups) fn downgrade(mut self, step: &mut Step<'_>) -> Membership {
        let protocol_type = consumer::PROTOCOL_TYPE.to_owned();
        let mut group = Membership { protocol_type, emptied_at: self.emptied_at, ..Membership::default() };
        for (id, shares) in self.owned() {
            let ModernMember { profile, epoch, session, .. } = &self.members[id];
            let Some(classic) = &profile.classic else { continue };
            let member = Member {
                instance_id: profile.instance_id.clone(),
                client_id: profile.client_id.clone(),
                host: profile.host.clone(),
                assignment: classic.write_assignment(&shares),
                protocols: classic.protocols.clone(),
                session_timeout_ms: classic.session_timeout_ms,
                rebalance_timeout_ms: profile.rebalance_timeout_ms,
                deadline: session.deadline,
                waiting: None,
            };
            (group.generation, group.protocol) = (*epoch, classic.protocols[0].name.clone());
            group.members.insert(id.to_owned(), member);
        }
        self.remove(&Vec::from_iter(self.members.keys().cloned()), step);
        stored::put_group(step, None);
        group.store(step);
        group.resume(step.now);
        group
    }

    /// JoinGroup.
    pub(in crate::groups) fn join(&mut self, join: &Join, step: &mut Step<'_>) -> Result<Grant, ErrorCode> {
        let (is_new, instance_id) = (join.member_id.is_empty(), join.instance_id.as_deref());
        let id = if is_new { &join.new_member_id } else { &join.member_id };
        // A member that was removed must learn of it, or it would go on reading its partitions.
        let is_invited = is_new || instance_id.is_none() && self.invited.contains_key(id);
        if !is_invited && !self.identify(id, instance_id)?.profile.is_classic() {
            return Err(ErrorCode::UnknownMemberId);
        }
        let former_id = instance_id.and_then(|name| self.id_of(name)).unwrap_or(id).clone();
        let member = join.member(step.now);
        let (profile, subscription) = profile_of(&member)
            .filter(|_| self.admits(join, &former_id))
            .ok_or(ErrorCode::InconsistentGroupProtocol)?;
        if is_new && join.learns_id_first && instance_id.is_none() {
            step.reserve(OVERHEAD_BYTES + id.len())?;
            self.invited.retain(|_, deadline| step.now < *deadline);
            if self.members.len() + self.invited.len() >= MAX_MEMBERS {
                return Err(ErrorCode::GroupMaxSizeReached);
            }
            self.invited.insert(id.clone(), member.deadline);
            return Err(ErrorCode::MemberIdRequired);
        }
        let topics = join.visible_topics.as_ref().ok_or(ErrorCode::CoordinatorLoadInProgress)?;
        let has_changed =
            self.put_member((&former_id, id), profile, [Some(topics), Some(&NO_TOPICS)], step)?;
        self.invited.remove(id);
        if has_changed {
            self.raise_epoch(step);
        }
        self.assign_if_due(step);
        let mut report = Report::new();
        for (topic, indexes) in subscription.owned {
            report.entry(topic.to_owned()).or_default().extend(indexes);
        }
        self.reconcile((id, JOINING), Some(&report), has_changed, step);
        let member = self.identify(id, None)?;
        member.renew(step.settings, step.now);
        member.session.rebalance_deadline = None;
        member.start_rebalance_timer(step.now);
        Ok(grant(id, member.epoch, &join.protocols[0].name))
    }

    /// Whether a member has an assignor in common with the other classic ones, which they need after a downgrade.
    fn admits(&self, join: &Join, former_id: &str) -> bool {
        let others = self.members.iter().filter(|(id, _)| *id != former_id);
        let others = others.filter_map(|(_, member)| member.profile.classic.as_ref());
        let is_common = |name| others.clone().all(|other| other.protocols.iter().any(|it| it.name == name));
        join.protocol_type == consumer::PROTOCOL_TYPE
            && join.protocols.iter().any(|it| is_common(it.name.as_str()))
    }

    /// SyncGroup.
    pub(in crate::groups) fn sync(
        &mut self,
        sync: &SyncRequest<'_>,
        step: &mut Step<'_>,
    ) -> Result<Grant, ErrorCode> {
        let (id, assignment_epoch) = (sync.caller.member_id, self.assignment_epoch);
        let member = self.hear(sync.caller, step)?;
        if member.epoch != assignment_epoch && member.progress != Progress::Revoking {
            member.start_rebalance_timer(step.now);
            return Err(ErrorCode::RebalanceInProgress);
        }
        let classic = member.profile.classic.clone().ok_or(ErrorCode::UnknownMemberId)?;
        let protocol = sync.protocol.unwrap_or(&classic.protocols[0].name);
        if sync.protocol_type.is_some_and(|name| name != consumer::PROTOCOL_TYPE)
            || classic.protocols.iter().all(|it| it.name != protocol)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        member.session.rebalance_deadline = None;
        let (number, grant) = (member.number, grant(id, member.epoch, protocol));
        Ok(Grant { assignment: classic.write_assignment(&self.partitions.assignment_of(number)), ..grant })
    }

    /// Heartbeat. It asks the member to join when that would bring it closer to its targets.
    pub(in crate::groups) fn classic_heartbeat(
        &mut self,
        caller: Caller<'_>,
        step: &mut Step<'_>,
    ) -> Result<(), ErrorCode> {
        let ModernMember { number, epoch, progress, .. } = *self.hear(caller, step)?;
        self.assign_if_due(step);
        let mut targets = self.partitions.slots().filter(|(_, _, slot)| slot.target == Some(number));
        let can_advance = match progress {
            Progress::Complete => false,
            Progress::Revoking => true,
            Progress::Waiting => targets.all(|(_, _, slot)| slot.owner.is_none_or(|it| it.member == number)),
        };
        drop(targets);
        if epoch == self.assignment_epoch && !can_advance {
            return Ok(());
        }
        self.identify(caller.member_id, None)?.start_rebalance_timer(step.now);
        Err(ErrorCode::RebalanceInProgress)
    }

    /// LeaveGroup, with which administrators also remove members of the other protocol.
    pub(in crate::groups) fn leave(
        &mut self,
        members: &[(&str, Option<&str>)],
        step: &mut Step<'_>,
    ) -> Vec<ErrorCode> {
        let mut gone = BTreeSet::new();
        let codes = members.iter().map(|(id, instance_id)| {
            let named = instance_id.filter(|_| id.is_empty()).and_then(|name| self.id_of(name).cloned());
            let id = named.unwrap_or_else(|| id.to_string());
            ErrorCode::of(&self.identify(&id, *instance_id).map(|_| gone.insert(id)))
        });
        let codes = codes.collect();
        self.remove(&Vec::from_iter(gone), step);
        codes
    }

    /// Finds a classic member in its generation, and counts its request as a sign of life.
    fn hear(&mut self, caller: Caller<'_>, step: &Step<'_>) -> Result<&mut ModernMember, ErrorCode> {
        let member = self.identify(caller.member_id, caller.instance_id)?;
        if !member.profile.is_classic() {
            return Err(ErrorCode::UnknownMemberId);
        }
        if caller.generation != member.epoch {
            return Err(ErrorCode::IllegalGeneration);
        }
        member.renew(step.settings, step.now);
        Ok(member)
    }
}

impl Classic {
    fn write_assignment(&self, shares: &[Share<'_>]) -> Vec<u8> {
        consumer::write_assignment(&self.protocols[0].metadata, shares)
    }
}

/// None unless the member is a consumer.
fn profile_of(member: &Member) -> Option<(Profile, ConsumerSubscription<'_>)> {
    let subscription = ConsumerSubscription::read(&member.protocols.first()?.metadata).ok()?;
    let profile = Profile {
        instance_id: member.instance_id.clone(),
        rack: subscription.rack.filter(|rack| is_valid_name(rack)).map(str::to_owned),
        client_id: member.client_id.clone(),
        host: member.host.clone(),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        classic: Some(Classic {
            session_timeout_ms: member.session_timeout_ms,
            protocols: member.protocols.clone(),
        }),
        ..Profile::default()
    };
    Some((profile, subscription))
}

fn grant(id: &str, generation: i32, protocol: &str) -> Grant {
    let (protocol_type, protocol) = (consumer::PROTOCOL_TYPE.to_owned(), protocol.to_owned());
    Grant { generation, protocol_type, protocol, member_id: id.to_owned(), ..Grant::default() }
}
