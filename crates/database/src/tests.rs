//! The tables in SQLite. The broker's tests run the same code on PostgreSQL.

use std::collections::BTreeMap;

use posthouse_model::ids::{Seq, first_of_backlog};
use posthouse_model::message::chunk::ChunkBuilder;
use posthouse_model::message::props::Properties;
use posthouse_model::name::Name;
use posthouse_model::queue_record::attempts::{AttemptRange, Attempts};
use posthouse_model::queue_record::{Payload, QueueRecord};
use proptest::prelude::*;
use tempfile::TempDir;

use crate::address::Address;
use crate::changes::{Changes, QueueName};
use crate::error::{Kind, Result};
use crate::tables::{Claim, Claimant, Displaces, Login, Tables};

fn open(directory: &TempDir) -> Tables {
    let address = Address::Sqlite(directory.path().join("test.db"));
    Tables::new(Login { address, password_file: None }, || false)
}

fn sql(directory: &TempDir, sql: &str) {
    rusqlite::Connection::open(directory.path().join("test.db")).unwrap().execute_batch(sql).unwrap();
}

fn claim(tables: &mut Tables, broker: &str, displaces: Displaces) -> Result<Claim> {
    tables.claim(&Claimant {
        broker,
        node: "n",
        displaces,
        refusal_if_unused: None,
        next_epoch: &|epoch| epoch + 1,
    })
}

fn commit(tables: &mut Tables, records: Vec<QueueRecord<'_>>) -> Result<()> {
    let name = QueueName { vhost: Name::truncated("/"), queue: Name::truncated("q'; --") };
    tables.commit(&Changes { records: [(name, records)].into(), ..Changes::default() }, &mut |_| false)
}

fn enter(first: Seq, count: u32, key: &[u8]) -> QueueRecord<'static> {
    let (mut builder, mut header) = (ChunkBuilder::default(), Vec::new());
    Properties::default().encode(1, &mut header);
    (0..count).for_each(|_| builder.push(0, 7, &route(key), &header, b"\0"));
    QueueRecord::Enqueued { first, count, messages: Payload::Shared(builder.finish().into()) }
}

fn route(key: &[u8]) -> Vec<u8> {
    [&[0, key.len() as u8], key].concat()
}

/// The route and the failures of each message.
fn read(tables: &mut Tables) -> BTreeMap<Seq, (Vec<u8>, u32)> {
    let mut all = BTreeMap::new();
    let malformed = tables.messages(&mut |_, message| {
        all.insert(message.seq, (message.route.into_owned(), message.attempts.failed));
        Ok(())
    });
    assert_eq!(malformed, Ok(0));
    all
}

#[test]
fn former_owner_is_fenced_and_a_stranger_waits_for_the_lease() {
    let directory = TempDir::new().unwrap();
    let (mut first, mut second) = (open(&directory), open(&directory));
    assert!(claim(&mut first, "a", Displaces::Itself).unwrap().has_created);
    commit(&mut first, vec![enter(0, 3, b"k")]).unwrap();
    sql(&directory, "UPDATE posthouse_owner SET renewed_ms = renewed_ms + 2500");
    assert_eq!(claim(&mut second, "b", Displaces::Itself).unwrap_err().kind, Kind::Taken);
    let next = claim(&mut second, "a", Displaces::Itself).unwrap();
    assert_eq!(next, Claim { epoch: 2, former_epoch: 1, next_seq: 3, has_created: false });
    assert_eq!(commit(&mut first, vec![enter(3, 1, b"k")]).unwrap_err().kind, Kind::Taken);
    assert_eq!(read(&mut second).len(), 3);
    second.release().unwrap();
    assert_eq!(claim(&mut first, "b", Displaces::Nobody).unwrap().epoch, 3);
}

#[test]
fn lost_transactions_and_newer_tables_are_noticed() {
    let directory = TempDir::new().unwrap();
    let mut tables = open(&directory);
    claim(&mut tables, "a", Displaces::Itself).unwrap();
    commit(&mut tables, Vec::new()).unwrap();
    sql(&directory, "UPDATE posthouse_owner SET commits = 0");
    assert_eq!(commit(&mut tables, Vec::new()).unwrap_err().kind, Kind::Rewound);
    sql(&directory, "UPDATE posthouse_owner SET version = 2");
    let refusal = claim(&mut tables, "a", Displaces::Itself).unwrap_err().to_string();
    assert!(refusal.starts_with("expected tables of version 1, got version 2"), "{refusal}");
}

#[test]
fn messages_are_read_across_pages_and_a_changed_row_is_set_aside() {
    let directory = TempDir::new().unwrap();
    let mut tables = open(&directory);
    claim(&mut tables, "a", Displaces::Itself).unwrap();
    commit(&mut tables, vec![enter(0, 10_001, b"k")]).unwrap();
    sql(&directory, "UPDATE posthouse_messages SET body = 'longer' WHERE seq = 9999");
    assert_eq!(tables.messages(&mut |_, _| Ok(())), Ok(1));
    assert_eq!(read(&mut tables).len(), 10_000);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn tables_have_what_the_records_leave(
        steps in prop::collection::vec(
            (0..3u8, prop::sample::select(vec![0u8, 1, 255]), 0..200u64, 1..80u32, "[a\0é]{0,3}", any::<bool>()),
            1..30,
        ),
    ) {
        let directory = TempDir::new().unwrap();
        let mut tables = open(&directory);
        claim(&mut tables, "a", Displaces::Itself).unwrap();
        let (mut model, mut ends, mut records) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for (kind, backlog, offset, count, key, commits) in steps {
            let end = ends.entry(backlog).or_insert(first_of_backlog(backlog));
            let first = first_of_backlog(backlog) + offset;
            let last = (first + Seq::from(count)).min(*end).max(1) - 1;
            match kind {
                0 => {
                    records.push(enter(*end, count, key.as_bytes()));
                    model.extend((*end..).take(count as usize).map(|seq| (seq, (route(key.as_bytes()), 0))));
                    *end += Seq::from(count);
                }
                _ if first >= *end => {}
                1 => {
                    records.push(QueueRecord::Removed(vec![(first, last)].into()));
                    model.retain(|seq, _| !(first..=last).contains(seq));
                }
                _ => {
                    let attempts = Attempts { failed: count, acquired: 0 };
                    records.push(QueueRecord::Attempts(vec![AttemptRange { first, last, attempts }].into()));
                    model.range_mut(first..=last).for_each(|(_, (_, failed))| *failed = count.max(*failed));
                }
            }
            if commits {
                commit(&mut tables, std::mem::take(&mut records)).unwrap();
            }
        }
        commit(&mut tables, records).unwrap();
        prop_assert_eq!(read(&mut tables), model);
    }
}
