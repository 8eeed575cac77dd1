//! ConsumerGroupHeartbeat, with which a member joins, subscribes, gives up and gets partitions, and leaves.

use std::collections::{BTreeMap, BTreeSet};

use super::partitions::{Owner, Slot};
use super::subscriptions::NO_TOPICS;
use super::{Assignor, Catalog, ModernGroup, Profile, Progress, stored};
use crate::groups::Step;
use crate::table::is_valid_name;
use crate::{ErrorCode, Uuid};

/// The epoch with which a member joins, also after it was fenced.
pub const JOINING: i32 = 0;
/// The epoch with which a member leaves.
pub const LEAVING: i32 = -1;
/// The epoch with which a static member leaves its partitions to the next client of its name.
pub const RESTARTING: i32 = -2;

/// A request. Fields that are `None` have not changed.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat<'a> {
    /// Chosen by the client.
    pub member_id: &'a str,
    /// The member's epoch, or [`JOINING`], [`LEAVING`] or [`RESTARTING`].
    pub epoch: i32,
    /// The name of a static member.
    pub instance_id: Option<&'a str>,
    /// Where it runs.
    pub rack: Option<&'a str>,
    /// What the client calls itself.
    pub client_id: String,
    /// The client's address.
    pub host: String,
    /// How long it may take to give up partitions.
    pub rebalance_timeout_ms: Option<u32>,
    /// The topics that it subscribes to by name.
    pub topics: Option<BTreeSet<String>>,
    /// The regular expression that it subscribes to; empty for none.
    pub pattern: Option<&'a str>,
    /// What the caller has found for the member's pattern.
    pub matches: Option<Matches>,
    /// The name of the assignor that it prefers.
    pub assignor: Option<&'a str>,
    /// The partitions that it reads.
    pub owned: Option<Vec<(Uuid, Vec<i32>)>>,
}

/// The topics that match a member's pattern, as far as its user may see them.
#[derive(Clone, Debug)]
pub struct Matches {
    /// Their names.
    pub topics: BTreeSet<String>,
    /// Kept for the caller, who tells by it whether topics or permissions may have changed since.
    pub stamp: u64,
}

/// The answer to a [`Heartbeat`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatAnswer {
    /// The member's epoch from now on.
    pub epoch: i32,
    /// When it is to send the next.
    pub interval_ms: u32,
    /// The partitions that it may read, unless it knows them.
    pub assignment: Option<Vec<(Uuid, Vec<i32>)>>,
}

/// The partitions that a member says it reads, by the names of their topics.
pub(super) type Report = BTreeMap<String, BTreeSet<i32>>;

impl Heartbeat<'_> {
    /// Refuses a request that no group would accept, with a text for the client.
    pub fn check(&self) -> Result<(), (ErrorCode, String)> {
        let invalid = |text: &str| Err((ErrorCode::InvalidRequest, text.to_owned()));
        let names = [
            ("a member id", Some(self.member_id)),
            ("an instance id", self.instance_id),
            ("a rack", self.rack),
        ];
        for (what, name) in names {
            if let Some(name) = name.filter(|name| !is_valid_name(name) || name.trim().is_empty()) {
                return invalid(&format!("expected {what} of 1 to 255 bytes, got '{name:.300}'"));
            }
        }
        match self.epoch {
            JOINING if !self.is_full() || self.owned.as_ref().is_some_and(|owned| !owned.is_empty()) => {
                invalid(
                    "a member must join with a rebalance timeout, a subscription and an empty list of partitions",
                )
            }
            RESTARTING if self.instance_id.is_none() => {
                invalid("expected an instance id with epoch -2, got none")
            }
            ..RESTARTING => invalid(&format!("expected an epoch of -2 or more, got {}", self.epoch)),
            _ => self.assignor.filter(|name| Assignor::named(name).is_none()).map_or(Ok(()), |name| {
                let text = format!("expected the assignor uniform or range, got '{name:.300}'");
                Err((ErrorCode::UnsupportedAssignor, text))
            }),
        }
    }

    /// Whether it is only a sign of life.
    pub fn is_bare(&self) -> bool {
        self.epoch > JOINING
            && self.pattern.or(self.assignor).is_none()
            && matches!((self.rebalance_timeout_ms, &self.topics, &self.owned), (None, None, None))
    }

    /// Whether it has all fields, as it does when the client may have missed an answer.
    fn is_full(&self) -> bool {
        self.rebalance_timeout_ms.is_some()
            && self.owned.is_some()
            && (self.topics.is_some() || self.pattern.is_some())
    }

    fn profile(&self, former: Profile) -> Profile {
        Profile {
            instance_id: self.instance_id.map(str::to_owned).or(former.instance_id),
            rack: self.rack.map(str::to_owned).or(former.rack),
            client_id: self.client_id.clone(),
            host: self.host.clone(),
            pattern: self.pattern.map_or(former.pattern, str::to_owned),
            assignor: self.assignor.and_then(Assignor::named).or(former.assignor),
            rebalance_timeout_ms: self.rebalance_timeout_ms.unwrap_or(former.rebalance_timeout_ms),
            classic: None,
        }
    }
}

