//! What a node says about its replicas before a recovery, and the choice of the one that continues a group.
//!
//! ```text
//! request: | lost node u64 ... |
//! answer:  | is linked with a lost node u8 | refuses all of them u8 | groups u32 | group ... |
//! group:   | number u16 | term u32 | flags u8: 1 runs, 2 votes, 4 leads, 8 has entries |
//!          | of the last entry, term u32 | index u64 | sets u32 | (voters u32 | node u64 x voters) x sets |
//! ```
//!
//! An answer to `REMAINS` has one group, whose flags may also have its [`Loss`]: 16 the end, 32 a gap, 48 unknown.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes};

use crate::link::body::{self, Malformed};
use crate::log::entry::EntryId;
use crate::log::remains::Loss;

const RUNS: u8 = 1;
const VOTES: u8 = 2;
const LEADS: u8 = 4;
const HAS_ENTRIES: u8 = 8;
/// The values of the next two bits.
const LOSSES: [Option<Loss>; 4] = [None, Some(Loss::End), Some(Loss::Gap), Some(Loss::Unknown)];
const LOSS_SHIFT: u8 = 4;

/// The least size of a group in an answer.
const GROUP_BYTES: usize = 23;

/// A node's answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Inspection {
    pub(crate) is_linked_with_lost: bool,
    pub(crate) refuses_lost: bool,
    pub(crate) groups: BTreeMap<u16, ReplicaState>,
}

/// A node's part in one group.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct ReplicaState {
    /// The highest term that the node knows, even without a replica.
    pub(crate) term: u32,
    pub(crate) runs: bool,
    /// Its log has reached its fence.
    pub(crate) votes: bool,
    /// A majority answers it.
    pub(crate) leads: bool,
    pub(crate) last: Option<EntryId>,
    pub(crate) loss: Option<Loss>,
    /// The sets of voters in its log: two during a change.
    pub(crate) voters: Vec<BTreeSet<u64>>,
}

/// What a group needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Need {
    Nothing,
    /// It can elect a leader by itself, or its best replica is yet to start.
    Time,
    /// This node must continue it alone.
    Survivor(u64),
}

/// Decides from the replicas of all remaining nodes. The most recent log has every entry that any of them has applied.
pub(crate) fn need_of(replicas: &BTreeMap<u64, &ReplicaState>) -> Need {
    if replicas.values().any(|replica| replica.leads) {
        return Need::Nothing;
    }
    let best = replicas.iter().max_by_key(|(_, replica)| (replica.last, replica.runs));
    let Some((&node, best)) = best.filter(|(_, best)| best.runs) else { return Need::Time };
    let votes = |voter: &&u64| replicas.get(voter).is_some_and(|replica| replica.votes);
    let has_majority = |voters: &BTreeSet<u64>| 2 * voters.iter().filter(votes).count() > voters.len();
    if !best.voters.is_empty() && best.voters.iter().all(has_majority) {
        Need::Time
    } else {
        Need::Survivor(node)
    }
}

