//! The first phase of a rebalance: who may join a group, and when a new generation begins.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::membership::{Grant, Member, Membership, Protocol, State, Subscription};
use super::{MAX_MEMBER_BYTES, MAX_MEMBERS, OVERHEAD_BYTES, SESSION_TIMEOUTS_MS, Step, Ticket, consumer};
use crate::ErrorCode;
use crate::table::is_valid_name;

/// The most ways of assigning that a member may offer.
const MAX_PROTOCOLS: usize = 16;

/// JoinGroup.
#[derive(Clone, Debug, Default)]
pub struct Join {
    /// Empty for a client that is no member yet.
    pub member_id: String,
    /// The id that such a client gets, which no member has had. At most 255 bytes.
    pub new_member_id: String,
    /// Whether such a client first gets [`ErrorCode::MemberIdRequired`], and joins again with its id. Then retries
    /// leave no members behind.
    pub learns_id_first: bool,
    /// Whether a leader understands [`Grant::skips_assignment`].
    pub can_skip_assignment: bool,
    /// The name of a static member.
    pub instance_id: Option<String>,
    /// What the client calls itself.
    pub client_id: String,
    /// The client's address.
    pub host: String,
    /// How long it may be silent.
    pub session_timeout_ms: i32,
    /// How long it may take to join again.
    pub rebalance_timeout_ms: i32,
    /// What kind of member it is.
    pub protocol_type: String,
    /// In the order of its preference.
    pub protocols: Vec<Protocol>,
    /// The subscribed topics that its user may see. Only a modern group needs them, and else has the client retry.
    pub visible_topics: Option<BTreeSet<String>>,
}

impl Join {
    pub(super) fn check(&self) -> Result<(), ErrorCode> {
        if !SESSION_TIMEOUTS_MS.contains(&self.session_timeout_ms) {
            return Err(ErrorCode::InvalidSessionTimeout);
        }
        if !self.instance_id.as_deref().is_none_or(is_valid_name) {
            return Err(ErrorCode::InvalidRequest);
        }
        let mut names = self.protocols.iter().map(|protocol| &protocol.name).chain([&self.protocol_type]);
        // Kafka's clients have used the empty name for a protocol.
        if !(1..=MAX_PROTOCOLS).contains(&self.protocols.len())
            || self.protocol_type.is_empty()
            || !names.all(|name| name.is_empty() || is_valid_name(name))
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        let bytes: usize = self.protocols.iter().map(|protocol| protocol.metadata.len()).sum();
        if bytes > MAX_MEMBER_BYTES { Err(ErrorCode::MessageTooLarge) } else { Ok(()) }
    }

    pub(super) fn member(&self, now: u64) -> Member {
        let session_timeout_ms = self.session_timeout_ms.unsigned_abs();
        Member {
            instance_id: self.instance_id.clone(),
            client_id: self.client_id.clone(),
            host: self.host.clone(),
            assignment: Vec::new(),
            protocols: self.protocols.clone(),
            session_timeout_ms,
            rebalance_timeout_ms: self.rebalance_timeout_ms.try_into().unwrap_or(session_timeout_ms),
            deadline: now + u64::from(session_timeout_ms),
            waiting: None,
        }
    }
}

