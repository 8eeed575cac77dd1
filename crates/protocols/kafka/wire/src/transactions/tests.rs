//! The rules of the coordinator of transactions, and a simulation in which groups are the participants.

use super::*;
use crate::copies::{CopiedTable, Kept};
use crate::groups::{Caller, Groups, Offset, Partition};
use crate::table::testing::{Dice, Table, seeds};

const TIMEOUT_MS: i32 = 1_000;
const NEW: (i32, Option<Producer>) = (TIMEOUT_MS, None);

fn stream() -> [Participant; 1] {
    [Participant::Stream("s".to_owned())]
}

fn producer(epoch: u16) -> Producer {
    Producer { id: 7, epoch }
}

/// The id "x" with producer 7 in epoch 0, whose transaction began at time 0.
fn ongoing() -> Transactions {
    let mut all = Transactions::default();
    assert_eq!(all.init("x", NEW, 7, 0), Ok(producer(0)));
    all.add("x", producer(0), &stream(), 0).unwrap();
    all
}

/// Completes the one decision, and returns its epoch and whether it commits.
fn complete(all: &mut Transactions) -> (u16, bool) {
    let [decision] = &all.take_decisions()[..] else { panic!("expected one decision") };
    assert_eq!(decision.participants, stream());
    all.complete(decision, 9, 0);
    (decision.transaction.producer.epoch, decision.is_commit)
}

#[test]
fn end_may_be_repeated_but_not_changed() {
    let mut all = ongoing();
    for _ in 0..2 {
        assert_eq!(all.end("x", producer(0), true, 0), Ok(()));
    }
    assert_eq!(all.add("x", producer(0), &stream(), 0), Err(ErrorCode::ConcurrentTransactions));
    assert_eq!(all.init("x", NEW, 8, 0), Err(ErrorCode::ConcurrentTransactions));
    all.expire(u64::MAX - 1);
    assert_eq!(complete(&mut all), (0, true));
    assert_eq!(all.end("x", producer(0), true, 0), Ok(()));
    assert_eq!(all.end("x", producer(0), false, 0), Err(ErrorCode::InvalidTxnState));
    assert_eq!(all.add("x", producer(0), &stream(), 0).unwrap().serial, 2);
}

#[test]
fn successor_aborts_and_fences_its_predecessor() {
    let mut all = ongoing();
    assert_eq!(all.init("x", NEW, 8, 0), Err(ErrorCode::ConcurrentTransactions));
    assert_eq!(all.end("x", producer(0), true, 0), Err(ErrorCode::ProducerFenced));
    assert_eq!(complete(&mut all), (1, false));
    assert_eq!(all.init("x", NEW, 8, 0), Ok(producer(2)));
    assert_eq!(all.init("x", (TIMEOUT_MS, Some(producer(0))), 8, 0), Err(ErrorCode::ProducerFenced));
    assert_eq!(all.add("x", Producer { id: 8, epoch: 2 }, &[], 0), Err(ErrorCode::InvalidProducerIdMapping));
}

#[test]
fn producer_whose_transaction_timed_out_may_ask_for_its_new_epoch() {
    let mut all = ongoing();
    all.expire(999);
    assert!(!all.is_completing("x"));
    all.expire(1_000);
    assert_eq!(complete(&mut all), (1, false));
    assert_eq!(all.end("x", producer(0), true, 0), Err(ErrorCode::ProducerFenced));
    for _ in 0..2 {
        assert_eq!(all.init("x", (TIMEOUT_MS, Some(producer(0))), 8, 0), Ok(producer(1)));
    }
    assert_eq!(all.init("x", (TIMEOUT_MS, Some(producer(1))), 8, 0), Ok(producer(2)));
}

#[test]
fn last_epoch_gives_a_new_id() {
    let mut all = ongoing();
    all.by_name.get_mut("x").unwrap().latest.producer.epoch = LAST_EPOCH - 1;
    all.expire(1_000);
    assert_eq!(complete(&mut all), (LAST_EPOCH, false));
    assert_eq!(all.add("x", producer(LAST_EPOCH), &stream(), 0), Err(ErrorCode::ProducerFenced));
    assert_eq!(all.init("x", NEW, 8, 0), Ok(Producer { id: 9, epoch: 1 }));
    all.by_name.get_mut("x").unwrap().latest.producer.epoch = LAST_EPOCH - 1;
    assert_eq!(all.init("x", NEW, 8, 0), Ok(Producer { id: 8, epoch: 0 }));
}

