//! Pins: a group of JMS stays with its consumer even while that holds none of its messages.
//!
//! Ownership alone would not keep two workers apart: `receive()` acknowledges before the work begins, and STOMP's
//! default is not to acknowledge at all. A pin binds only the consumers of one [`Team`], so that a message never waits
//! for a consumer whose selector excludes it.

use std::collections::BTreeMap;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::take_or_pass::GETTER;
use super::{Claim, Group, GroupId, Groups, Label, Team};
use crate::delivery::consumers::ConsumerId;

/// Pins of a queue at most. The one that was not used for the longest time makes room.
const PINS_MAX: usize = 10_000;

#[derive(Clone, Default, Debug)]
pub(super) struct Pins {
    /// The consumer of each group, and the tick of its last use.
    keepers: HashMap<(Team, GroupId), (ConsumerId, u64), FixedState>,
    by_use: BTreeMap<u64, (Team, GroupId)>,
    /// The tick at which each consumer got its newest group.
    served: BTreeMap<ConsumerId, u64>,
    tick: u64,
    /// Who may get the free groups that the taker meets.
    pub(super) peers: Vec<ConsumerId>,
}

impl Pins {
    pub(super) fn memory_bytes(&self) -> usize {
        self.keepers.capacity() * size_of::<(Team, GroupId, ConsumerId, u64)>()
            + self.by_use.len() * size_of::<(u64, Team, GroupId)>() * 3 / 2
    }
}

impl Groups {
    pub(super) fn keeper(&self, team: Team, group: GroupId) -> Option<ConsumerId> {
        self.pins.as_ref()?.keepers.get(&(team, group)).map(|&(keeper, _)| keeper)
    }

    /// Returns who of a team may take a group's next message.
    pub(super) fn claim(&self, team: Team, group: GroupId) -> Claim {
        let state = self.groups.get(&group).copied().unwrap_or_default();
        Group { keeper: self.keeper(team, group), ..state }.claim()
    }

    /// The same for the taker's team, after pinning a free group to the peer whose turn it is. Otherwise the first
    /// consumer to look at a backlog would keep all its groups.
    pub(super) fn assign(&mut self, group: GroupId) -> Claim {
        let claim = self.claim(self.taker.team, group);
        let next =
            |pins: &Pins| pins.peers.iter().copied().min_by_key(|&peer| (pins.served.get(&peer), peer));
        let Some(peer) = self.pins.as_ref().filter(|_| claim == Claim::Anybody).and_then(next) else {
            return claim;
        };
        self.pin(self.taker.team, group, peer);
        Claim::Only(peer)
    }

    /// Renews or ends the pin of a group whose message the taker has got.
    pub(super) fn note_use(&mut self, Label { group, closes }: Label) {
        match self.taker.consumer {
            _ if closes => self.unpin(self.taker.team, group),
            Some(consumer) if consumer != GETTER => self.pin(self.taker.team, group, consumer),
            _ => {}
        }
    }

    pub(super) fn pin(&mut self, team: Team, group: GroupId, consumer: ConsumerId) {
        let Some(pins) = &mut self.pins else { return };
        pins.tick += 1;
        pins.by_use.insert(pins.tick, (team, group));
        if let Some((keeper, used)) = pins.keepers.insert((team, group), (consumer, pins.tick)) {
            pins.by_use.remove(&used);
            if keeper == consumer {
                return;
            }
        }
        pins.served.insert(consumer, pins.tick);
        if let Some(&(team, oldest)) = pins.by_use.values().next().filter(|_| pins.by_use.len() > PINS_MAX) {
            self.unpin(team, oldest);
        }
        self.note_keeper(team, group, Some(consumer));
    }

    /// Ends the pins of the consumers that will take no more.
    pub(crate) fn unpin_where(&mut self, has_left: impl Fn(ConsumerId) -> bool) {
        let Some(pins) = &mut self.pins else { return };
        if pins.served.extract_if(.., |&consumer, _| has_left(consumer)).count() == 0 {
            return;
        }
        let ended = pins.keepers.iter().filter(|(_, (keeper, _))| has_left(*keeper));
        for (team, group) in ended.map(|(&key, _)| key).collect::<Vec<_>>() {
            self.unpin(team, group);
        }
    }

    fn unpin(&mut self, team: Team, group: GroupId) {
        let Some(pins) = &mut self.pins else { return };
        if let Some((_, used)) = pins.keepers.remove(&(team, group)) {
            pins.by_use.remove(&used);
            self.note_keeper(team, group, None);
            self.freed = true;
        }
    }

    fn note_keeper(&mut self, team: Team, group: GroupId, keeper: Option<ConsumerId>) {
        if let Some(state) = self.groups.get_mut(&group).filter(|_| team.is_none()) {
            let before = *state;
            state.keeper = keeper;
            self.move_heads(group, before, Group { keeper, ..before });
        }
    }
}