impl Membership {
    pub(super) fn join(&mut self, join: Join, ticket: Ticket, step: &mut Step<'_>) -> Result<(), ErrorCode> {
        let former_id = self.former_id(&join)?;
        self.check_protocols(&join, former_id.as_deref())?;
        let is_new = join.member_id.is_empty();
        if is_new && former_id.is_none() && self.members.len() + self.invited.len() >= MAX_MEMBERS {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        let id = if is_new { join.new_member_id.clone() } else { join.member_id.clone() };
        let mut member = join.member(step.now);
        if is_new && join.learns_id_first && join.instance_id.is_none() {
            step.reserve(OVERHEAD_BYTES + id.len())?;
            self.invited.insert(id, member.deadline);
            return Err(ErrorCode::MemberIdRequired);
        }
        let former = former_id.as_ref().and_then(|id| self.members.get(id));
        step.reserve(member.bytes().saturating_sub(former.map_or(0, Member::bytes)))?;
        let keeps_generation = former.is_some_and(|former| self.keeps_generation(&join, former, &member));
        if let Some(mut former) = former_id.as_ref().and_then(|id| self.members.remove(id)) {
            former.refuse(
                if is_new { ErrorCode::FencedInstanceId } else { ErrorCode::RebalanceInProgress },
                step,
            );
            (member.assignment, member.instance_id) = (former.assignment, former.instance_id);
        }
        let former_leader = self.leader.clone();
        if former_id.as_ref() == Some(&self.leader) {
            self.leader = id.clone();
        }
        self.invited.remove(&id);
        self.members.insert(id.clone(), member);
        self.protocol_type = join.protocol_type;
        if !keeps_generation {
            self.prepare_rebalance(step);
            self.members.entry(id).and_modify(|member| member.waiting = Some(ticket));
            self.rebalance(step);
            return Ok(());
        }
        let mut grant = self.join_grant(&id);
        if is_new {
            self.store(step);
            // The assignments stand. An older client computes none only if it believes that another member leads.
            grant = match join.can_skip_assignment {
                true => Grant { skips_assignment: id == self.leader, ..grant },
                false => Grant { leader: former_leader, members: Vec::new(), ..grant },
            };
        }
        step.effects.answers.push((ticket, Ok(grant)));
        Ok(())
    }

    /// The member that a join continues or replaces.
    fn former_id(&mut self, join: &Join) -> Result<Option<String>, ErrorCode> {
        let instance_id = join.instance_id.as_deref();
        if join.member_id.is_empty() {
            return Ok(instance_id.and_then(|name| self.id_of(name).cloned()));
        }
        if instance_id.is_none() && self.invited.contains_key(&join.member_id) {
            return Ok(None);
        }
        self.identify(&join.member_id, instance_id).map(|_| Some(join.member_id.clone()))
    }

    /// Refuses a member that has no protocol in common with all others.
    fn check_protocols(&self, join: &Join, former_id: Option<&str>) -> Result<(), ErrorCode> {
        let others = || self.members.iter().filter(|(id, _)| Some(id.as_str()) != former_id);
        let is_common = |protocol: &Protocol| others().all(|(_, member)| member.supports(&protocol.name));
        let fits = join.protocol_type == self.protocol_type && join.protocols.iter().any(is_common);
        if fits || others().next().is_none() { Ok(()) } else { Err(ErrorCode::InconsistentGroupProtocol) }
    }

    /// Whether the join of a known member is answered without a rebalance.
    fn keeps_generation(&self, join: &Join, former: &Member, member: &Member) -> bool {
        let is_restart = join.member_id.is_empty();
        match self.state {
            _ if join.protocol_type != self.protocol_type => false,
            // A restarted consumer no longer reports partitions as its own, so only the topics are compared.
            State::Stable if is_restart => {
                former.offers(&self.protocol_type) == member.offers(&self.protocol_type)
            }
            // The leader joins again when topics have changed.
            State::Stable => former.protocols == member.protocols && join.member_id != self.leader,
            // The answer to its join was lost.
            State::CompletingRebalance => former.protocols == member.protocols && !is_restart,
            _ => false,
        }
    }

    /// Begins a rebalance unless one is being prepared, and completes its joins if all members are there.
    pub(super) fn rebalance(&mut self, step: &mut Step<'_>) {
        self.prepare_rebalance(step);
        if self.members.values().all(|member| member.waiting.is_some()) {
            self.complete_join(step);
        }
    }

    /// Continues with members that were stored. They have no leader if the group was modern, and then rebalance.
    pub(super) fn resume(&mut self, now: u64) {
        if self.leader.is_empty() && !self.members.is_empty() {
            self.begin_phase(State::PreparingRebalance, now);
        }
    }

    fn prepare_rebalance(&mut self, step: &mut Step<'_>) {
        if self.state != State::PreparingRebalance {
            self.members.values_mut().for_each(|member| member.refuse(ErrorCode::RebalanceInProgress, step));
            self.begin_phase(State::PreparingRebalance, step.now);
        }
    }

    fn begin_phase(&mut self, state: State, now: u64) {
        let timeout = self.members.values().map(|member| member.rebalance_timeout_ms).max();
        (self.state, self.phase_deadline) = (state, now + u64::from(timeout.unwrap_or(0).max(1)));
    }

    /// Begins the next generation with the members that are left.
    pub(super) fn complete_join(&mut self, step: &mut Step<'_>) {
        let joined = self.members.iter().filter(|(_, member)| member.waiting.is_some());
        let leader = joined.map(|(id, _)| id).min_by_key(|id| **id != self.leader).cloned();
        if leader.is_none() && !self.members.is_empty() {
            // Only static members are left, and none of them is there to lead.
            return self.begin_phase(State::PreparingRebalance, step.now);
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.leader = leader.unwrap_or_default();
        self.protocol = self.elect_protocol().unwrap_or_default().to_owned();
        if self.members.is_empty() {
            (self.state, self.emptied_at) = (State::Empty, step.now);
            return self.store(step);
        }
        self.begin_phase(State::CompletingRebalance, step.now);
        self.answer_waiting(step, Self::join_grant);
    }

    /// Each member votes for its favourite among the protocols that all support. The leader's order breaks a tie.
    fn elect_protocol(&self) -> Option<&str> {
        let offered = self.members.get(&self.leader)?.protocols.iter().map(|protocol| protocol.name.as_str());
        let common: Vec<_> =
            offered.filter(|name| self.members.values().all(|member| member.supports(name))).collect();
        let favourites = self.members.values().filter_map(|member| {
            member.protocols.iter().map(|protocol| protocol.name.as_str()).find(|name| common.contains(name))
        });
        let votes: Vec<_> = favourites.collect();
        common.iter().copied().min_by_key(|name| Reverse(votes.iter().filter(|vote| *vote == name).count()))
    }

    fn join_grant(&self, member_id: &str) -> Grant {
        let members = self.members.iter().take_while(|_| member_id == self.leader);
        let members = members.map(|(id, member)| Subscription {
            member_id: id.clone(),
            instance_id: member.instance_id.clone(),
            metadata: member.metadata(&self.protocol).to_vec(),
        });
        Grant { members: members.collect(), ..self.grant(member_id) }
    }
}

impl Member {
    fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|known| known.name == protocol)
    }

    /// The names of its protocols, each with the topics of a consumer.
    fn offers(&self, protocol_type: &str) -> Vec<(&str, Option<BTreeSet<&str>>)> {
        let offers = self.protocols.iter().map(|Protocol { name, metadata }| {
            let topics =
                consumer::subscribed_topics(metadata).filter(|_| protocol_type == consumer::PROTOCOL_TYPE);
            (name.as_str(), topics.map(BTreeSet::from_iter))
        });
        offers.collect()
    }
}