#[test]
fn end_of_an_epoch_may_be_repeated_until_the_next_transaction_begins() {
    let mut all = ongoing();
    assert_eq!(all.end_epoch("x", producer(0), true, 0), Ok(producer(1)));
    assert_eq!(all.end_epoch("x", producer(1), false, 0), Err(ErrorCode::ConcurrentTransactions));
    assert_eq!(complete(&mut all), (1, true));
    assert_eq!(all.end_epoch("x", producer(0), true, 0), Ok(producer(1)));
    assert_eq!(all.end_epoch("x", producer(0), false, 0), Err(ErrorCode::InvalidTxnState));
    assert_eq!(all.end_epoch("x", producer(1), true, 0), Err(ErrorCode::InvalidTxnState));
    all.add("x", producer(1), &stream(), 0).unwrap();
    assert_eq!(all.end_epoch("x", producer(0), true, 0), Err(ErrorCode::ProducerFenced));
    assert_eq!(all.init("x", NEW, 8, 0), Err(ErrorCode::ConcurrentTransactions));
    assert_eq!(
        all.end_epoch("x", producer(1), false, 0),
        Err(ErrorCode::ProducerFenced),
        "it has a successor"
    );
}

#[test]
fn commit_in_the_last_epoch_gives_a_new_id_and_counts_in_a_copy() {
    let (mut all, mut table, last) = (ongoing(), Table::default(), producer(LAST_EPOCH - 1));
    all.by_name.get_mut("x").unwrap().latest.producer = last;
    assert_eq!(all.end_epoch("x", last, true, 0), Err(ErrorCode::ConcurrentTransactions));
    assert_eq!(complete(&mut all), (LAST_EPOCH, true));
    table.apply(all.take_changes());
    let mut all = Transactions::load(&table.entries()).unwrap();
    assert_eq!(all.end_epoch("x", last, true, 0), Ok(Producer { id: 9, epoch: 0 }));
    let copy = CopiedTable { entries: table.entries(), ..CopiedTable::default() };
    assert!(Kept::of(&[copy], &[]).unwrap().has(TransactionId { producer: 7, serial: 1 }));
}

#[test]
fn copy_that_is_behind_confirms_no_later_commit() {
    for first in [0, LAST_EPOCH - 2] {
        let mut all = ongoing();
        all.by_name.get_mut("x").unwrap().latest.producer.epoch = first;
        all.end_epoch("x", producer(first), true, 0).unwrap();
        complete(&mut all);
        all.fence_all();
        for later in [first + 1, first + 2].map(producer) {
            assert_eq!(all.end_epoch("x", later, true, 0), Err(ErrorCode::ProducerFenced));
            assert_eq!(all.add("x", later, &stream(), 0), Err(ErrorCode::ProducerFenced));
        }
        assert_eq!(all.init("x", NEW, 8, 0), Ok(Producer { id: 8, epoch: 0 }));
    }
}

#[test]
fn operator_cannot_abort_a_later_or_a_committed_transaction() {
    let mut all = ongoing();
    assert_eq!(all.abort(TransactionId { producer: 7, serial: 0 }, 0), Ok(()));
    assert_eq!(all.end_epoch("x", producer(0), true, 0), Ok(producer(1)));
    assert_eq!(all.abort(TransactionId { producer: 7, serial: 1 }, 0), Err(ErrorCode::InvalidTxnState));
}

#[test]
fn limits_are_kept_and_unused_ids_expire() {
    let (mut all, mut table) = (ongoing(), Table::default());
    assert_eq!(all.init("", NEW, 8, 0), Err(ErrorCode::InvalidRequest));
    assert_eq!(all.init("y", (86_400_001, None), 8, 0), Err(ErrorCode::InvalidTransactionTimeout));
    let many: Vec<_> = (0..MAX_PARTICIPANTS).map(|number| Participant::Stream(number.to_string())).collect();
    assert_eq!(all.add("x", producer(0), &many, 0), Err(ErrorCode::PolicyViolation));
    all.end("x", producer(0), false, 0).unwrap();
    assert_eq!(complete(&mut all), (0, false));
    for (now, entries) in [(RETENTION_MS - 1, 1), (RETENTION_MS, 0)] {
        all.expire(now);
        table.apply(all.take_changes());
        assert_eq!(table.entries().len(), entries);
    }
    assert_eq!(all.bytes, 0);
}

