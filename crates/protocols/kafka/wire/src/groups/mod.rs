//! The coordinator of consumer groups, as a state machine without I/O or a clock.
//!
//! In the classic protocol members compute their assignments, which are opaque here, so eager and cooperative
//! rebalancing need no difference. In a [`modern`] group the coordinator computes them.
//!
//! After each call the caller takes the [`Effects`], stores their changes, and gives no answer before those are safe.
//! Times are milliseconds since the Unix epoch. When the clock is set, the caller [says so](Groups::shift_timeouts).

pub mod consumer;
mod group;
pub(crate) mod history;
mod joining;
mod membership;
pub mod modern;
mod offset_map;
mod offsets;
mod settings;
#[cfg(test)]
mod simulation;
mod stored;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use group::Group;
pub use joining::Join;
pub use membership::{Caller, Grant, Member, Membership, Protocol, State, Subscription, SyncRequest};
pub use offsets::{Offset, Offsets, Partition};
pub use settings::{SETTINGS, Setting, Settings};

use crate::ErrorCode;
use crate::table::{Entry, is_valid_name};
use crate::transactions::{Participant, Producer, Transaction};
use modern::{Catalog, Heartbeat, HeartbeatAnswer, JOINING, ModernGroup};

/// The session timeouts that a member may ask for, in milliseconds.
pub const SESSION_TIMEOUTS_MS: std::ops::RangeInclusive<i32> = 1_000..=1_800_000;
/// The most members of a group, including those that have only been given an id.
pub const MAX_MEMBERS: usize = 1_000;
/// The most bytes of a member's subscriptions, and of its assignment.
pub const MAX_MEMBER_BYTES: usize = 500_000;
/// The most bytes of an offset's metadata.
pub const MAX_METADATA_BYTES: usize = 4_096;
/// The bytes of members and offsets from which one coordinator refuses new groups, whatever memory there is.
pub const MAX_BYTES: usize = 48 << 20;

/// The most bytes by which existing groups may exceed [`MAX_BYTES`].
const MAX_HEADROOM_BYTES: usize = 4 << 20;
/// The bytes that a group, a member or an offset counts for beside its texts.
const OVERHEAD_BYTES: usize = 128;

/// The caller's number for a request whose answer may come later.
pub type Ticket = u64;

/// What the calls so far leave to be done.
#[derive(Debug, Default)]
pub struct Effects {
    /// Changes of the table, to be stored together and in this order.
    pub changes: Vec<Entry>,
    /// Answers to joins and syncs.
    pub answers: Vec<(Ticket, Result<Grant, ErrorCode>)>,
}

/// The surroundings of a change to one group.
struct Step<'a> {
    group: &'a str,
    now: u64,
    settings: Settings,
    /// The bytes by which the group may grow.
    room: usize,
    effects: &'a mut Effects,
}

impl Step<'_> {
    /// Refuses growth beyond the [limit](Groups::limit).
    fn reserve(&mut self, bytes: usize) -> Result<(), ErrorCode> {
        self.room = self.room.checked_sub(bytes).ok_or(ErrorCode::PolicyViolation)?;
        Ok(())
    }
}

/// The groups of one coordinator.
#[derive(Debug, Default)]
pub struct Groups {
    by_name: BTreeMap<String, Group>,
    bytes: usize,
    memory_bytes: usize,
    /// Up to how many `bytes` new groups may grow, and existing ones. By default that is [`MAX_BYTES`].
    ceilings: Option<(usize, usize)>,
    has_refused: bool,
    /// No timeout ends before this.
    next_deadline: u64,
    effects: Effects,
}

impl Groups {
    /// Takes what the calls so far leave to be done.
    pub fn take_effects(&mut self) -> Effects {
        std::mem::take(&mut self.effects)
    }