impl Inspection {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out: Vec<u8> = vec![self.is_linked_with_lost.into(), self.refuses_lost.into()];
        out.put_u32_le(self.groups.len() as u32);
        for (group, ReplicaState { term, runs, votes, leads, last, loss, voters }) in &self.groups {
            out.put_u16_le(*group);
            out.put_u32_le(*term);
            let flags = [(*runs, RUNS), (*votes, VOTES), (*leads, LEADS), (last.is_some(), HAS_ENTRIES)];
            let loss = LOSSES.iter().position(|known| known == loss).unwrap_or(0) as u8;
            out.put_u8(
                flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).sum::<u8>()
                    | loss << LOSS_SHIFT,
            );
            out.put_u32_le(last.map_or(0, |last| last.term));
            out.put_u64_le(last.map_or(0, |last| last.index));
            out.put_u32_le(voters.len() as u32);
            for set in voters {
                out.put_u32_le(set.len() as u32);
                set.iter().for_each(|node| out.put_u64_le(*node));
            }
        }
        out.into()
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Result<Self, Malformed> {
        let (is_linked_with_lost, refuses_lost) = (bytes.try_get_u8()? == 1, bytes.try_get_u8()? == 1);
        let groups = body::list(&mut bytes, GROUP_BYTES, |bytes| {
            let (group, term, flags) =
                (bytes.try_get_u16_le()?, bytes.try_get_u32_le()?, bytes.try_get_u8()?);
            let [runs, votes, leads, has_entries] =
                [RUNS, VOTES, LEADS, HAS_ENTRIES].map(|flag| flags & flag != 0);
            let last = EntryId { term: bytes.try_get_u32_le()?, index: bytes.try_get_u64_le()? };
            let set = |bytes: &mut Bytes| body::list(bytes, 8, |bytes| Ok(bytes.try_get_u64_le()?));
            let voters = body::list(bytes, 4, set)?.into_iter().map(BTreeSet::from_iter).collect();
            let loss = LOSSES[usize::from(flags >> LOSS_SHIFT) % LOSSES.len()];
            Ok((
                group,
                ReplicaState { term, runs, votes, leads, last: has_entries.then_some(last), loss, voters },
            ))
        })?;
        body::end(&bytes)?;
        Ok(Self { is_linked_with_lost, refuses_lost, groups: groups.into_iter().collect() })
    }
}

/// Reads what a node says about its replicas.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) {
    let read = |bytes: &[u8]| Inspection::decode(Bytes::copy_from_slice(bytes)).ok();
    posthouse_model::fuzzing::round_trip(input, read, Inspection::encode);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn replica(term: u32, index: u64, voters: &[&[u64]]) -> ReplicaState {
        let voters = voters.iter().map(|set| set.iter().copied().collect()).collect();
        ReplicaState {
            term,
            runs: true,
            votes: true,
            leads: false,
            loss: None,
            last: Some(EntryId { term, index }),
            voters,
        }
    }

    /// The nodes are numbered from 1.
    fn need(replicas: &[ReplicaState]) -> Need {
        need_of(&(1..).zip(replicas).collect())
    }

    #[test]
    fn most_recent_log_continues_a_group_without_a_majority() {
        let five: &[&[u64]] = &[&[1, 2, 7, 8, 9]];
        assert_eq!(need(&[replica(3, 10, five), replica(2, 50, five)]), Need::Survivor(1));
        assert_eq!(need(&[replica(3, 10, five), replica(3, 11, five)]), Need::Survivor(2));
        let joint: &[&[u64]] = &[&[1, 2, 9], &[1, 8, 9]];
        assert_eq!(need(&[replica(3, 11, joint), replica(3, 10, joint)]), Need::Survivor(1));
        let empty = ReplicaState { runs: true, ..ReplicaState::default() };
        assert_eq!(need(&[replica(3, 10, &[&[1, 2, 9]]), empty.clone()]), Need::Survivor(1));
        assert_eq!(need(&[empty, ReplicaState::default()]), Need::Survivor(1));
    }

    #[test]
    fn group_with_a_majority_is_left_alone_whatever_an_outdated_replica_says() {
        let (outdated, current) = (replica(1, 5, &[&[1, 8, 9]]), replica(2, 9, &[&[2, 3, 9]]));
        assert_eq!(need(&[outdated.clone(), current.clone(), current.clone()]), Need::Time);
        assert_eq!(need(&[outdated, ReplicaState { leads: true, ..current }]), Need::Nothing);
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..9),
            end in any::<prop::sample::Index>(),
        ) {
            let groups = [(1, replica(3, 9, &[&[1, 2], &[3]])), (2, ReplicaState::default())].into();
            let inspection = Inspection { is_linked_with_lost: false, refuses_lost: true, groups };
            let mut bytes = inspection.encode().to_vec();
            prop_assert_eq!(Inspection::decode(bytes.clone().into()), Ok(inspection));
            changes.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
            bytes.truncate(end.index(bytes.len() + 1));
            let _ = Inspection::decode(bytes.into());
        }
    }
}
