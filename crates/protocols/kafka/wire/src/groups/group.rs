//! One group, whichever protocol its members speak.

use std::collections::BTreeSet;

use super::modern::{self, ModernGroup};
use super::{Join, Membership, OVERHEAD_BYTES, Offsets, Settings, State, Step, Ticket, consumer};
use crate::ErrorCode;

/// How long a group is listed that has neither members nor offsets.
const ABANDONED_AFTER_MS: u64 = 600_000;
/// The memory of a group without members and offsets, here and in the table, beside its name.
const GROUP_BYTES: usize = 704;
/// The memory of the first nodes of the maps that a group with members has.
const MAPS_BYTES: usize = 2_048;

/// A consumer group.
#[derive(Debug, Default)]
pub struct Group {
    /// Its members while it is classic.
    pub membership: Membership,
    /// Its members while the coordinator assigns their partitions. `membership` is then unused.
    pub modern: Option<Box<ModernGroup>>,
    /// Its offsets.
    pub offsets: Offsets,
    /// As in Kafka, they may be set before it has members, and outlast its deletion.
    pub settings: Settings,
    /// Its share of the coordinator's bytes.
    pub(super) bytes: usize,
    /// Its share of the coordinator's memory.
    pub(super) memory_bytes: usize,
}

impl Group {
    /// Whether clients see it. Otherwise it only remembers settings, transactions, or ids of future members.
    pub fn is_listed(&self) -> bool {
        !self.protocol_type().is_empty() || !self.offsets.committed.is_empty()
    }

    /// Kafka's name for its protocol.
    pub fn type_name(&self) -> &'static str {
        if self.modern.is_some() { "consumer" } else { "classic" }
    }

    /// What its members are, such as `consumer` or `connect`. Empty for a group that only stores offsets.
    pub fn protocol_type(&self) -> &str {
        if self.modern.is_some() { consumer::PROTOCOL_TYPE } else { self.membership.protocol_type() }
    }

    /// Its phase.
    pub fn state(&self) -> State {
        self.modern.as_ref().map_or(self.membership.state(), |modern| modern.state())
    }

    pub(super) fn join(&mut self, join: Join, ticket: Ticket, step: &mut Step<'_>) -> Result<(), ErrorCode> {
        join.check()?;
        self.downgrade_if(|modern| modern.members().is_empty(), step);
        let Some(modern) = &mut self.modern else { return self.membership.join(join, ticket, step) };
        modern.join(&join, step).map(|grant| step.effects.answers.push((ticket, Ok(grant))))
    }

    pub(super) fn downgrade_if(&mut self, is_due: fn(&ModernGroup) -> bool, step: &mut Step<'_>) {
        if let Some(modern) = self.modern.take_if(|modern| is_due(modern)) {
            self.membership = modern.downgrade(step);
        }
    }

    /// Its offsets, with the topics that members subscribe to unless those are unknown.
    pub(super) fn offsets_and_topics(&mut self) -> (&mut Offsets, Option<BTreeSet<&str>>) {
        let topics = self.modern.as_ref().map(|modern| modern.topics()).or_else(|| self.membership.topics());
        (&mut self.offsets, topics)
    }

    pub(super) fn emptied_at(&self) -> u64 {
        self.modern.as_ref().map_or(self.membership.emptied_at, |modern| modern.emptied_at)
    }

    pub(super) fn next_deadline(&self) -> u64 {
        self.modern.as_ref().map_or_else(|| self.membership.next_deadline(), |modern| modern.next_deadline())
    }

    pub(super) fn is_abandoned(&self, now: u64) -> bool {
        let is_empty = self.state() == State::Empty && self.membership.invited.is_empty();
        is_empty
            && self.is_listed()
            && self.offsets.is_unused()
            && now >= self.emptied_at() + ABANDONED_AFTER_MS
    }

    /// Forgets that a group without members has had any.
    pub(super) fn erase(&mut self, step: &mut Step<'_>) {
        match self.modern.take() {
            Some(_) => modern::stored::put_group(step, None),
            None => self.membership.erase(step),
        }
    }

    pub(super) fn is_unused(&self) -> bool {
        let has_no_members = self.modern.is_none() && self.membership.is_unused();
        has_no_members && self.offsets.is_unused() && self.settings == Settings::default()
    }

    /// Updates its shares.
    pub(super) fn measure(&mut self, name: &str) {
        // A map that has lost its last entry still has a node.
        let Membership { members, invited, .. } = &mut self.membership;
        if members.is_empty() && invited.is_empty() {
            (*members, *invited) = Default::default();
        }
        let maps = if self.modern.is_some() { 2 } else { usize::from(!members.is_empty()) };
        self.bytes = self.weigh(name);
        let twice = name.len() + self.bytes - OVERHEAD_BYTES - self.offsets.bytes(name);
        self.memory_bytes = GROUP_BYTES + maps * MAPS_BYTES + 2 * twice + self.offsets.memory_bytes(name);
    }

    pub(super) fn shift_timeouts(&mut self, by_ms: i64) {
        let Membership { members, invited, phase_deadline, .. } = &mut self.membership;
        let classic = members.values_mut().map(|member| &mut member.deadline).chain(invited.values_mut());
        let modern = self.modern.iter_mut().flat_map(|modern| modern.timers());
        for time in classic.chain([phase_deadline]).chain(modern) {
            *time = time.saturating_add_signed(by_ms);
        }
    }

    pub(super) fn weigh(&self, name: &str) -> usize {
        let members = self.modern.as_ref().map_or_else(|| self.membership.bytes(name), |it| it.bytes(name));
        let settings = if self.settings == Settings::default() { 0 } else { OVERHEAD_BYTES + name.len() };
        OVERHEAD_BYTES + members + self.offsets.bytes(name) + settings
    }
}
