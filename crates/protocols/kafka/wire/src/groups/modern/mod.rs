//! Groups of the protocol that clients call `consumer` (KIP-848), in which the coordinator assigns the partitions.
//!
//! A change of members, subscriptions or topics raises the group's epoch. An assignor then gives each partition a
//! *target*, and each member moves towards its targets with its own heartbeats: it first gives up partitions, and then
//! takes those that have no *owner*. A partition has one field for its owner, so it cannot have two.

mod assignors;
mod classic;
mod heartbeat;
mod partitions;
#[cfg(test)]
mod simulation;
pub(super) mod stored;
mod subscriptions;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use assignors::Assignor;
pub use heartbeat::{Heartbeat, HeartbeatAnswer, JOINING, LEAVING, Matches, RESTARTING};
pub use partitions::{Catalog, Share, TopicShape};

use super::{Caller, MAX_MEMBERS, OVERHEAD_BYTES, Partition, Protocol, Settings, State, Step};
use crate::ErrorCode;
use partitions::Partitions;
use subscriptions::{Subscription, TopicLists};

/// What partitions call a member. A static member keeps its number when it returns with another id.
type MemberNumber = u16;

/// How far a member has come with the assignment of its epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Progress {
    #[default]
    Complete = 0,
    /// It has to give up partitions before it gets the next epoch.
    Revoking = 1,
    /// Others have yet to give up some of its targets.
    Waiting = 2,
}

/// What a member says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Profile {
    /// The name of a static member.
    pub instance_id: Option<String>,
    /// Where it runs. As in Kafka, no assignor uses that.
    pub rack: Option<String>,
    /// What its client calls itself.
    pub client_id: String,
    /// The address of its client.
    pub host: String,
    /// The regular expression that it subscribes to; empty for none.
    pub pattern: String,
    assignor: Option<Assignor>,
    rebalance_timeout_ms: u32,
    classic: Option<Classic>,
}

/// The part of a profile that only members of the classic protocol have.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Classic {
    session_timeout_ms: u32,
    /// At least one.
    protocols: Vec<Protocol>,
}

impl Profile {
    /// Whether it speaks the classic protocol.
    pub fn is_classic(&self) -> bool {
        self.classic.is_some()
    }

    fn bytes(&self, group: &str, id: &str) -> usize {
        let texts =
            self.instance_id.iter().chain(&self.rack).chain([&self.client_id, &self.host, &self.pattern]);
        let protocols = self.classic.iter().flat_map(|classic| &classic.protocols);
        let protocols = protocols.map(|it| OVERHEAD_BYTES + it.name.len() + it.metadata.len());
        2 * OVERHEAD_BYTES + group.len() + id.len() + texts.map(String::len).chain(protocols).sum::<usize>()
    }
}

/// A member of a [`ModernGroup`].
#[derive(Debug, Default)]
pub struct ModernMember {
    /// What it says of itself.
    pub profile: Profile,
    /// The epoch of the assignment that it has reached, or [`RESTARTING`].
    pub epoch: i32,
    /// The epoch that it still has if it has missed an answer.
    previous_epoch: i32,
    number: MemberNumber,
    subscription: Subscription,
    progress: Progress,
    session: Session,
}

/// What is not stored of a member.
#[derive(Debug, Default)]
struct Session {
    deadline: u64,
    /// By when it must have given up partitions, or in the classic protocol have joined or synced.
    rebalance_deadline: Option<u64>,
    /// The latest epoch that it has sent.
    confirmed_epoch: i32,
    /// Whether this coordinator has sent it the present assignment.
    is_informed: bool,
    /// See [`Matches::stamp`].
    stamp: Option<u64>,
}

impl ModernMember {
    /// The [stamp](Matches::stamp) with which its pattern was last matched.
    pub fn stamp(&self) -> Option<u64> {
        self.session.stamp
    }

    fn renew(&mut self, settings: Settings, now: u64) {
        let own = self.profile.classic.as_ref().map(|classic| classic.session_timeout_ms);
        self.session.deadline = now + u64::from(own.unwrap_or(settings.session_timeout_ms()));
    }

    fn start_rebalance_timer(&mut self, now: u64) {
        self.session.rebalance_deadline.get_or_insert(now + u64::from(self.profile.rebalance_timeout_ms));
    }

    fn deadline(&self) -> u64 {
        self.session.deadline.min(self.session.rebalance_deadline.unwrap_or(u64::MAX))
    }

    fn stale_epoch(&self) -> ErrorCode {
        if self.profile.is_classic() { ErrorCode::IllegalGeneration } else { ErrorCode::StaleMemberEpoch }
    }
}

/// A member with its topics and partitions.
#[derive(Debug)]
pub struct Description<'a> {
    /// Its id.
    pub id: &'a str,
    /// The member.
    pub member: &'a ModernMember,
    /// The topics that it subscribes to by name.
    pub topics: &'a BTreeSet<String>,
    /// The partitions that it has, including those that it has yet to give up.
    pub assigned: Vec<Share<'a>>,
    /// Those that it is to have.
    pub target: Vec<Share<'a>>,
}