    /// Lets the groups take about `room` more bytes of memory. Existing groups may grow by `headroom` beyond that, so
    /// that their members can still join and commit.
    pub fn limit(&mut self, room: usize, headroom: usize) {
        // Groups take up to twice the memory that they count for.
        let room = (room / 2).min(MAX_BYTES.saturating_sub(self.bytes));
        let of_existing = match self.ceilings {
            Some((_, reached)) if room == 0 => reached,
            _ => (self.bytes + room + headroom).min(MAX_BYTES + MAX_HEADROOM_BYTES),
        };
        self.ceilings = Some((self.bytes + room, of_existing));
    }

    /// Returns whether the limit has refused a request since the last call.
    pub fn take_refusal(&mut self) -> bool {
        std::mem::take(&mut self.has_refused)
    }

    /// How many groups there are, including those that are not listed.
    pub fn count(&self) -> usize {
        self.by_name.len()
    }

    /// What the groups count for in [`MAX_BYTES`].
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The bytes of memory that the groups take here and in the table.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Follows a clock that was set: sessions and rebalances keep the time that they had left.
    pub fn shift_timeouts(&mut self, by_ms: i64) {
        self.by_name.values_mut().for_each(|group| group.shift_timeouts(by_ms));
        self.next_deadline = 0;
    }

    /// The group of that name.
    pub fn get(&self, name: &str) -> Option<&Group> {
        self.by_name.get(name)
    }

    /// The members of the group of that name, if it is modern.
    pub fn modern(&self, name: &str) -> Option<&ModernGroup> {
        self.get(name)?.modern.as_deref()
    }

