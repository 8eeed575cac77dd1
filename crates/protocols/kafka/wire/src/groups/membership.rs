//! The members of one group, and the phases of a rebalance: all join, the leader assigns, all get their assignments.

use std::collections::{BTreeMap, BTreeSet};

use super::{MAX_MEMBER_BYTES, OVERHEAD_BYTES, Step, Ticket, consumer};
use crate::ErrorCode;

/// The phase of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// It has no members.
    #[default]
    Empty,
    /// It waits for its members to join again.
    PreparingRebalance,
    /// It waits for the leader's assignments.
    CompletingRebalance,
    /// A modern group has changed since its targets were computed.
    Assigning,
    /// The members of a modern group move towards their targets.
    Reconciling,
    /// Its members have their assignments.
    Stable,
}

impl State {
    /// Kafka's name for it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
            Self::Stable => "Stable",
        }
    }
}

/// A way of assigning that a member supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    /// Its name, such as `range`.
    pub name: String,
    /// What the leader needs to know of the member.
    pub metadata: Vec<u8>,
}

/// A member of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The name of a static member, by which it keeps its assignment over a restart.
    pub instance_id: Option<String>,
    /// What its client calls itself.
    pub client_id: String,
    /// The address of its client.
    pub host: String,
    /// Its share, as the leader wrote it.
    pub assignment: Vec<u8>,
    /// In the order of its preference.
    pub(super) protocols: Vec<Protocol>,
    pub(super) session_timeout_ms: u32,
    pub(super) rebalance_timeout_ms: u32,
    /// When its session ends, unless it waits.
    pub(super) deadline: u64,
    /// Its unanswered join or sync, whichever belongs to the group's phase.
    pub(super) waiting: Option<Ticket>,
}

impl Member {
    /// Its metadata for a protocol; empty if it does not support that.
    pub fn metadata(&self, protocol: &str) -> &[u8] {
        self.protocols.iter().find(|known| known.name == protocol).map_or(&[], |known| &known.metadata)
    }

    pub(super) fn renew(&mut self, now: u64) {
        self.deadline = now + u64::from(self.session_timeout_ms);
    }

    /// Refuses the request that it waits for, if there is one.
    pub(super) fn refuse(&mut self, code: ErrorCode, step: &mut Step<'_>) {
        if let Some(ticket) = self.waiting.take() {
            step.effects.answers.push((ticket, Err(code)));
            self.renew(step.now);
        }
    }

    pub(super) fn bytes(&self) -> usize {
        let protocols =
            self.protocols.iter().map(|known| OVERHEAD_BYTES + known.name.len() + known.metadata.len());
        let names = self.instance_id.as_ref().map_or(0, String::len) + self.client_id.len() + self.host.len();
        OVERHEAD_BYTES + names + protocols.sum::<usize>() + self.assignment.len()
    }
}

/// Who a request says that it is from. A client that is no member has generation -1 and an empty id.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "the names are those of Kafka's protocol guide")]
pub struct Caller<'a> {
    pub generation: i32,
    pub member_id: &'a str,
    pub instance_id: Option<&'a str>,
}

impl Caller<'_> {
    /// A client that is no member.
    pub const OUTSIDER: Self = Self { generation: -1, member_id: "", instance_id: None };
}

/// SyncGroup.
#[derive(Clone, Debug)]
pub struct SyncRequest<'a> {
    /// The member.
    pub caller: Caller<'a>,
    /// What it takes the group's protocol type for, if it says so.
    pub protocol_type: Option<&'a str>,
    /// The same for the protocol.
    pub protocol: Option<&'a str>,
    /// Each member's share, if it is the leader.
    pub assignments: Vec<(&'a str, &'a [u8])>,
}

/// What the leader learns of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are those of Kafka's protocol guide")]
pub struct Subscription {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub metadata: Vec<u8>,
}

/// The answer to a join or a sync.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are those of Kafka's protocol guide")]
pub struct Grant {
    pub generation: i32,
    pub protocol_type: String,
    pub protocol: String,
    pub leader: String,
    pub member_id: String,
    /// For the leader's join only.
    pub members: Vec<Subscription>,
    pub skips_assignment: bool,
    /// For a sync only.
    pub assignment: Vec<u8>,
}