/// The members of a group whose coordinator assigns the partitions.
#[derive(Debug, Default)]
pub struct ModernGroup {
    epoch: i32,
    /// The epoch for which the targets were computed.
    assignment_epoch: i32,
    pub(super) emptied_at: u64,
    members: BTreeMap<String, ModernMember>,
    /// Ids that classic clients were given to join with, and until when.
    invited: BTreeMap<String, u64>,
    lists: TopicLists,
    partitions: Partitions,
    /// When this coordinator last computed the targets.
    assigned_at: Option<u64>,
    /// The version of the catalog that the partitions agree with; none after a change of subscriptions.
    catalog_version: Option<u64>,
    /// Whether partitions are left out because the coordinator is full.
    lacks_room: bool,
}

impl ModernGroup {
    /// Rises with each change of members, subscriptions or topics.
    pub fn epoch(&self) -> i32 {
        self.epoch
    }

    /// The epoch for which the targets were computed.
    pub fn assignment_epoch(&self) -> i32 {
        self.assignment_epoch
    }

    /// Its members by id.
    pub fn members(&self) -> &BTreeMap<String, ModernMember> {
        &self.members
    }

    /// Its phase.
    pub fn state(&self) -> State {
        let is_done =
            |it: &ModernMember| (it.epoch, it.progress) == (self.assignment_epoch, Progress::Complete);
        if self.members.is_empty() {
            State::Empty
        } else if self.epoch != self.assignment_epoch || self.lacks_room {
            State::Assigning
        } else if self.members.values().all(is_done) {
            State::Stable
        } else {
            State::Reconciling
        }
    }

    /// The assignor that most members ask for.
    pub fn assignor(&self) -> Assignor {
        let votes = |choice| self.members.values().filter(|it| it.profile.assignor == Some(choice)).count();
        if votes(Assignor::Range) > votes(Assignor::Uniform) { Assignor::Range } else { Assignor::Uniform }
    }

