//! Logs in real directories: restarts, kills, failures, tampering and searches.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;

use crate::event::{Event, Outcome};
use crate::files::{self, Appender};
use crate::keys::SigningKey;
use crate::log::{AuditLog, OnFailure, Options};
use crate::record::{self, Head, Record};
use crate::search::Query;
use crate::verify::{Fault, Report, Verifier, verify};

fn key(seed: u8) -> SigningKey {
    SigningKey::from_seed(&[seed; 32]).unwrap()
}

fn options(dir: &Path) -> Options {
    Options {
        dir: dir.to_owned(),
        node: "a".to_owned(),
        retention: None,
        clock: crate::clock::Clock::default(),
        earlier_keys: Vec::new(),
        on_failure: OnFailure::Refuse,
    }
}

fn open(options: Options) -> Arc<AuditLog> {
    Arc::new(AuditLog::open(options, key(1)).unwrap())
}

fn event(object: &str) -> Event {
    Event::new("http", "ann", "::1", "delete_queue").on("/", object)
}

fn record(number: u64, object: &str) -> Record {
    let time = format!("2026-01-01T00:{:02}:{:02}.000Z", number / 60, number % 60);
    Record { number, time, node: "a".to_owned(), event: event(object), count: 1 }
}

/// Returns the records of a log, the oldest first.
fn records(dir: &Path) -> Vec<Record> {
    let query = Query { count: Some(1000), ..Query::default() };
    query.merge(vec![query.run("a", dir).unwrap()]).records.into_iter().rev().collect()
}

fn faults(report: &Report) -> Vec<(u64, Fault)> {
    report.findings.iter().map(|finding| (finding.record, finding.fault)).collect()
}

fn faults_in(dir: &Path, head: Option<&Head>) -> Vec<(u64, Fault)> {
    faults(&verify(dir, &[key(1).public()], head).unwrap())
}

fn eventually(mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < deadline, "not there in time");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Writes so many records, three to a file. Returns the head.
fn fill(dir: &Path, count: u64) -> Head {
    let (mut files, _) = Appender::open(dir, key(1)).unwrap();
    let all: Vec<_> = (1..=count).map(|number| record(number, &format!("q{}", number % 2))).collect();
    all.chunks(3).for_each(|batch| files.append(batch, "9").unwrap());
    files.head
}

/// Returns the lines of a chain.
fn chain(count: usize, object: &str) -> Vec<Vec<u8>> {
    let (mut previous, key) = (Head::default().hash, key(1));
    let seal = |number| {
        let line = record(number, object).seal(&previous, &key).unwrap();
        previous = record::hash(&line);
        line
    };
    (1..=count as u64).map(seal).collect()
}