/// The members of a group.
#[derive(Debug, Default)]
pub struct Membership {
    pub(super) state: State,
    pub(super) generation: i32,
    /// Empty until there was a member.
    pub(super) protocol_type: String,
    pub(super) protocol: String,
    pub(super) leader: String,
    pub(super) members: BTreeMap<String, Member>,
    /// Ids that clients were given to join with, and until when.
    pub(super) invited: BTreeMap<String, u64>,
    /// When the current phase of a rebalance ends.
    pub(super) phase_deadline: u64,
    pub(super) emptied_at: u64,
    /// The members that the table has.
    pub(super) stored_members: Vec<String>,
}

impl Membership {
    /// Its phase.
    pub fn state(&self) -> State {
        self.state
    }

    /// How many rebalances it has had.
    pub fn generation(&self) -> i32 {
        self.generation
    }

    /// What its members are, such as `consumer` or `connect`. Empty for a group that only stores offsets.
    pub fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    /// The way of assigning that its members have agreed on. Empty without members.
    pub fn protocol(&self) -> &str {
        &self.protocol
    }

    /// Its members by id.
    pub fn members(&self) -> &BTreeMap<String, Member> {
        &self.members
    }

    /// The topics that members subscribe to. None if they are not consumers, or do not say.
    pub(super) fn topics(&self) -> Option<BTreeSet<&str>> {
        if !self.members.is_empty() && self.protocol_type != consumer::PROTOCOL_TYPE {
            return None;
        }
        let mut topics = BTreeSet::new();
        for protocol in self.members.values().filter_map(|member| member.protocols.first()) {
            topics.extend(consumer::subscribed_topics(&protocol.metadata)?);
        }
        Some(topics)
    }

    pub(super) fn is_unused(&self) -> bool {
        self.protocol_type.is_empty() && self.invited.is_empty()
    }

    pub(super) fn bytes(&self, group: &str) -> usize {
        let members = self.members.iter().map(|(id, member)| group.len() + id.len() + member.bytes());
        members.chain(self.invited.keys().map(|id| OVERHEAD_BYTES + id.len())).sum()
    }

    /// The id that a static member has now.
    pub(super) fn id_of(&self, instance_id: &str) -> Option<&String> {
        let mut members = self.members.iter();
        members.find(|(_, member)| member.instance_id.as_deref() == Some(instance_id)).map(|(id, _)| id)
    }

    /// Finds a member. A static one is fenced once another client has joined under its name.
    pub(super) fn identify(&mut self, id: &str, instance_id: Option<&str>) -> Result<&mut Member, ErrorCode> {
        let is_same = |member: &Member| member.instance_id.as_deref() == instance_id;
        if let Some(instance_id) = instance_id.filter(|_| !self.members.get(id).is_some_and(is_same)) {
            let is_taken = self.id_of(instance_id).is_some();
            return Err(if is_taken { ErrorCode::FencedInstanceId } else { ErrorCode::UnknownMemberId });
        }
        self.members.get_mut(id).ok_or(ErrorCode::UnknownMemberId)
    }

    /// Finds a member of the current generation, and counts its request as a sign of life.
    fn hear(&mut self, caller: Caller<'_>, now: u64) -> Result<&mut Member, ErrorCode> {
        let generation = self.generation;
        let member = self.identify(caller.member_id, caller.instance_id)?;
        if caller.generation != generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        member.renew(now);
        Ok(member)
    }

    pub(super) fn heartbeat(&mut self, caller: Caller<'_>, now: u64) -> Result<(), ErrorCode> {
        self.hear(caller, now)?;
        if self.state == State::PreparingRebalance { Err(ErrorCode::RebalanceInProgress) } else { Ok(()) }
    }

