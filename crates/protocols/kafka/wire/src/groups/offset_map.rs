//! Offsets by partition, in little memory: most groups are abandoned ones that wait for the end of their retention.

use super::{OVERHEAD_BYTES, Offset, Partition};

/// The memory of an offset's entry in the table, beside its texts.
const ENTRY_BYTES: usize = 128;

/// Offsets in the order of their partitions. No topic is empty.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct OffsetMap(Vec<Topic>);

#[derive(Debug, PartialEq, Eq)]
struct Topic {
    name: Box<str>,
    slots: Vec<Slot>,
}

/// An [`Offset`] with the number of its partition.
#[derive(Debug, PartialEq, Eq)]
struct Slot {
    index: i32,
    leader_epoch: i32,
    next: i64,
    stream: u64,
    committed_at: u64,
    /// The metadata and the time of expiry, which few offsets have.
    rare: Option<Box<(String, Option<u64>)>>,
}

impl Slot {
    fn offset(&self) -> Offset {
        let Self { leader_epoch, next, stream, committed_at, .. } = *self;
        let (metadata, expires_at) = self.rare.as_deref().cloned().unwrap_or_default();
        Offset { next, leader_epoch, metadata, stream, committed_at, expires_at }
    }
}

impl OffsetMap {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, partition: &Partition) -> Option<Offset> {
        self.find(partition).map(|(topic, slot)| self.0[topic].slots[slot].offset())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Partition, Offset)> {
        self.0.iter().flat_map(|Topic { name, slots }| {
            slots.iter().map(|slot| (Partition { topic: name.to_string(), index: slot.index }, slot.offset()))
        })
    }

    pub(super) fn insert(&mut self, Partition { topic, index }: Partition, offset: Offset) {
        let Offset { next, leader_epoch, metadata, stream, committed_at, expires_at } = offset;
        let rare = (!metadata.is_empty() || expires_at.is_some()).then(|| Box::new((metadata, expires_at)));
        let slot = Slot { index, leader_epoch, next, stream, committed_at, rare };
        match self.place_of(&topic) {
            Ok(place) => {
                let slots = &mut self.0[place].slots;
                match slots.binary_search_by_key(&index, |slot| slot.index) {
                    Ok(place) => slots[place] = slot,
                    Err(place) => insert_tightly(slots, place, slot),
                }
            }
            Err(place) => insert_tightly(&mut self.0, place, Topic { name: topic.into(), slots: vec![slot] }),
        }
    }

    /// Returns whether the partition had an offset.
    pub(super) fn remove(&mut self, partition: &Partition) -> bool {
        let Some((topic, slot)) = self.find(partition) else { return false };
        self.0[topic].slots.remove(slot);
        if self.0[topic].slots.is_empty() {
            self.0.remove(topic);
        }
        true
    }

    pub(super) fn retain(&mut self, mut stays: impl FnMut(&Partition, &Offset) -> bool) {
        self.0.retain_mut(|Topic { name, slots }| {
            let mut partition = Partition { topic: name.to_string(), index: 0 };
            slots.retain(|slot| {
                partition.index = slot.index;
                stays(&partition, &slot.offset())
            });
            !slots.is_empty()
        });
    }

    /// What the offsets count for in [`MAX_BYTES`](super::MAX_BYTES).
    pub(super) fn bytes(&self, group: &str) -> usize {
        let topics = self.0.iter().map(|Topic { name, slots }| {
            let metadata = slots.iter().filter_map(|slot| slot.rare.as_ref()).map(|rare| rare.0.len());
            slots.len() * (OVERHEAD_BYTES + group.len() + name.len()) + metadata.sum::<usize>()
        });
        topics.sum()
    }

    /// The memory that the offsets take here and in the table.
    pub(super) fn memory_bytes(&self, group: &str) -> usize {
        let topics = self.0.iter().map(|Topic { name, slots }| {
            let rare = slots.iter().filter_map(|slot| slot.rare.as_deref());
            let rare: usize = rare.map(|rare| size_of_val(rare) + 2 * rare.0.len()).sum();
            let entries = slots.len() * (ENTRY_BYTES + group.len() + name.len());
            size_of::<Topic>() + name.len() + slots.capacity() * size_of::<Slot>() + entries + rare
        });
        topics.sum()
    }

    fn place_of(&self, topic: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|known| (*known.name).cmp(topic))
    }

    fn find(&self, partition: &Partition) -> Option<(usize, usize)> {
        let topic = self.place_of(&partition.topic).ok()?;
        Some((topic, self.0[topic].slots.binary_search_by_key(&partition.index, |slot| slot.index).ok()?))
    }
}

/// Grows a full vector by an eighth instead of doubling it.
fn insert_tightly<T>(all: &mut Vec<T>, place: usize, new: T) {
    if all.len() == all.capacity() {
        all.reserve_exact(1 + all.len() / 8);
    }
    all.insert(place, new);
}
