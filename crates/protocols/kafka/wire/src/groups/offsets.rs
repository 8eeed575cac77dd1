//! The offsets of one group: those that are committed, and those that wait for the end of a transaction.

use std::collections::BTreeMap;

use super::offset_map::OffsetMap;
use super::{OVERHEAD_BYTES, Step, stored};
use crate::ErrorCode;
use crate::transactions::{Producer, Transaction};

/// How long an ended transaction is remembered, so that late requests of its coordinator are recognized.
const ENDED_RETENTION_MS: u64 = 3_600_000;
/// From so many producers on, a new one displaces the producer whose transaction has ended first.
const MAX_PRODUCERS: usize = 2_000;
/// The memory of a [`Participation`] here and in the table, beside the group's name.
const PARTICIPATION_BYTES: usize = 224;

/// A partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partition {
    /// The topic's name.
    pub topic: String,
    /// The partition's number.
    pub index: i32,
}

/// Where a group continues in a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offset {
    /// The next offset to read.
    pub next: i64,
    /// The epoch of the partition's leader at the last record that was read, or -1.
    pub leader_epoch: i32,
    /// The client's own text.
    pub metadata: String,
    /// The identity of the partition's stream. The offset does not apply to another stream of the same name.
    pub stream: u64,
    /// When it was committed.
    pub committed_at: u64,
    /// When it expires unless a member uses it, if the client has chosen that.
    pub expires_at: Option<u64>,
}

/// The latest transaction of a producer in this group.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Participation {
    pub(super) transaction: Transaction,
    /// None while it is open.
    pub(super) ended_at: Option<u64>,
    pub(super) offsets: OffsetMap,
}

/// The offsets of a group.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Offsets {
    pub(super) committed: OffsetMap,
    /// By producer id.
    pub(super) transactions: BTreeMap<u64, Participation>,
}

impl Offsets {
    /// The committed offset in a partition.
    pub fn get(&self, partition: &Partition) -> Option<Offset> {
        self.committed.get(partition)
    }

    /// All committed offsets, in the order of their partitions.
    pub fn committed(&self) -> impl Iterator<Item = (Partition, Offset)> {
        self.committed.iter()
    }

    /// Whether an open transaction may still change the offset in a partition.
    pub fn is_unstable(&self, partition: &Partition) -> bool {
        self.transactions.values().any(|open| open.offsets.get(partition).is_some())
    }

    pub(super) fn is_unused(&self) -> bool {
        self.committed.is_empty() && self.transactions.is_empty()
    }

    /// The transactions that may commit offsets.
    pub fn open_transactions(&self) -> Vec<Transaction> {
        self.transactions
            .values()
            .filter(|known| known.ended_at.is_none())
            .map(|open| open.transaction)
            .collect()
    }

    pub(super) fn bytes(&self, group: &str) -> usize {
        let transactions =
            self.transactions.values().map(|it| OVERHEAD_BYTES + group.len() + it.offsets.bytes(group));
        self.committed.bytes(group) + transactions.sum::<usize>()
    }

    pub(super) fn memory_bytes(&self, group: &str) -> usize {
        let of = |it: &Participation| PARTICIPATION_BYTES + group.len() + it.offsets.memory_bytes(group);
        self.committed.memory_bytes(group) + self.transactions.values().map(of).sum::<usize>()
    }

    pub(super) fn commit(
        &mut self,
        producer: Option<Producer>,
        mut offsets: Vec<(Partition, Offset)>,
        step: &mut Step<'_>,
    ) -> Result<(), ErrorCode> {
        self.order(producer, &mut offsets);
        let target = match producer {
            None => &mut self.committed,
            Some(producer) => match self.transactions.get_mut(&producer.id) {
                Some(known) if producer.epoch < known.transaction.producer.epoch => {
                    return Err(ErrorCode::InvalidProducerEpoch);
                }
                Some(open) if open.transaction.producer == producer && open.ended_at.is_none() => {
                    &mut open.offsets
                }
                _ => return Err(ErrorCode::InvalidTxnState),
            },
        };
        let growth = offsets.iter().map(|(partition, offset)| {
            let before = target.get(partition).map_or(0, |known| weigh(step.group, partition, &known));
            weigh(step.group, partition, offset).saturating_sub(before)
        });
        step.reserve(growth.sum())?;
        for (partition, offset) in offsets {
            stored::put_offset(step, producer.map(|producer| producer.id), &partition, Some(&offset));
            target.insert(partition, offset);
        }
        Ok(())
    }