fn verify_lines(lines: &[Vec<u8>], per_file: usize, head: &Head) -> Report {
    let keys = [key(1).public()];
    let mut verifier = Verifier::new(&keys, Some(head));
    for file in lines.chunks(per_file) {
        let text = [file.join(&b'\n'), vec![b'\n']].concat();
        verifier.read("file", &mut &text[..], false).unwrap();
    }
    verifier.finish()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(40), ..ProptestConfig::default() })]

    #[test]
    fn the_first_record_that_was_tampered_with_is_named(
        (count, per_file, kind) in (3..20_usize, 1..8_usize, 0..8),
        (first, second, byte) in (any::<Index>(), any::<Index>(), 1..=255_u8),
    ) {
        let mut lines = chain(count, "q");
        let head = Head { number: count as u64, hash: record::hash(&lines[count - 1]) };
        prop_assert_eq!(faults(&verify_lines(&lines, per_file, &head)), []);
        let at = first.index(count);
        let (later, number) = (at + second.index(count - at), at as u64 + 1);
        let expected = match kind {
            0 => {
                let place = second.index(lines[at].len());
                lines[at][place] ^= byte;
                let report = verify_lines(&lines, per_file, &head);
                // A new line feed makes two lines of the last record.
                let is_split = lines[at][place] == b'\n' && at + 1 == count;
                prop_assert_eq!(report.findings.len(), 1);
                Fault::Altered(number + u64::from(is_split))
            }
            1 => {
                lines.drain(at..=later);
                Fault::Missing(later as u64 + 1)
            }
            2 if later > at => {
                lines.swap(at, later);
                Fault::Reordered
            }
            3 => {
                lines.insert(later + 1, lines[at].clone());
                Fault::Repeated
            }
            4 => {
                // The hashes are computed anew, but the key is another.
                for index in at..count {
                    let previous = lines[..index].last().map_or(Head::default().hash, |line| record::hash(line));
                    lines[index] = record(index as u64 + 1, "forged").seal(&previous, &key(2)).unwrap();
                }
                Fault::Altered(count as u64)
            }
            5 => {
                lines.insert(at, b"{}".to_vec());
                Fault::Inserted
            }
            6 if at > 0 && at + 1 < count => {
                lines[at] = chain(count, "of another log").swap_remove(at);
                Fault::Unlinked
            }
            _ => return Ok(()),
        };
        let report = verify_lines(&lines, per_file, &head);
        prop_assert_eq!(faults(&report).first().copied(), Some((number, expected)), "{:?}", report.findings);
    }

    #[test]
    fn any_event_fits_a_line_and_is_read_back(text in "(?s).{0,40}", times in 1..400_usize) {
        let text = text.repeat(times);
        let event = Event::new("mqtt", &text, &text, "subscribe").on(&text, &text).with("to", vec![&*text; 9]);
        let record = Record { event: event.ended(Outcome::Denied, &text).cleaned(), ..record(1, "") };
        let line = record.seal("", &key(1)).unwrap();
        prop_assert!((line.len() as u64) < record::LINE_BYTES_MAX && !line.contains(&b'\n'));
        prop_assert_eq!(record::parse(&line).unwrap().record, record);
    }
}

/// The signature is the one that OpenSSL computes.
#[test]
fn bytes_of_version_1() {
    let line = String::from_utf8(chain(1, "q").remove(0)).unwrap();
    let expected = concat!(
        r#"{"number":1,"time":"2026-01-01T00:00:01.000Z","node":"a","interface":"http","user":"ann","address":"::1","#,
        r#""action":"delete_queue","vhost":"/","object":"q","details":{},"outcome":"succeeded","reason":"","#,
        r#""intent":null,"count":1,"previous":"0000000000000000000000000000000000000000000000000000000000000000","#,
        r#""signature":"8VDH73AEHb0RkRieXf4w3syql7HP/CofhsxfGlLmoqXJq5NGwSYBaZC/XUP9+DjBNV4lvjY5CCNoi2B+krwaBQ=="}"#,
    );
    assert_eq!(line, expected);
}

#[test]
fn intent_is_on_disk_at_once_and_repetitions_are_counted() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(options(dir.path()));
    assert!(AuditLog::open(options(dir.path()), key(1)).unwrap_err().to_string().contains("another broker"));
    let action = log.begin(event("q")).unwrap();
    assert_eq!(records(dir.path())[1].event.outcome, Outcome::Begun);
    action.end(Outcome::Denied, "no");
    drop(log.begin(event("left")).unwrap());
    (0..1000).for_each(|_| log.note(event("again")));
    eventually(|| records(dir.path()).iter().map(|record| record.count).sum::<u64>() == 1005);
    let all = records(dir.path());
    assert!(all.len() < 20);
    let ends: Vec<_> =
        all.iter().filter_map(|record| Some((record.event.intent?, record.event.outcome))).collect();
    assert_eq!(ends, [(2, Outcome::Denied), (4, Outcome::Unknown)]);
}