    /// Describes all members.
    pub fn describe(&self) -> Vec<Description<'_>> {
        let mut assigned = self.partitions.shares(|slot| Some(slot.owner?.member));
        let mut target = self.partitions.shares(|slot| slot.target);
        let members = self.members.iter().map(|(id, member)| Description {
            id,
            member,
            topics: self.lists.get(member.subscription.named),
            assigned: assigned.remove(&member.number).unwrap_or_default(),
            target: target.remove(&member.number).unwrap_or_default(),
        });
        members.collect()
    }

    /// Each member's id with the partitions that it may be reading, including those that it has yet to give up.
    pub fn owned(&self) -> Vec<(&str, Vec<Share<'_>>)> {
        let mut owned = self.partitions.shares(|slot| Some(slot.owner?.member));
        self.members
            .iter()
            .map(|(id, it)| (id.as_str(), owned.remove(&it.number).unwrap_or_default()))
            .collect()
    }

    /// Refuses the OffsetFetch of a member that has another epoch.
    pub fn check_fetch(&self, member_id: &str, epoch: i32) -> Result<(), ErrorCode> {
        let member = self.members.get(member_id).ok_or(ErrorCode::UnknownMemberId)?;
        if epoch == member.epoch { Ok(()) } else { Err(member.stale_epoch()) }
    }

    /// A commit may cross the heartbeat that raises its member's epoch. It then counts if the member has had the
    /// partitions ever since.
    pub(super) fn check_commit<'a>(
        &self,
        Caller { generation: epoch, member_id, instance_id }: Caller<'_>,
        is_transactional: bool,
        mut partitions: impl Iterator<Item = &'a Partition>,
    ) -> Result<(), ErrorCode> {
        let names_no_member = is_transactional && member_id.is_empty() && instance_id.is_none();
        if epoch < 0 && (self.members.is_empty() || names_no_member) {
            return Ok(());
        }
        let member = self.members.get(member_id).ok_or(ErrorCode::UnknownMemberId)?;
        let has_kept = |partition| {
            self.partitions.owner(partition).is_some_and(|it| it.member == member.number && it.since <= epoch)
        };
        if epoch == member.epoch || epoch < member.epoch && partitions.all(has_kept) {
            return Ok(());
        }
        Err(if is_transactional { ErrorCode::IllegalGeneration } else { member.stale_epoch() })
    }

    /// The topics that members subscribe to.
    pub(super) fn topics(&self) -> BTreeSet<&str> {
        self.lists.topics()
    }

    pub(super) fn bytes(&self, group: &str) -> usize {
        let members: usize = self.members.iter().map(|(id, member)| member.profile.bytes(group, id)).sum();
        let invited: usize = self.invited.keys().map(|id| OVERHEAD_BYTES + id.len()).sum();
        group.len() + members + invited + self.lists.bytes(group) + self.partitions.bytes(group)
    }

    pub(super) fn next_deadline(&self) -> u64 {
        self.members.values().map(ModernMember::deadline).min().unwrap_or(u64::MAX)
    }

    /// The times by which sessions, rebalances and the pause between assignments end.
    pub(super) fn timers(&mut self) -> impl Iterator<Item = &mut u64> {
        let sessions = self.members.values_mut().map(|member| &mut member.session);
        let deadlines = sessions.flat_map(|it| it.rebalance_deadline.iter_mut().chain([&mut it.deadline]));
        deadlines.chain(self.invited.values_mut()).chain(&mut self.assigned_at)
    }

    pub(super) fn expire(&mut self, step: &mut Step<'_>) {
        let overdue = self.members.iter().filter(|(_, member)| member.deadline() <= step.now);
        self.remove(&overdue.map(|(id, _)| id.clone()).collect::<Vec<_>>(), step);
    }

    /// The id that a static member has now.
    fn id_of(&self, instance_id: &str) -> Option<&String> {
        let mut members = self.members.iter();
        members.find(|(_, it)| it.profile.instance_id.as_deref() == Some(instance_id)).map(|(id, _)| id)
    }

    /// Finds a member. A static one is fenced once another client has joined under its name.
    fn identify(&mut self, id: &str, instance_id: Option<&str>) -> Result<&mut ModernMember, ErrorCode> {
        match instance_id.map(|name| self.id_of(name)) {
            Some(None) => Err(ErrorCode::UnknownMemberId),
            Some(Some(present)) if present != id => Err(ErrorCode::FencedInstanceId),
            _ => self.members.get_mut(id).ok_or(ErrorCode::UnknownMemberId),
        }
    }

    /// Adds or changes the member `id`, which so far is known as `former_id`. A list of topics that is not given stays.
    /// Returns whether the partitions need a new assignment. A refusal changes nothing.
    fn put_member(
        &mut self,
        (former_id, id): (&str, &str),
        profile: Profile,
        [named, matched]: [Option<&BTreeSet<String>>; 2],
        step: &mut Step<'_>,
    ) -> Result<bool, ErrorCode> {
        let former = self.members.get(former_id);
        if former.is_none() && self.members.len() >= MAX_MEMBERS {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        let before = former.map(|it| it.subscription).unwrap_or_default();
        let named = named.filter(|topics| *topics != self.lists.get(before.named));
        let matched = matched.filter(|topics| *topics != self.lists.get(before.matched));
        let resubscribes = named.or(matched).is_some();
        if !resubscribes && former_id == id && former.is_some_and(|it| it.profile == profile) {
            return Ok(false);
        }
        let released = former.map_or(0, |it| it.profile.bytes(step.group, former_id));
        let mut growth = profile.bytes(step.group, id).saturating_sub(released);
        for topics in named.into_iter().chain(matched) {
            growth += self.lists.growth(step.group, topics)?;
        }
        step.reserve(growth)?;

        let assignor = self.assignor();
        let mut member = self.members.remove(former_id).unwrap_or_else(|| {
            let number = unused_number(self.members.values().map(|it| it.number).collect());
            ModernMember { number, ..ModernMember::default() }
        });
        if former_id != id {
            stored::put_member(step, former_id, None);
            (member.epoch, member.session) = (JOINING, Session::default());
        }
        member.profile = profile;
        member.subscription = Subscription {
            named: named.map_or(before.named, |topics| self.lists.add(topics, step)),
            matched: matched.map_or(before.matched, |topics| self.lists.add(topics, step)),
        };
        member.renew(step.settings, step.now);
        stored::put_member(step, id, Some(&member));
        self.members.insert(id.to_owned(), member);
        if resubscribes {
            self.drop_unused_lists(step);
        }
        Ok(resubscribes || assignor != self.assignor())
    }

    /// Removes members, whose partitions are free at once.
    fn remove(&mut self, ids: &[String], step: &mut Step<'_>) {
        let gone: BTreeSet<_> = ids.iter().filter_map(|id| Some(self.members.remove(id)?.number)).collect();
        if gone.is_empty() {
            return;
        }
        ids.iter().for_each(|id| stored::put_member(step, id, None));
        self.partitions.update(step, |_, _, slot| {
            slot.target.take_if(|member| gone.contains(member));
            slot.owner.take_if(|owner| gone.contains(&owner.member));
        });
        self.drop_unused_lists(step);
        if self.members.is_empty() {
            self.partitions.clear(step);
            (self.emptied_at, self.assigned_at) = (step.now, None);
        }
        self.raise_epoch(step);
    }

    fn drop_unused_lists(&mut self, step: &mut Step<'_>) {
        self.lists.retain(self.members.values().map(|member| member.subscription), step);
        self.catalog_version = None;
    }

    fn raise_epoch(&mut self, step: &mut Step<'_>) {
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        stored::put_group(step, Some(self));
    }
}

/// The lowest number from 1 on that is free. [`MAX_MEMBERS`] keeps it small.
fn unused_number(used: BTreeSet<u16>) -> u16 {
    (1..u16::MAX).find(|number| !used.contains(number)).unwrap_or(u16::MAX)
}