    pub(super) fn check_commit(
        &mut self,
        caller: Caller<'_>,
        is_transactional: bool,
        now: u64,
    ) -> Result<(), ErrorCode> {
        // Older transactional producers do not know the member that they commit for.
        let is_outsider = caller.generation < 0 && caller.member_id.is_empty();
        if caller.generation < 0 && self.state == State::Empty || is_outsider && is_transactional {
            return Ok(());
        }
        self.hear(caller, now)?;
        match self.state {
            State::CompletingRebalance if !is_transactional => Err(ErrorCode::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    pub(super) fn sync(
        &mut self,
        sync: SyncRequest<'_>,
        ticket: Ticket,
        step: &mut Step<'_>,
    ) -> Result<(), ErrorCode> {
        let SyncRequest { caller, protocol_type, protocol, assignments } = sync;
        self.hear(caller, step.now)?;
        // After a downgrade, the members have yet to agree on a protocol.
        if protocol_type.is_some_and(|name| name != self.protocol_type)
            || protocol.is_some_and(|name| name != self.protocol && !self.leader.is_empty())
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        if self.state == State::PreparingRebalance {
            return Err(ErrorCode::RebalanceInProgress);
        }
        if self.state == State::CompletingRebalance && caller.member_id == self.leader {
            self.assign(assignments, step)?;
        }
        let member = self.hear(caller, step.now)?;
        member.refuse(ErrorCode::RebalanceInProgress, step);
        member.waiting = Some(ticket);
        if self.state == State::Stable {
            self.answer_waiting(step, |membership, id| Grant {
                assignment: membership.members[id].assignment.clone(),
                ..membership.grant(id)
            });
        }
        Ok(())
    }

    fn assign(&mut self, assignments: Vec<(&str, &[u8])>, step: &mut Step<'_>) -> Result<(), ErrorCode> {
        if assignments.iter().any(|(_, assignment)| assignment.len() > MAX_MEMBER_BYTES) {
            return Err(ErrorCode::MessageTooLarge);
        }
        let before: usize = self.members.values().map(|member| member.assignment.len()).sum();
        let after: usize = assignments.iter().map(|(_, assignment)| assignment.len()).sum();
        step.reserve(after.saturating_sub(before))?;
        let assignments: BTreeMap<_, _> = assignments.into_iter().collect();
        for (id, member) in &mut self.members {
            member.assignment = assignments.get(id.as_str()).copied().unwrap_or_default().to_vec();
        }
        self.state = State::Stable;
        self.store(step);
        Ok(())
    }

    pub(super) fn grant(&self, member_id: &str) -> Grant {
        Grant {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            member_id: member_id.to_owned(),
            ..Grant::default()
        }
    }

    pub(super) fn answer_waiting(&mut self, step: &mut Step<'_>, grant: impl Fn(&Self, &str) -> Grant) {
        let waiting = self.members.iter().filter_map(|(id, member)| Some((member.waiting?, id)));
        step.effects.answers.extend(waiting.map(|(ticket, id)| (ticket, Ok(grant(self, id)))));
        for member in self.members.values_mut() {
            if member.waiting.take().is_some() {
                member.renew(step.now);
            }
        }
    }

    pub(super) fn leave(&mut self, members: &[(&str, Option<&str>)], step: &mut Step<'_>) -> Vec<ErrorCode> {
        let before = self.members.len();
        let mut remove = |id: &str, instance_id: Option<&str>| {
            // An administrator removes a static member by its name alone.
            let named = instance_id.filter(|_| id.is_empty()).and_then(|name| self.id_of(name).cloned());
            let id = named.as_deref().unwrap_or(id);
            if self.invited.remove(id).is_none() {
                self.identify(id, instance_id)?.refuse(ErrorCode::UnknownMemberId, step);
                self.members.remove(id);
            }
            Ok(())
        };
        let codes =
            members.iter().map(|(id, instance_id)| ErrorCode::of(&remove(id, *instance_id))).collect();
        if self.members.len() < before {
            self.rebalance(step);
        }
        codes
    }

    pub(super) fn next_deadline(&self) -> u64 {
        let is_rebalancing = matches!(self.state, State::PreparingRebalance | State::CompletingRebalance);
        let sessions = self.members.values().filter(|member| member.waiting.is_none());
        let deadlines = sessions.map(|member| member.deadline).chain(self.invited.values().copied());
        deadlines.chain(is_rebalancing.then_some(self.phase_deadline)).min().unwrap_or(u64::MAX)
    }

    pub(super) fn expire(&mut self, step: &mut Step<'_>) {
        let (now, before, state) = (step.now, self.members.len(), self.state);
        self.invited.retain(|_, deadline| now < *deadline);
        let is_late = state != State::Stable && now >= self.phase_deadline;
        self.members.retain(|_, member| {
            // A static member may be restarting, and keeps its place until its session ends.
            let is_excused = state == State::PreparingRebalance && member.instance_id.is_some();
            member.waiting.is_some() || now < member.deadline && (!is_late || is_excused)
        });
        if state == State::PreparingRebalance && is_late {
            self.complete_join(step);
        } else if self.members.len() < before {
            self.rebalance(step);
        }
    }
}
