//! Transfers with recurring messages, or scheduled ones of JMS, that no single record can hold. Their copies, removals
//! and renewals are one [commit](crate::commit::courier). The other messages of the transfer take part in it, which
//! keeps their order.
//!
//! Nothing is claimed before the commit is decided, so whatever cannot be moved simply stays.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_queue::removal::moves::stalled::StallReason;
use posthouse_vhosts::commit::parts::{Batch, Part, Place};
use posthouse_vhosts::queue::operations::is_unclaimed;
use posthouse_vhosts::replication::recorder::Places;

use super::Transfer;
use super::group::{Group, count};
use crate::commit::courier::{Courier, Failure, Sender};

/// The commit of a transfer.
pub(super) struct Joint<'a> {
    sender: Sender<'a>,
    /// Where the messages for each target go, or for which place they must wait.
    places: BTreeMap<QueueId, Result<Place, Place>>,
}

impl Joint<'_> {
    fn place_of(&self, queue: QueueId) -> Option<Place> {
        self.places.get(&queue)?.ok()
    }
}

impl<'a> Transfer<'a> {
    /// Makes sure that no failure repeats or omits the entry of a message into one of its targets.
    pub(super) fn exactly_once(&mut self, courier: &'a Courier) {
        self.courier = Some(courier);
    }

    /// Begins a commit if the transfer needs one, and leaves out the messages whose targets cannot take part now.
    pub(super) fn begin_joint(&mut self) -> Option<Joint<'a>> {
        let courier = self.mover.shards.get().and(self.courier)?;
        let targets = || self.groups.iter().flat_map(|group| &group.targets).map(|(queue, _)| queue);
        if !targets().any(|queue| self.source.is_shared_schedule() || self.mover.leader_of(queue).is_some()) {
            return None;
        }
        let joint = courier.sender_for(self.source).map(|sender| {
            let mut places = BTreeMap::new();
            targets().for_each(|queue| _ = places.entry(queue.id).or_insert_with(|| sender.place_of(queue)));
            Joint { sender, places }
        });
        self.absent.extend(joint.iter().flat_map(|it| it.places.values()).filter_map(|it| it.err()));
        for group in std::mem::take(&mut self.groups) {
            let has_places =
                |joint: &Joint<'_>| group.targets.iter().all(|(it, _)| joint.place_of(it.id).is_some());
            match joint.as_ref().is_some_and(has_places) {
                true => self.groups.push_back(group),
                false => self.hold_back_all(group, StallReason::NoLeader),
            }
        }
        self.is_joint = true;
        joint
    }

    /// Commits the groups and the dropped messages, without those for places that fail. Returns how many have left.
    pub(super) fn commit_joint(&mut self, joint: &Joint<'_>, mut groups: Vec<Group>) -> u64 {
        let mut dropped: Vec<Seq> = seqs(&std::mem::take(&mut self.dropped)).collect();
        let moved = loop {
            self.retain_ready(&mut groups, &mut dropped);
            let mut ranges: Vec<_> = groups.iter().flat_map(|group| group.ranges.iter().copied()).collect();
            ranges.extend(dropped.iter().map(|&seq| (seq, seq)));
            if ranges.is_empty() {
                break 0;
            }
            let failed = match joint.sender.commit(self.parts(joint, &groups, &ranges)) {
                Ok(()) => {
                    groups.iter().for_each(|group| _ = self.log(group, None, &Places::default(), None));
                    break count(&ranges);
                }
                Err(Failure::Gone) => continue,
                Err(Failure::Places(failed)) => failed,
                Err(Failure::Deposed) => Vec::new(),
            };
            self.absent.extend(&failed);
            let has_failed = |group: &mut Group| {
                group
                    .targets
                    .iter()
                    .filter_map(|(it, _)| joint.place_of(it.id))
                    .any(|it| failed.contains(&it))
            };
            let held: Vec<_> = groups.extract_if(.., has_failed).collect();
            if held.is_empty() {
                ranges
                    .into_iter()
                    .for_each(|(first, last)| self.stay(first, last, None, StallReason::NoLeader));
                break 0;
            }
            held.into_iter().for_each(|group| self.hold_back_all(group, StallReason::NoLeader));
        };
        self.renewals.clear();
        moved
    }

    /// Takes out the messages that were cancelled, or added twice.
    fn retain_ready(&self, groups: &mut Vec<Group>, dropped: &mut Vec<Seq>) {
        let (mut state, mut seen) = (self.source.lock(), HashSet::new());
        let mut is_ready = |seq| is_unclaimed(&mut state, seq) && seen.insert(seq);
        groups.iter_mut().for_each(|group| _ = group.retain(|seq, _| is_ready(seq)));
        groups.retain(|group| !group.is_empty());
        dropped.retain(|&seq| is_ready(seq));
    }

    /// Divides the groups among their places. The source's part removes `ranges`, and has their renewals.
    fn parts(&self, joint: &Joint<'_>, groups: &[Group], ranges: &[(Seq, Seq)]) -> BTreeMap<Place, Part> {
        let mut parts = BTreeMap::new();
        for group in groups {
            let records = Bytes::copy_from_slice(group.builder.bytes());
            let targets = group.targets.iter().filter_map(|(it, _)| Some((joint.place_of(it.id)?, &**it)));
            for (place, batch) in Batch::by_place(targets, &records, false) {
                parts.entry(place).or_insert_with(Part::of_move).batches.push(batch);
            }
        }
        let (place, renewals) =
            (joint.sender.decider, seqs(ranges).filter_map(|seq| self.renewals.get(&seq)));
        let records =
            Bytes::from(renewals.map(|renewal| renewal.record.bytes()).collect::<Vec<_>>().concat());
        let source = (!records.is_empty()).then_some((place, &**self.source));
        let part = parts.entry(place).or_insert_with(Part::of_move);
        part.batches.extend(Batch::by_place(source.into_iter(), &records, false).into_values());
        part.removals.push((self.source.id.0, ranges.to_vec()));
        parts
    }
}

fn seqs(ranges: &[(Seq, Seq)]) -> impl Iterator<Item = Seq> {
    ranges.iter().flat_map(|&(first, last)| first..=last)
}