#[test]
fn chain_continues_after_a_kill_at_any_byte() {
    let whole = tempfile::tempdir().unwrap();
    fill(whole.path(), 5);
    let [first, last] = &files::list(whole.path()).unwrap()[..] else { panic!() };
    let text = fs::read(&last.path).unwrap();
    let line = text.len() / 2;
    for kept in [0, 1, line / 2, line - 2, line - 1, line, line + 1, text.len() - 1] {
        let dir = tempfile::tempdir().unwrap();
        fs::copy(&first.path, dir.path().join(first.path.file_name().unwrap())).unwrap();
        fs::write(dir.path().join(last.path.file_name().unwrap()), &text[..kept]).unwrap();
        assert_eq!(faults_in(dir.path(), None), [], "{kept}");
        for last_stop in ["abrupt", "orderly"] {
            drop(open(options(dir.path())));
            let [.., start, _stop] = &records(dir.path())[..] else { panic!() };
            assert_eq!(start.event.details["last_stop"], last_stop);
        }
        assert_eq!(faults_in(dir.path(), None), [], "{kept}");
        assert_eq!(records(dir.path()).len(), 3 + (kept + 1) / line + 4, "{kept}");
    }
}

#[test]
fn missing_files_are_named() {
    for (file, first) in [(0, 1), (1, 4), (2, 7)] {
        let dir = tempfile::tempdir().unwrap();
        let head = fill(dir.path(), 9);
        fs::remove_file(&files::list(dir.path()).unwrap()[file].path).unwrap();
        assert_eq!(faults_in(dir.path(), Some(&head)), [(first, Fault::Missing(first + 2))]);
    }
}

#[test]
fn head_shows_a_cut_that_a_restart_has_covered() {
    let dir = tempfile::tempdir().unwrap();
    let head = fill(dir.path(), 4);
    let hash_only: Head = head.hash.parse().unwrap();
    assert_eq!(
        (head.to_string().parse(), faults_in(dir.path(), Some(&hash_only))),
        (Ok(head.clone()), vec![])
    );
    fs::remove_file(&files::list(dir.path()).unwrap()[1].path).unwrap();
    drop(open(options(dir.path())));
    assert_eq!(faults_in(dir.path(), None), []);
    assert_eq!(faults_in(dir.path(), Some(&head)), [(4, Fault::Replaced)]);
    assert_eq!(faults_in(dir.path(), Some(&hash_only)), [(6, Fault::HeadNotFound)]);
}

#[test]
fn retention_accounts_for_its_files_only() {
    let dir = tempfile::tempdir().unwrap();
    let (mut old, _) = Appender::open(dir.path(), key(1)).unwrap();
    let now = record::format_time(std::time::SystemTime::now());
    for (number, time) in (1..).zip(["2001-01-01", "2002-01-01", &now, &now]) {
        old.append(&[Record { time: time.to_owned(), ..record(number, "q") }], "9").unwrap();
    }
    drop(old);
    let log = open(Options { retention: Some(Duration::from_secs(3600)), ..options(dir.path()) });
    eventually(|| files::list(dir.path()).unwrap()[0].first == 3);
    drop(log);
    assert_eq!(faults_in(dir.path(), None), []);
    fs::remove_file(&files::list(dir.path()).unwrap()[0].path).unwrap();
    assert_eq!(faults_in(dir.path(), None), [(3, Fault::Missing(3))]);
}

#[test]
fn record_of_a_clock_that_was_behind_expires_no_others() {
    let dir = tempfile::tempdir().unwrap();
    let (mut files, _) = Appender::open(dir.path(), key(1)).unwrap();
    let at = |number, time: &str| Record { time: time.to_owned(), ..record(number, "q") };
    files.append(&[at(1, "2003-01-01"), at(2, "1970-01-01")], "9").unwrap();
    assert_eq!(files.find_expired("2002", &[]).unwrap(), None);
    assert_eq!(files.find_expired("2004", &[]).unwrap(), Some(3));
}

#[test]
fn only_records_of_known_keys_count_as_expired() {
    let dir = tempfile::tempdir().unwrap();
    let (mut forger, _) = Appender::open(dir.path(), key(2)).unwrap();
    forger.append(&[Record { time: "2001-01-01".to_owned(), ..record(45, "q") }], "9").unwrap();
    drop(forger);
    let (mut files, _) = Appender::open(dir.path(), key(1)).unwrap();
    assert_eq!(files.find_expired("2002", &[]).unwrap(), None);
    assert_eq!(files.find_expired("2002", &[key(2).public()]).unwrap(), Some(46));
    // The name of a file is not signed either.
    fs::write(dir.path().join("audit-00000000000000000099.jsonl"), "").unwrap();
    assert_eq!(files.find_expired("2002", &[key(2).public()]).unwrap(), Some(46));
}