#[test]
fn stored_bytes_are_those_of_version_1() {
    let mut all = ongoing();
    all.add("x", producer(0), &[Participant::Group("g".to_owned())], 0).unwrap();
    all.expire(1_000);
    let value = [
        &b"\x01\0\0\0\0\0\0\0\x07\0\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x07\0\0"[..],
        b"\0\0\x03\xe8\x02\0\0\0\0\0\0\x03\xe8\x03\0\x02s\x01\x02g",
        b"\0\0\0\0\0\0\0\0\xff\xff\xff\xff\xff\xff\xff\xff",
    ];
    let [of_release_0_3, entry] = [2, 3].map(|parts| (b"t\0\x01x".to_vec(), value[..parts].concat()));
    assert_eq!(all.take_changes().last(), Some(&entry));
    assert_eq!(Transactions::load(&[entry]).unwrap().by_name, all.by_name);
    assert_eq!(Transactions::load(&[of_release_0_3]).unwrap().take_decisions(), all.take_decisions());
    let reused = Registration { is_reused: true, ..all.by_name["x"].clone() };
    assert_eq!(stored::entry("x", &reused, 5).1, [&value.concat()[..], b"\x01\0\0\0\0\0\0\0\x05"].concat());
}

const GROUPS: [&str; 2] = ["a", "b"];

/// A producer that commits one number as the offset of both groups.
#[derive(Default)]
struct Run {
    producer: Option<Producer>,
    number: i64,
    /// How many groups have its number.
    written: usize,
    /// What its EndTxn says, once it has sent one.
    commits: Option<bool>,
}