    /// The offset that was written last counts, whenever its transaction ends. This makes their times show the order.
    fn order(&self, producer: Option<Producer>, offsets: &mut [(Partition, Offset)]) {
        let is_rival =
            |it: &&Participation| !it.offsets.is_empty() && Some(it.transaction.producer) != producer;
        let rivals: Vec<_> = self.transactions.values().filter(is_rival).collect();
        for (partition, offset) in offsets {
            let pending = rivals
                .iter()
                .filter_map(|it| Some(it.offsets.get(partition)?.committed_at.saturating_add(1)));
            let committed = producer.and_then(|_| Some(self.committed.get(partition)?.committed_at));
            offset.committed_at = pending.chain(committed).fold(offset.committed_at, u64::max);
        }
    }

    pub(super) fn begin(&mut self, transaction: Transaction, step: &mut Step<'_>) -> Result<(), ErrorCode> {
        match self.transactions.get(&transaction.producer.id) {
            Some(known) if known.transaction == transaction && known.ended_at.is_none() => return Ok(()),
            Some(known) if known.transaction.serial >= transaction.serial => {
                return Err(ErrorCode::ProducerFenced);
            }
            Some(_) => {}
            None => self.make_room_for_producer(step)?,
        }
        self.replace(transaction, None, step);
        Ok(())
    }

    pub(super) fn end(&mut self, transaction: Transaction, is_commit: bool, step: &mut Step<'_>) {
        let known = self.transactions.get(&transaction.producer.id).map(|known| known.transaction.serial);
        // A transaction that a full coordinator has refused must not take room by its end.
        let is_refused = known.is_none() && self.make_room_for_producer(step).is_err();
        if is_refused || known > Some(transaction.serial) {
            return;
        }
        let offsets = self.replace(transaction, Some(step.now), step);
        for (partition, offset) in offsets.iter().filter(|_| is_commit && known == Some(transaction.serial)) {
            // Even if it is replaced at once: a backup may have this transaction, and lack the later offset.
            stored::put_offset(step, None, &partition, Some(&offset));
            match self.committed.get(&partition).filter(|known| known.committed_at > offset.committed_at) {
                Some(later) => stored::put_offset(step, None, &partition, Some(&later)),
                None => self.committed.insert(partition, offset),
            }
        }
    }

    fn make_room_for_producer(&mut self, step: &mut Step<'_>) -> Result<(), ErrorCode> {
        // Ended transactions must not take the room that members and offsets need.
        let is_crowded = self.transactions.len() >= MAX_PRODUCERS.min(step.room / (8 * OVERHEAD_BYTES));
        let ended = self.transactions.iter().filter_map(|(id, known)| Some((known.ended_at?, *id)));
        let Some((_, id)) = ended.take_while(|_| is_crowded).min() else {
            return step.reserve(OVERHEAD_BYTES + step.group.len());
        };
        self.transactions.remove(&id);
        stored::put_participation(step, id, None);
        Ok(())
    }

    /// Makes a transaction the latest of its producer. Returns the offsets that were waiting.
    fn replace(&mut self, transaction: Transaction, ended_at: Option<u64>, step: &mut Step<'_>) -> OffsetMap {
        let (id, latest) =
            (transaction.producer.id, Participation { transaction, ended_at, offsets: OffsetMap::default() });
        stored::put_participation(step, id, Some(&latest));
        let offsets = self.transactions.insert(id, latest).map(|former| former.offsets).unwrap_or_default();
        offsets.iter().for_each(|(partition, _)| stored::put_offset(step, Some(id), &partition, None));
        offsets
    }

    pub(super) fn remove(&mut self, partition: &Partition, step: &mut Step<'_>) {
        if self.committed.remove(partition) {
            stored::put_offset(step, None, partition, None);
        }
    }

    pub(super) fn retain(&mut self, step: &mut Step<'_>, mut stays: impl FnMut(&Partition, &Offset) -> bool) {
        self.committed.retain(|partition, offset| {
            let stays = stays(partition, offset);
            if !stays {
                stored::put_offset(step, None, partition, None);
            }
            stays
        });
    }

    pub(super) fn forget_ended_transactions(&mut self, step: &mut Step<'_>) {
        let now = step.now;
        let is_old = |ended_at: u64| now >= ended_at + ENDED_RETENTION_MS;
        for (id, _) in self.transactions.extract_if(.., |_, known| known.ended_at.is_some_and(is_old)) {
            stored::put_participation(step, id, None);
        }
    }
}

fn weigh(group: &str, partition: &Partition, offset: &Offset) -> usize {
    OVERHEAD_BYTES + group.len() + partition.topic.len() + offset.metadata.len()
}