impl ModernGroup {
    pub(in crate::groups) fn heartbeat(
        &mut self,
        request: &Heartbeat<'_>,
        catalog: &Catalog,
        step: &mut Step<'_>,
    ) -> Result<HeartbeatAnswer, ErrorCode> {
        let (id, epoch) = (request.member_id, request.epoch);
        if epoch < JOINING {
            return self
                .depart(request, step)
                .map(|()| HeartbeatAnswer { epoch, ..HeartbeatAnswer::default() });
        }
        let report = request.owned.as_ref().and_then(|owned| self.read_report(owned));
        if epoch == JOINING || !self.is_overtaken(request, report.as_ref())? {
            let has_changed = self.update_member(request, step)?;
            match self.follow(catalog, step) {
                Err(code) if has_changed && !request.is_bare() => {
                    self.remove(&[id.to_owned()], step);
                    return Err(code);
                }
                _ if has_changed => self.raise_epoch(step),
                // An assignment that is due anyway covers the changed topics.
                Ok(true) if self.epoch == self.assignment_epoch => self.raise_epoch(step),
                // If topics have outgrown the coordinator, the members go on with the partitions that they have.
                _ => {}
            }
            self.assign_if_due(step);
            self.reconcile((id, epoch), report.as_ref(), has_changed, step);
        }
        let member = self.members.get_mut(id).ok_or(ErrorCode::UnknownMemberId)?;
        member.renew(step.settings, step.now);
        let is_informed = std::mem::replace(&mut member.session.is_informed, true) && !request.is_full();
        let assignment = (!is_informed).then(|| self.partitions.assignment_of(member.number));
        Ok(HeartbeatAnswer {
            epoch: member.epoch,
            interval_ms: step.settings.heartbeat_interval_ms(),
            assignment: assignment.map(|shares| shares.into_iter().map(|it| (it.id, it.indexes)).collect()),
        })
    }

    fn depart(&mut self, request: &Heartbeat<'_>, step: &mut Step<'_>) -> Result<(), ErrorCode> {
        let member = self.identify(request.member_id, request.instance_id)?;
        if request.epoch == LEAVING || member.profile.is_classic() {
            self.remove(&[request.member_id.to_owned()], step);
            return Ok(());
        }
        (member.epoch, member.previous_epoch, member.progress) = (RESTARTING, RESTARTING, Progress::Complete);
        member.session.rebalance_deadline = None;
        stored::put_member(step, request.member_id, Some(member));
        let number = member.number;
        self.partitions.update(step, |_, _, slot| {
            slot.owner.take_if(|it| it.member == number && it.is_revoking);
            // Its successor has the other partitions from its start.
            slot.owner.iter_mut().filter(|it| it.member == number).for_each(|it| it.since = JOINING);
        });
        Ok(())
    }

    /// None if an id is unknown. It may be the former id of any topic, so nothing counts as given up.
    fn read_report(&self, owned: &[(Uuid, Vec<i32>)]) -> Option<Report> {
        let mut by_id = BTreeMap::<_, BTreeSet<i32>>::new();
        for (id, indexes) in owned.iter().filter(|(_, indexes)| !indexes.is_empty()) {
            by_id.entry(*id).or_default().extend(indexes);
        }
        let topics = self.partitions.0.iter();
        let report =
            topics.filter_map(|(name, it)| by_id.remove(&it.shape.id).map(|of| (name.clone(), of))).collect();
        by_id.is_empty().then_some(report)
    }

    /// Checks a member's epoch. Returns whether a later request of it came first, so that this one is out of date.
    fn is_overtaken(&mut self, request: &Heartbeat<'_>, report: Option<&Report>) -> Result<bool, ErrorCode> {
        let member = self.identify(request.member_id, request.instance_id)?;
        if member.profile.is_classic() {
            return Err(ErrorCode::UnknownMemberId);
        }
        if request.epoch == member.epoch {
            member.session.confirmed_epoch = member.epoch;
            return Ok(false);
        }
        let report =
            report.filter(|_| request.epoch == member.previous_epoch).ok_or(ErrorCode::FencedMemberEpoch)?;
        let (number, is_overtaken) = (member.number, member.session.confirmed_epoch == member.epoch);
        member.session.is_informed &= is_overtaken;
        let keeper = |topic, index| self.partitions.0.get(topic)?.slots.get(index)?.keeper();
        let keeps_all =
            report.iter().all(|(topic, all)| all.iter().all(|at| keeper(topic, at) == Some(number)));
        if keeps_all { Ok(is_overtaken) } else { Err(ErrorCode::FencedMemberEpoch) }
    }