#[derive(Default)]
struct World {
    all: Transactions,
    table: Table,
    groups: Groups,
    now: u64,
    /// Decisions of the present coordinator, with the number of participants that it has told.
    completing: Vec<(Decision, usize)>,
    /// Every order so far: any may arrive again. None stands for a beginning.
    orders: Vec<(&'static str, Transaction, Option<bool>)>,
    last_number: i64,
    committed: Vec<i64>,
    /// Whether producers follow KIP-890.
    ends_epochs: bool,
    /// Their EndTxn requests so far: any may arrive again.
    ends: Vec<(Producer, bool)>,
    last_id: u64,
}

impl World {
    fn tell(&mut self, (group, transaction, end): (&'static str, Transaction, Option<bool>)) {
        match end {
            Some(is_commit) => self.groups.end_transaction(group, transaction, is_commit, self.now),
            None => _ = self.groups.begin_transaction(group, transaction, self.now),
        }
        self.orders.push((group, transaction, end));
    }

    fn produce(&mut self, run: &mut Run, is_commit: bool) -> Result<(), ErrorCode> {
        let Some(producer) = run.producer else {
            self.last_id += 1;
            let mut producer = self.all.init("x", NEW, self.last_id, self.now)?;
            if self.last_id == 1 {
                producer.epoch = LAST_EPOCH - 4;
                self.all.by_name.get_mut("x").unwrap().latest.producer = producer;
                self.all.put("x", self.all.by_name["x"].clone());
            }
            run.producer = Some(producer);
            return Ok(());
        };
        let Some(group) = GROUPS.get(run.written) else {
            let is_commit = *run.commits.get_or_insert(is_commit);
            let next = if self.ends_epochs {
                self.ends.push((producer, is_commit));
                self.all.end_epoch("x", producer, is_commit, self.now)
            } else {
                self.all.end("x", producer, is_commit, self.now).map(|()| producer)
            };
            let is_decided = matches!(next, Ok(_) | Err(ErrorCode::ConcurrentTransactions));
            self.committed.extend((is_commit && is_decided).then_some(run.number));
            *run = Run { producer: Some(next?), ..Run::default() };
            return Ok(());
        };
        if run.written == 0 {
            self.last_number += 1;
            run.number = self.last_number;
        }
        let transaction =
            self.all.add("x", producer, &[Participant::Group((*group).to_owned())], self.now)?;
        self.tell((group, transaction, None));
        let offsets = vec![(partition(), Offset { next: run.number, ..Offset::default() })];
        self.groups.commit(group, (Caller::OUTSIDER, Some(producer)), offsets, self.now).unwrap();
        run.written += 1;
        Ok(())
    }

    fn tell_next(&mut self) {
        let Some((decision, told)) = self.completing.pop() else { return };
        if told == decision.participants.len() {
            self.last_id += 1;
            return self.all.complete(&decision, self.last_id, self.now);
        }
        self.tell((GROUPS[told], decision.transaction, Some(decision.is_commit)));
        self.completing.push((decision, told + 1));
    }

    fn settle(&mut self) {
        self.all.expire(self.now);
        self.table.apply(self.all.take_changes());
        self.completing.extend(self.all.take_decisions().into_iter().map(|decision| (decision, 0)));
    }

    fn offsets(&self) -> [Option<i64>; 2] {
        GROUPS.map(|group| Some(self.groups.get(group)?.offsets.get(&partition())?.next))
    }
}

fn partition() -> Partition {
    Partition { topic: "t".to_owned(), index: 0 }
}

#[test]
fn offset_that_was_written_last_counts_whenever_its_transaction_ends() {
    let transaction = |id| Transaction { producer: Producer { id, epoch: 0 }, serial: 1 };
    for writers in [[Some(1), Some(2), None], [None, Some(2), Some(1)], [Some(1), None, Some(2)]] {
        let (mut groups, mut table) = (Groups::default(), Table::default());
        for (next, writer) in (0..).zip(writers) {
            let open = writer.map(transaction).inspect(|it| groups.begin_transaction("g", *it, 0).unwrap());
            let offsets = vec![(partition(), Offset { next, ..Offset::default() })];
            groups.commit("g", (Caller::OUTSIDER, open.map(|it| it.producer)), offsets, 0).unwrap();
        }
        (1..=2).for_each(|id| groups.end_transaction("g", transaction(id), true, 0));
        table.apply(groups.take_effects().changes);
        for groups in [groups, Groups::load(&table.entries(), 0).unwrap()] {
            assert_eq!(groups.get("g").unwrap().offsets.get(&partition()).unwrap().next, 2, "{writers:?}");
        }
    }
}

#[test]
fn participants_agree_through_failovers_rivals_and_late_orders() {
    let mut commits = 0;
    for seed in seeds() {
        let (mut world, mut dice, mut runs) = (
            World { ends_epochs: seed % 2 == 0, ..World::default() },
            Dice(seed),
            [Run::default(), Run::default()],
        );
        for _ in 0..300 {
            match dice.below(30) {
                0 => world.now += dice.below(1_500) as u64,
                1 | 2 => {
                    world.all = Transactions::load(&world.table.entries()).unwrap();
                    world.completing.clear();
                }
                3..=6 if !world.orders.is_empty() => world.tell(world.orders[dice.below(world.orders.len())]),
                7 | 8 if !world.ends.is_empty() => {
                    let (producer, is_commit) = world.ends[dice.below(world.ends.len())];
                    let _ = world.all.end_epoch("x", producer, is_commit, world.now);
                    assert_eq!(world.all.take_changes(), [], "seed {seed}");
                }
                7..=16 => world.tell_next(),
                other => {
                    let run = &mut runs[usize::from(other == 17)];
                    match world.produce(run, dice.below(4) > 0) {
                        Ok(()) | Err(ErrorCode::ConcurrentTransactions) => {}
                        Err(ErrorCode::ProducerFenced) => *run = Run::default(),
                        // It has timed out.
                        Err(ErrorCode::InvalidTxnState) if run.commits == Some(true) => {
                            run.commits = Some(false)
                        }
                        Err(other) => panic!("seed {seed}: {other:?}"),
                    }
                }
            }
            world.settle();
            let offsets = world.offsets();
            assert!(offsets.iter().flatten().all(|number| world.committed.contains(number)), "seed {seed}");
            if !world.all.is_completing("x") {
                assert_eq!(offsets, [world.committed.last().copied(); 2], "seed {seed}");
            }
        }
        world.now += TIMEOUT_MS as u64;
        for _ in 0..=GROUPS.len() {
            world.settle();
            world.tell_next();
        }
        assert_eq!(world.offsets(), [world.committed.last().copied(); 2], "seed {seed}");
        assert!(
            world.groups.iter().all(|(_, group)| !group.offsets.is_unstable(&partition())),
            "seed {seed}"
        );
        commits += world.committed.len() as u64;
    }
    assert!(commits > seeds().end, "only {commits} commits");
}