    /// All groups by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Group)> {
        self.by_name.iter().map(|(name, group)| (name.as_str(), group))
    }

    /// JoinGroup. The answer is among the effects, now or when the other members have joined.
    pub fn join(&mut self, group: &str, join: Join, ticket: Ticket, now: u64) {
        if let Err(code) = self.change(group, now, |group, step| group.join(join, ticket, step)) {
            self.effects.answers.push((ticket, Err(code)));
        }
    }

    /// SyncGroup. The answer is among the effects, now or when the leader has sent the assignments.
    pub fn sync(&mut self, group: &str, sync: SyncRequest<'_>, ticket: Ticket, now: u64) {
        let synced = self.change(group, now, |group, step| match &mut group.modern {
            Some(modern) => {
                modern.sync(&sync, step).map(|grant| step.effects.answers.push((ticket, Ok(grant))))
            }
            None => group.membership.sync(sync, ticket, step),
        });
        if let Err(code) = synced {
            self.effects.answers.push((ticket, Err(code)));
        }
    }

    /// Heartbeat. Its answer need not wait for any change to be safe.
    pub fn heartbeat(&mut self, group: &str, caller: Caller<'_>, now: u64) -> Result<(), ErrorCode> {
        match self.by_name.get_mut(group) {
            Some(Group { modern: None, membership, .. }) => membership.heartbeat(caller, now),
            _ => self.change(group, now, |group, step| {
                group.modern.as_mut().ok_or(ErrorCode::UnknownMemberId)?.classic_heartbeat(caller, step)
            }),
        }
    }

    /// ConsumerGroupHeartbeat, after [`Heartbeat::check`]. A member that joins a classic group makes it modern.
    pub fn modern_heartbeat(
        &mut self,
        group: &str,
        request: &Heartbeat<'_>,
        catalog: &Catalog,
        now: u64,
    ) -> Result<HeartbeatAnswer, ErrorCode> {
        self.change(group, now, |group, step| {
            if group.modern.is_none() && request.epoch == JOINING {
                group.modern = Some(Box::new(ModernGroup::upgrade(&mut group.membership, catalog, step)?));
            }
            group.modern.as_mut().ok_or(ErrorCode::GroupIdNotFound)?.heartbeat(request, catalog, step)
        })
    }

    /// Replaces the settings of a group. Each member gets them with its next heartbeat.
    pub fn configure(&mut self, group: &str, settings: Settings, now: u64) -> Result<(), ErrorCode> {
        self.change(group, now, |group, step| {
            if group.settings == Settings::default() {
                step.reserve(2 * OVERHEAD_BYTES + step.group.len())?;
            }
            group.settings = settings;
            stored::put_settings(step, settings);
            Ok(())
        })
    }

    /// LeaveGroup, for each member by its id or its static name.
    pub fn leave(
        &mut self,
        group: &str,
        members: &[(&str, Option<&str>)],
        now: u64,
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        self.change(group, now, |group, step| match &mut group.modern {
            Some(modern) => Ok(modern.leave(members, step)),
            None => Ok(group.membership.leave(members, step)),
        })
    }

    /// OffsetCommit, or TxnOffsetCommit if there is a producer. All offsets are stored, or none.
    pub fn commit(
        &mut self,
        group: &str,
        (caller, producer): (Caller<'_>, Option<Producer>),
        offsets: Vec<(Partition, Offset)>,
        now: u64,
    ) -> Result<(), ErrorCode> {
        self.change(group, now, |group, step| {
            match &group.modern {
                Some(modern) => {
                    modern.check_commit(caller, producer.is_some(), offsets.iter().map(|it| &it.0))?
                }
                None if caller.generation >= 0 && !group.is_listed() => {
                    return Err(ErrorCode::GroupIdNotFound);
                }
                None => group.membership.check_commit(caller, producer.is_some(), now)?,
            }
            group.offsets.commit(producer, offsets, step)
        })
    }

    /// Lets a transaction commit offsets of the group. It may be repeated.
    pub fn begin_transaction(
        &mut self,
        group: &str,
        transaction: Transaction,
        now: u64,
    ) -> Result<(), ErrorCode> {
        self.change(group, now, |group, step| group.offsets.begin(transaction, step))
    }

    /// Commits or discards the offsets of a transaction. It may be repeated.
    pub fn end_transaction(&mut self, group: &str, transaction: Transaction, is_commit: bool, now: u64) {
        // No transaction has begun in a group with an invalid name.
        let _ = self.change(group, now, |group, step| {
            group.offsets.end(transaction, is_commit, step);
            Ok(())
        });
    }

    /// Aborts the open transactions whose producer ids and serials are not `known`.
    pub fn abort_transactions_except(&mut self, known: &BTreeSet<(u64, u64, Participant)>, now: u64) {
        self.change_each(self.by_name.keys().cloned().collect(), now, |group, step| {
            for open in group.offsets.open_transactions() {
                if !known.contains(&(
                    open.producer.id,
                    open.serial,
                    Participant::Group(step.group.to_owned()),
                )) {
                    group.offsets.end(open, false, step);
                }
            }
        });
    }

    /// DeleteGroups, for one group.
    pub fn delete(&mut self, group: &str, now: u64) -> Result<(), ErrorCode> {
        // A program may have waited for exactly a session timeout.
        self.expire_members(now);
        self.change(group, now, |group, step| {
            if !group.is_listed() {
                return Err(ErrorCode::GroupIdNotFound);
            }
            if group.state() != State::Empty || !group.offsets.open_transactions().is_empty() {
                return Err(ErrorCode::NonEmptyGroup);
            }
            group.offsets.retain(step, |_, _| false);
            group.erase(step);
            Ok(())
        })
    }

    /// OffsetDelete. Returns a code for each partition.
    pub fn delete_offsets(
        &mut self,
        group: &str,
        partitions: &[Partition],
        now: u64,
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        self.expire_members(now);
        self.change(group, now, |group, step| {
            if !group.is_listed() {
                return Err(ErrorCode::GroupIdNotFound);
            }
            let (offsets, subscribed) = group.offsets_and_topics();
            let subscribed = subscribed.ok_or(ErrorCode::NonEmptyGroup)?;
            let codes = partitions.iter().map(|partition| {
                if subscribed.contains(partition.topic.as_str()) {
                    return ErrorCode::GroupSubscribedToTopic;
                }
                offsets.remove(partition, step);
                ErrorCode::None
            });
            Ok(codes.collect())
        })
    }

    /// Ends the sessions and rebalances whose time is over. It costs nothing while there are none.
    pub fn expire_members(&mut self, now: u64) {
        if now < self.next_deadline {
            return;
        }
        let deadlines = self.iter().map(|(name, group)| (name, group.next_deadline()));
        let (due, later): (Vec<_>, Vec<_>) = deadlines.partition(|(_, deadline)| *deadline <= now);
        let due: Vec<_> = due.into_iter().map(|(name, _)| name.to_owned()).collect();
        self.next_deadline = later.into_iter().map(|(_, deadline)| deadline).min().unwrap_or(u64::MAX);
        self.change_each(due, now, |group, step| match &mut group.modern {
            Some(modern) => modern.expire(step),
            None => group.membership.expire(step),
        });
    }

    /// Removes offsets that have expired or whose stream `is_deleted`, and groups that have nothing left.
    pub fn expire_offsets(
        &mut self,
        now: u64,
        retention_ms: u64,
        mut is_deleted: impl FnMut(&Partition, &Offset) -> bool,
    ) {
        self.change_each(self.by_name.keys().cloned().collect(), now, |group, step| {
            let (emptied_at, (offsets, subscribed)) = (group.emptied_at(), group.offsets_and_topics());
            offsets.retain(step, |partition, offset| {
                let is_used = subscribed.as_ref().is_none_or(|all| all.contains(partition.topic.as_str()));
                let usual_end = || offset.committed_at.max(emptied_at).saturating_add(retention_ms);
                (is_used || now < offset.expires_at.unwrap_or_else(usual_end))
                    && !is_deleted(partition, offset)
            });
            group.offsets.forget_ended_transactions(step);
            if group.is_abandoned(now) {
                group.erase(step);
            }
        });
    }

    fn change_each(
        &mut self,
        names: Vec<String>,
        now: u64,
        mut change: impl FnMut(&mut Group, &mut Step<'_>),
    ) {
        for name in names {
            // The names of existing groups are valid.
            let _ = self.change(&name, now, |group, step| {
                change(group, step);
                Ok(())
            });
        }
    }

    /// Changes a group, which exists only while it has something to remember.
    fn change<T>(
        &mut self,
        name: &str,
        now: u64,
        change: impl FnOnce(&mut Group, &mut Step<'_>) -> Result<T, ErrorCode>,
    ) -> Result<T, ErrorCode> {
        if !is_valid_name(name) {
            return Err(ErrorCode::InvalidGroupId);
        }
        let (name, mut group) =
            self.by_name.remove_entry(name).unwrap_or_else(|| (name.to_owned(), Group::default()));
        let (of_new, of_existing) = self.ceilings.unwrap_or((MAX_BYTES, MAX_BYTES));
        let ceiling = if group.is_unused() { of_new } else { of_existing };
        let (room, changes) = (ceiling.saturating_sub(self.bytes), self.effects.changes.len());
        let mut step = Step { group: &name, now, settings: group.settings, room, effects: &mut self.effects };
        let outcome = change(&mut group, &mut step);
        group.downgrade_if(ModernGroup::is_ready_to_downgrade, &mut step);
        self.has_refused |= matches!(outcome, Err(ErrorCode::PolicyViolation));
        self.bytes -= group.bytes;
        self.memory_bytes -= group.memory_bytes;
        if !group.is_unused() {
            // A modern group changes its weight only when it reserves or stores, which most heartbeats do not.
            if group.modern.is_none() || step.room != room || step.effects.changes.len() > changes {
                group.measure(&name);
            }
            self.bytes += group.bytes;
            self.memory_bytes += group.memory_bytes;
            self.next_deadline = self.next_deadline.min(group.next_deadline());
            self.by_name.insert(name, group);
        }
        outcome
    }
}