#[test]
fn idle_log_expires_too() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(Options { retention: Some(Duration::from_millis(100)), ..options(dir.path()) });
    eventually(|| files::list(dir.path()).unwrap()[0].first > 2);
    drop(log);
    assert_eq!(faults_in(dir.path(), None), []);
}

#[test]
fn failure_refuses_or_continues_and_loses_nothing() {
    for (on_failure, outcome) in
        [(OnFailure::Refuse, Outcome::Failed), (OnFailure::Continue, Outcome::Succeeded)]
    {
        let parent = tempfile::tempdir().unwrap();
        let (dir, away) = (parent.path().join("audit"), parent.path().join("away"));
        let log = open(Options { on_failure, ..options(&dir) });
        fs::rename(&dir, &away).unwrap();
        for object in ["first", "second"] {
            let begun = log.begin(event(object)).map(|action| action.end(Outcome::Succeeded, ""));
            assert_eq!(begun.is_ok(), on_failure == OnFailure::Continue);
        }
        assert!(log.status().problem.is_some());
        fs::rename(&away, &dir).unwrap();
        eventually(|| log.status().problem.is_none());
        drop(log);
        let outcomes: Vec<_> = records(&dir)[1..4].iter().map(|record| record.event.outcome).collect();
        assert_eq!((outcomes, faults_in(&dir, None)), (vec![Outcome::Begun, outcome, outcome], vec![]));
    }
}

#[test]
fn file_that_is_removed_while_it_is_written_shows_as_missing() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(options(dir.path()));
    fs::remove_file(&files::list(dir.path()).unwrap()[0].path).unwrap();
    let _action = log.begin(event("q")).unwrap();
    assert_eq!(faults_in(dir.path(), None), [(1, Fault::Missing(1))]);
}

#[test]
fn changed_key_needs_both_public_keys() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 2);
    drop(AuditLog::open(options(dir.path()), key(2)).unwrap());
    assert_eq!(faults_in(dir.path(), None), [(3, Fault::Altered(4))]);
    assert_eq!(faults(&verify(dir.path(), &[key(1).public(), key(2).public()], None).unwrap()), []);
}

#[test]
fn pages_have_each_matching_record_once_whatever_the_allowance() {
    let dirs = [("a", 20), ("b", 11)].map(|(node, count)| {
        let dir = tempfile::tempdir().unwrap();
        fill(dir.path(), count);
        (node, dir)
    });
    for (count, allowance) in [(1, 100), (4, 1), (3, 5), (100, 100)] {
        let (since, until) = ("2026-01-01 00:00:05Z".to_owned(), "2026-01-01T00:00:17".to_owned());
        let query = Query { object: "q1".to_owned(), since, until, count: Some(count), ..Query::default() };
        let (mut query, mut numbers) = (query.checked().unwrap(), Vec::new());
        loop {
            let shares =
                dirs.iter().map(|(node, dir)| query.run_within(node, dir.path(), allowance).unwrap());
            let page = query.merge(shares.collect());
            assert!(page.records.len() <= count.min(2 * allowance));
            numbers.extend(page.records.iter().map(|record| record.number));
            let Some(next) = page.next else { break };
            query.after = next;
        }
        if allowance < 100 {
            numbers.sort_unstable_by(|a, b| b.cmp(a));
        }
        assert_eq!(numbers, [15, 13, 11, 11, 9, 9, 7, 7, 5, 5], "{count} {allowance}");
    }
}

#[test]
fn invalid_queries_are_refused() {
    for query in [
        r#"{"since": "yesterday"}"#,
        r#"{"since": "2026-31-01"}"#,
        r#"{"until": "2026-01-01T10:00:00+02:00"}"#,
        r#"{"outcome": "ok"}"#,
        r#"{"count": 0}"#,
        r#"{"count": 1001}"#,
        r#"{"after": "7"}"#,
    ] {
        assert!(serde_json::from_str::<Query>(query).unwrap().checked().is_err(), "{query}");
    }
}
