//! Decides which transactions count in a backup or a standby, whose streams are cut at different moments.
//!
//! Each stream has a *mark*, a *cutoff* and an end. All marks are before all cutoffs, and those before all ends. A
//! transaction counts if it was decided before its coordinator's cutoff: all its records and offsets are then before
//! the ends. Any other has ended nowhere before a mark, so it can be undone.
//!
//! A coordinator may have forgotten a complete transaction before its mark. The transaction has then ended before all
//! cutoffs, whereas that of a producer which is too new for the table ends after them.

use std::collections::{BTreeMap, BTreeSet};

use crate::groups::history::{Action, History};
use crate::table::{Entry, TableError};
use crate::transactions::{KIND, Transactions};

/// Identifies a transaction, whatever its producer's epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TransactionId {
    /// The id of its producer.
    pub producer: u64,
    /// See [`Transaction::serial`](crate::transactions::Transaction::serial).
    pub serial: u64,
}

/// The table of a coordinator.
#[derive(Default, Debug)]
pub struct CopiedTable {
    /// Its entries at the mark, in the order of their keys.
    pub entries: Vec<Entry>,
    /// Its changes from there to the cutoff.
    pub before_cutoff: Vec<Entry>,
    /// And from there to the end.
    pub after_cutoff: Vec<Entry>,
}

/// Records whose transaction has ended in their partition after its mark.
#[derive(Clone, Copy, Debug)]
pub struct EndedRecords {
    /// The transaction.
    pub transaction: TransactionId,
    /// See [`Offset::stream`](crate::groups::Offset::stream).
    pub stream: u64,
    /// The offset of the first.
    pub first: u64,
    /// Whether the transaction has ended before the cutoff of the partition.
    pub is_early: bool,
}

/// For each producer, the serial up to which its transactions keep their outcomes. The later ones are aborted.
#[derive(Default, Debug)]
pub struct Kept(BTreeMap<u64, u64>);

impl Kept {
    /// Decides on all transactions of a copy.
    ///
    /// # Errors
    /// An entry is of another version, or malformed.
    pub fn of(tables: &[CopiedTable], ended: &[EndedRecords]) -> Result<Self, TableError> {
        let (mut kept, mut untold, mut offsets) = (Self::default(), BTreeMap::new(), Vec::new());
        let mut told: BTreeMap<TransactionId, BTreeSet<Vec<u8>>> = BTreeMap::new();
        ended.iter().for_each(|it| {
            _ = told.entry(it.transaction).or_default().insert(it.stream.to_le_bytes().to_vec())
        });
        let mut ended_early = Vec::from_iter(ended.iter().filter(|it| it.is_early).map(|it| it.transaction));
        let mut known = BTreeSet::new();
        for table in tables {
            let (mut history, early) = (History::default(), table.entries.len() + table.before_cutoff.len());
            for (place, entry) in table.entries.iter().chain(table.changes()).enumerate() {
                match history.follow(entry)? {
                    Some((id, Action::Proposes(offset))) => offsets.push((id, offset)),
                    Some((id, Action::Ends)) => {
                        told.entry(id).or_default().insert(entry.0.clone());
                        ended_early.extend((place < early).then_some(id));
                    }
                    _ if entry.1.is_empty() => {}
                    _ => {
                        for decided in Transactions::load(std::slice::from_ref(entry))?.decided() {
                            known.insert(decided.0.producer);
                            match decided {
                                (id, _) if place < early => kept.add(id),
                                (id, Some(participants)) => _ = untold.insert(id, participants),
                                _ => {}
                            }
                        }
                    }
                }
            }
        }
        ended_early.into_iter().filter(|id| !known.contains(&id.producer)).for_each(|id| kept.add(id));
        untold
            .iter_mut()
            .for_each(|(id, count)| *count = count.saturating_sub(told.get(id).map_or(0, BTreeSet::len)));
        // Records that a kept transaction has consumed must stay too, or they would be produced and consumed again.
        loop {
            let mut read = BTreeMap::<u64, u64>::new();
            for (_, offset) in offsets.iter().filter(|(id, _)| kept.has(*id)) {
                let next = read.entry(offset.stream).or_default();
                *next = offset.next.max(0).unsigned_abs().max(*next);
            }
            let consumed =
                ended.iter().filter(|it| read.get(&it.stream).is_some_and(|next| it.first < *next));
            // A consumer of uncommitted records proves nothing, so the copy must show that it has all parts.
            let is_whole = |id: TransactionId| {
                let mut up_to = untold.range(TransactionId { serial: 0, ..id }..=id);
                untold.contains_key(&id) && up_to.all(|(_, participants)| *participants == 0)
            };
            match consumed.map(|it| it.transaction).rfind(|&id| !kept.has(id) && is_whole(id)) {
                Some(id) => kept.add(id),
                None => return Ok(kept),
            }
        }
    }