    /// Takes over what a member says of itself. Returns whether the partitions need a new assignment.
    fn update_member(&mut self, request: &Heartbeat<'_>, step: &mut Step<'_>) -> Result<bool, ErrorCode> {
        let (id, joins) = (request.member_id, request.epoch == JOINING);
        let namesake = request.instance_id.filter(|_| joins).and_then(|name| self.id_of(name));
        let former_id = namesake.map_or(id, String::as_str).to_owned();
        let former = self.members.get(&former_id);
        // A member of the classic protocol cannot say that it restarts.
        let is_released = former.is_some_and(|it| it.epoch == RESTARTING || it.profile.is_classic());
        if former_id != id && (!is_released || self.members.contains_key(id)) {
            return Err(ErrorCode::UnreleasedInstanceId);
        }
        // A client that joins says everything, and inherits no subscription from the one that it replaces.
        let profile =
            request.profile(former.filter(|_| !joins).map(|it| it.profile.clone()).unwrap_or_default());
        let has_new_pattern = former.is_none_or(|it| it.profile.pattern != profile.pattern);
        let named = request.topics.as_ref().or(joins.then_some(&NO_TOPICS));
        let matched = request.matches.as_ref().map(|it| &it.topics).or(has_new_pattern.then_some(&NO_TOPICS));
        // The assignment of a group that was classic until now may be unfinished, so even a replacement changes it.
        let is_first =
            joins && !self.members.is_empty() && self.members.values().all(|it| it.profile.is_classic());
        let has_changed = self.put_member((&former_id, id), profile, [named, matched], step)?;
        if matched.is_some() {
            self.identify(id, None)?.session.stamp = request.matches.as_ref().map(|it| it.stamp);
        }
        Ok(has_changed || is_first)
    }

    /// Adopts the topics that have appeared, grown or vanished. Returns whether there are any.
    fn follow(&mut self, catalog: &Catalog, step: &mut Step<'_>) -> Result<bool, ErrorCode> {
        if self.catalog_version == Some(catalog.version) {
            return Ok(false);
        }
        let followed = self.partitions.follow(&self.lists.topics(), catalog, step);
        self.lacks_room = followed.is_err();
        self.catalog_version = followed.is_ok().then_some(catalog.version);
        let Some(outdated) = followed? else { return Ok(false) };
        self.members.values_mut().for_each(|it| it.session.is_informed &= !outdated.contains(&it.number));
        Ok(true)
    }

    /// Moves a member that has sent an epoch one step towards its targets. Without a report it may read all that it
    /// was ever given.
    pub(super) fn reconcile(
        &mut self,
        (id, sent_epoch): (&str, i32),
        report: Option<&Report>,
        has_changed: bool,
        step: &mut Step<'_>,
    ) {
        let Self { members, lists, partitions, assignment_epoch, .. } = self;
        let Some(member) = members.get_mut(id) else { return };
        let (number, subscription) = (member.number, member.subscription);
        let before = (member.epoch, member.previous_epoch, member.progress);
        if !has_changed && (member.epoch, member.progress) == (*assignment_epoch, Progress::Complete) {
            return;
        }
        let is_wanted =
            |topic: &str, slot: &Slot| slot.target == Some(number) && lists.includes(subscription, topic);
        let reads =
            |topic: &str, at| report.is_none_or(|all| all.get(topic).is_some_and(|it| it.contains(&at)));
        let (mut must_revoke, mut is_revoking) = (false, false);
        for (topic, _, slot) in
            partitions.slots().filter(|(of, at, it)| it.is_owned_by(number) && reads(of, *at))
        {
            is_revoking |= slot.keeper().is_none();
            must_revoke |= !is_wanted(topic, slot);
        }
        if is_revoking {
            // Until it has finished, it loses only the topics that it no longer subscribes to.
            return partitions.update(step, |topic, _, slot| {
                if slot.keeper() == Some(number) && !lists.includes(subscription, topic) {
                    slot.owner = slot.owner.map(|owner| Owner { is_revoking: true, ..owner });
                    member.session.is_informed = false;
                }
            });
        }
        member.progress = if must_revoke { Progress::Revoking } else { Progress::Complete };
        partitions.update(step, |topic, _, slot| {
            let (keeper, is_wanted) = (slot.keeper(), is_wanted(topic, slot));
            slot.owner.take_if(|it| it.member == number && (it.is_revoking || !is_wanted && !must_revoke));
            match &mut slot.owner {
                Some(own) if own.member == number => own.is_revoking = !is_wanted,
                _ if must_revoke || !is_wanted => {}
                Some(_) => member.progress = Progress::Waiting,
                free => *free = Some(Owner { member: number, since: *assignment_epoch, is_revoking: false }),
            }
            member.session.is_informed &= slot.keeper() == keeper;
        });
        (member.previous_epoch, member.session.rebalance_deadline) = (sent_epoch, None);
        if must_revoke {
            member.start_rebalance_timer(step.now);
        } else {
            member.epoch = *assignment_epoch;
        }
        if before != (member.epoch, member.previous_epoch, member.progress) {
            stored::put_member(step, id, Some(member));
        }
    }
}
