//! The target and the owner of each partition that a group subscribes to.
//!
//! Topics are known by name, as they are to a consumer's code. One that gets another id keeps its owners.

use std::collections::{BTreeMap, BTreeSet};

use super::{MemberNumber, stored};
use crate::groups::{OVERHEAD_BYTES, Partition, Step};
use crate::{ErrorCode, Uuid};

/// The topics that exist.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// Changes when the topics do.
    pub version: u64,
    /// By name.
    pub topics: BTreeMap<String, TopicShape>,
}

/// What a group needs to know of a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicShape {
    /// Its id.
    pub id: Uuid,
    /// How many partitions it has.
    pub partitions: i32,
}

/// A member's partitions of one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Share<'a> {
    /// The topic's name.
    pub topic: &'a str,
    /// The topic's id.
    pub id: Uuid,
    /// In order.
    pub indexes: Vec<i32>,
}

/// The member that may read a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) member: MemberNumber,
    /// The epoch with which it got the partition.
    pub(super) since: i32,
    /// Whether it has been asked to give the partition up.
    pub(super) is_revoking: bool,
}

/// The state of one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Slot {
    pub(super) target: Option<MemberNumber>,
    pub(super) owner: Option<Owner>,
}

impl Slot {
    /// The member whose assignment has the partition.
    pub(super) fn keeper(&self) -> Option<MemberNumber> {
        self.owner.filter(|owner| !owner.is_revoking).map(|owner| owner.member)
    }

    pub(super) fn is_owned_by(&self, member: MemberNumber) -> bool {
        self.owner.is_some_and(|owner| owner.member == member)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Topic {
    /// Without partitions if the topic is deleted or has no subscriber, but still has owners.
    pub(super) shape: TopicShape,
    /// The partitions that have a target or an owner.
    pub(super) slots: BTreeMap<i32, Slot>,
}

impl Topic {
    /// The slots that it has room for.
    fn capacity(&self) -> usize {
        self.slots.len().max(self.shape.partitions as usize)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Partitions(pub(super) BTreeMap<String, Topic>);

impl Partitions {
    pub(super) fn slots(&self) -> impl Iterator<Item = (&str, i32, &Slot)> {
        self.0
            .iter()
            .flat_map(|(name, topic)| topic.slots.iter().map(|(at, slot)| (name.as_str(), *at, slot)))
    }

    pub(super) fn owner(&self, partition: &Partition) -> Option<Owner> {
        self.0.get(&partition.topic)?.slots.get(&partition.index)?.owner
    }

    /// Sorts the partitions by the member that `member_of` picks.
    pub(super) fn shares(
        &self,
        member_of: impl Fn(&Slot) -> Option<MemberNumber>,
    ) -> BTreeMap<MemberNumber, Vec<Share<'_>>> {
        let mut shares = BTreeMap::<_, Vec<Share<'_>>>::new();
        for (topic, Topic { shape, slots }) in &self.0 {
            for (index, member) in slots.iter().filter_map(|(index, slot)| Some((*index, member_of(slot)?))) {
                let shares = shares.entry(member).or_default();
                match shares.last_mut().filter(|share| share.topic == topic) {
                    Some(share) => share.indexes.push(index),
                    None => shares.push(Share { topic, id: shape.id, indexes: vec![index] }),
                }
            }
        }
        shares
    }

    /// The partitions that a member has and keeps.
    pub(super) fn assignment_of(&self, member: MemberNumber) -> Vec<Share<'_>> {
        self.shares(|slot| slot.keeper().filter(|keeper| *keeper == member))
            .remove(&member)
            .unwrap_or_default()
    }

    /// Lets `change` see each partition that has a target or an owner, and stores what it has changed.
    pub(super) fn update(&mut self, step: &mut Step<'_>, mut change: impl FnMut(&str, i32, &mut Slot)) {
        self.0.retain(|name, topic| {
            topic.slots.retain(|index, slot| {
                let before = *slot;
                change(name, *index, slot);
                if *slot != before {
                    stored::put_slot(step, name, *index, *slot);
                }
                *slot != Slot::default()
            });
            if topic.capacity() == 0 {
                stored::put_topic(step, name, None);
            }
            topic.capacity() > 0
        });
    }

    /// Like [`Self::update`], and also for the partitions without a target and an owner.
    pub(super) fn update_all(&mut self, step: &mut Step<'_>, change: impl FnMut(&str, i32, &mut Slot)) {
        for topic in self.0.values_mut() {
            (0..topic.shape.partitions).for_each(|index| _ = topic.slots.entry(index).or_default());
        }
        self.update(step, change);
    }

    pub(super) fn clear(&mut self, step: &mut Step<'_>) {
        self.0.values_mut().for_each(|topic| topic.shape.partitions = 0);
        self.update(step, |_, _, slot| *slot = Slot::default());
    }

    /// Adopts the shapes that the subscribed topics have in a catalog. If any has changed, it returns the members
    /// that own partitions of a topic with a new id. A refusal changes nothing.
    pub(super) fn follow(
        &mut self,
        subscribed: &BTreeSet<&str>,
        catalog: &Catalog,
        step: &mut Step<'_>,
    ) -> Result<Option<BTreeSet<MemberNumber>>, ErrorCode> {
        let unused = self.0.iter().map(|(name, it)| (name.clone(), TopicShape { partitions: 0, ..it.shape }));
        let mut shapes: BTreeMap<_, _> = unused.collect();
        shapes.extend(
            subscribed.iter().filter_map(|name| Some((name.to_string(), *catalog.topics.get(*name)?))),
        );
        shapes.retain(|name, shape| {
            self.0.get(name).map_or(shape.partitions > 0, |known| known.shape != *shape)
        });
        if shapes.is_empty() {
            return Ok(None);
        }
        let growth = shapes.iter().map(|(name, shape)| {
            let before = self.0.get(name).map_or(0, |known| weigh(step.group, name, known.capacity()));
            weigh(step.group, name, shape.partitions as usize).saturating_sub(before)
        });
        step.reserve(growth.sum())?;
        let mut outdated = BTreeSet::new();
        for (name, shape) in shapes {
            stored::put_topic(step, &name, Some(shape));
            let topic = self.0.entry(name).or_default();
            if std::mem::replace(&mut topic.shape, shape).id != shape.id {
                outdated.extend(topic.slots.values().filter_map(Slot::keeper));
            }
        }
        Ok(Some(outdated))
    }

    pub(super) fn bytes(&self, group: &str) -> usize {
        self.0.iter().map(|(name, topic)| weigh(group, name, topic.capacity())).sum()
    }
}

fn weigh(group: &str, topic: &str, slots: usize) -> usize {
    (1 + slots) * (OVERHEAD_BYTES / 2 + group.len() + topic.len())
}