    fn add(&mut self, TransactionId { producer, serial }: TransactionId) {
        let last = self.0.entry(producer).or_default();
        *last = serial.max(*last);
    }

    /// Whether a transaction keeps its outcome.
    pub fn has(&self, id: TransactionId) -> bool {
        self.0.get(&id.producer).is_some_and(|last| id.serial <= *last)
    }
}

impl CopiedTable {
    fn changes(&self) -> impl Iterator<Item = &Entry> {
        self.before_cutoff.iter().chain(&self.after_cutoff)
    }

    /// Returns the changes to make to its entries, in order. A coordinator that loads the result completes the kept
    /// transactions. If the copy `is_behind` its original, all producers are fenced: one that went on could commit a
    /// transaction whose first records are missing.
    ///
    /// # Errors
    /// An entry is of another version, or malformed.
    pub fn amendments(&self, kept: &Kept, is_behind: bool) -> Result<Vec<Entry>, TableError> {
        let is_of_producer = |(key, _): &&Entry| key.first() == Some(&KIND);
        let mut changes: Vec<_> = self.before_cutoff.iter().filter(is_of_producer).cloned().collect();
        if is_behind {
            let latest: BTreeMap<_, _> =
                self.entries.iter().filter(is_of_producer).chain(&changes).cloned().collect();
            let latest: Vec<_> = latest.into_iter().filter(|(_, value)| !value.is_empty()).collect();
            let mut transactions = Transactions::load(&latest)?;
            transactions.fence_all();
            changes.append(&mut transactions.take_changes());
        }
        let mut history = History::default();
        self.entries.iter().try_for_each(|entry| history.follow(entry).map(drop))?;
        for entry in self.changes() {
            changes.extend(history.follow(entry)?.filter(|(id, _)| kept.has(*id)).map(|_| entry.clone()));
        }
        Ok(changes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::groups::{Caller, Groups, Offset, Partition};
    use crate::transactions::{Participant, Transaction};

    /// Returns a transaction of a new producer, and the changes that commit it.
    fn decided(producer: u64, participants: &[Participant]) -> (Transaction, Vec<Entry>) {
        let (mut all, name) = (Transactions::default(), producer.to_string());
        let producer = all.init(&name, (1000, None), producer, 1).unwrap();
        let transaction = all.add(&name, producer, participants, 1).unwrap();
        all.end(&name, producer, true, 1).unwrap();
        (transaction, all.take_changes())
    }

    #[test]
    fn transaction_of_a_forgotten_id_is_kept() {
        let transaction = TransactionId { producer: 1, serial: 1 };
        let late = decided(1, &[Participant::Stream("a".to_owned())]).1;
        for (after_cutoff, is_early, expected) in
            [(vec![], true, true), (vec![], false, false), (late, true, false)]
        {
            let table = CopiedTable { after_cutoff, ..CopiedTable::default() };
            let ended = EndedRecords { transaction, stream: 7, first: 0, is_early };
            assert_eq!(Kept::of(&[table], &[ended]).unwrap().has(transaction), expected);
        }
    }

    #[test]
    fn late_transaction_is_kept_if_a_kept_one_has_consumed_it_and_all_its_parts_are_there() {
        let late = TransactionId { producer: 1, serial: 1 };
        let ended =
            [7, 8].map(|stream| EndedRecords { transaction: late, stream, first: 5, is_early: false });
        for (next, parts, expected) in [(6, 2, true), (5, 2, false), (6, 1, false)] {
            let (_, after_cutoff) = decided(1, &["a", "b"].map(|name| Participant::Stream(name.to_owned())));
            let (reader, mut before_cutoff) = decided(2, &[Participant::Group("g".to_owned())]);
            let (mut groups, partition) = (Groups::default(), Partition { topic: "a".to_owned(), index: 0 });
            groups.begin_transaction("g", reader, 1).unwrap();
            let offsets = vec![(partition, Offset { next, stream: 7, ..Offset::default() })];
            groups.commit("g", (Caller::OUTSIDER, Some(reader.producer)), offsets, 1).unwrap();
            before_cutoff.append(&mut groups.take_effects().changes);
            let table = CopiedTable { entries: Vec::new(), before_cutoff, after_cutoff };
            assert_eq!(Kept::of(&[table], &ended[..parts]).unwrap().has(late), expected);
        }
    }
}
