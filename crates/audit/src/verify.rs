//! Verifies the files of a log, and names the records that are altered, missing or out of order.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use crate::event::BROKER;
use crate::files;
use crate::keys::PublicKey;
use crate::record::{self, Chained, Head, LINE_BYTES_MAX};
use crate::writer::{EXPIRE, FIRST_KEPT};

/// Findings that are kept. Further ones are only counted.
const FINDINGS_MAX: usize = 20;

/// What is wrong with a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Its line, and those of the records up to this one, have no valid signature.
    Altered(u64),
    /// It is not there, nor are the records up to this one.
    Missing(u64),
    /// It stands after a later record.
    Reordered,
    /// It is there twice.
    Repeated,
    /// A line that is no record stands before it.
    Inserted,
    /// It is signed, but does not follow the record before it: one of the two is of another chain.
    Unlinked,
    /// It is signed, but is not the given head.
    Replaced,
    /// The given head, which has no number, is not among the records before this one.
    HeadNotFound,
}

/// A fault and its place.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// The number of the first record concerned.
    pub record: u64,
    /// What is wrong with it.
    pub fault: Fault,
    /// The file and the line at which it shows.
    pub place: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { record, fault, place } = self;
        let subject = match *fault {
            Fault::Altered(last) | Fault::Missing(last) if last > *record => {
                format!("records {record} to {last} are")
            }
            _ => format!("record {record} is"),
        };
        match fault {
            Fault::Altered(_) => write!(f, "{subject} altered, or signed with another key"),
            Fault::Missing(_) => write!(f, "{subject} missing"),
            Fault::Reordered => write!(f, "{subject} out of order"),
            Fault::Repeated => write!(f, "{subject} repeated"),
            Fault::Inserted => write!(f, "a line was inserted before record {record}"),
            Fault::Unlinked => write!(f, "{subject} of another chain than the record before it"),
            Fault::Replaced => {
                write!(f, "{subject} not the given head: it was replaced, and maybe those before it")
            }
            Fault::HeadNotFound => {
                write!(f, "no record before {record} has the given head: it is missing or expired")
            }
        }?;
        write!(f, " ({place})")
    }
}

/// The result of a verification.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Files that were read.
    pub files: usize,
    /// Records with a valid signature.
    pub records: u64,
    /// The number of the first of them.
    pub first: Option<u64>,
    /// The last of them.
    pub head: Head,
    /// The first findings, by the numbers of their records. The log is intact if there is none.
    pub findings: Vec<Finding>,
    /// The number of further findings.
    pub more_findings: u64,
    /// Remarks that are no faults.
    pub notes: Vec<String>,
}

/// Verifies the log in a directory, which its broker may be writing. Each record must be signed with one of the keys,
/// and the chain must contain `head`.
///
/// # Errors
/// A file cannot be read, or there is none.
pub fn verify(dir: &Path, keys: &[PublicKey], head: Option<&Head>) -> io::Result<Report> {
    let (files, mut verifier) = (files::list(dir)?, Verifier::new(keys, head));
    if files.is_empty() {
        return Err(io::Error::other("expected files named audit-NUMBER.jsonl, got none"));
    }
    for (index, file) in files.iter().enumerate() {
        let name = file.path.file_name().unwrap_or_default().to_string_lossy();
        let read = File::open(&file.path)
            .and_then(|opened| verifier.read(&name, &mut BufReader::new(opened), index + 1 == files.len()));
        read.map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
    }
    Ok(verifier.finish())
}

/// Follows a chain line by line, in constant memory. It goes on after a fault, so that old damage hides no new one.
pub(crate) struct Verifier<'a> {
    keys: &'a [PublicKey],
    /// The given head, until it is found.
    wanted: Option<&'a Head>,
    report: Report,
    /// The lines without a valid signature since the last record: their count, and the place of the first.
    unsigned: Option<(u64, String)>,
    /// The first record that the retention has kept.
    first_kept: u64,
}

impl<'a> Verifier<'a> {
    pub(crate) fn new(keys: &'a [PublicKey], wanted: Option<&'a Head>) -> Self {
        Self { keys, wanted, report: Report::default(), unsigned: None, first_kept: 1 }
    }

    /// Reads the next file.
    pub(crate) fn read(&mut self, name: &str, file: &mut dyn BufRead, is_last: bool) -> io::Result<()> {
        self.report.files += 1;
        let mut line = Vec::new();
        for line_number in 1_u64.. {
            line.clear();
            if (&mut *file).take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
                break;
            }
            let is_whole = line.pop_if(|byte| *byte == b'\n').is_some()
                || line.len() as u64 == LINE_BYTES_MAX && file.skip_until(b'\n')? > 0;
            let place = || format!("{name}, line {line_number}");
            match record::parse(&line) {
                Some(chained) if record::is_signed(&line, self.keys) => {
                    self.follow(&chained, &line, &place())
                }
                None if is_last && !is_whole => {
                    let note = format!("{} is unfinished: its broker is writing it, or was killed", place());
                    self.report.notes.push(note);
                    break;
                }
                _ => {
                    let cause =
                        if line.ends_with(b"\r") { ", which has been given a CRLF line end" } else { "" };
                    self.unsigned.get_or_insert_with(|| (0, place() + cause)).0 += 1;
                }
            }
        }
        Ok(())
    }

    /// Takes a record with a valid signature.
    fn follow(&mut self, Chained { record, previous }: &Chained, line: &[u8], place: &str) {
        let (number, hash, expected) = (record.number, record::hash(line), self.expected());
        self.report.records += 1;
        self.report.first.get_or_insert(number);
        if record.event.interface == BROKER && record.event.action == EXPIRE {
            let first_kept = record.event.details.get(FIRST_KEPT).and_then(serde_json::Value::as_u64);
            self.first_kept = self.first_kept.max(first_kept.unwrap_or_default());
        }
        if let Some(wanted) = self.wanted.take_if(|wanted| wanted.hash == hash || wanted.number == number)
            && wanted.hash != hash
        {
            self.add(number, Fault::Replaced, place);
        }
        if number < expected {
            return self.add_late(number, place);
        }
        let absent = number - expected;
        match self.unsigned.take() {
            Some((_, place)) if absent == 0 => self.add(number, Fault::Inserted, &place),
            // Where the log begins is known only at its end, so here the lines are counted back.
            Some((lines, place)) if expected == 1 && lines < absent => {
                self.add(1, Fault::Missing(absent - lines), &place);
                self.add(number - lines, Fault::Altered(number - 1), &place);
            }
            Some((_, place)) => self.add(expected, Fault::Altered(number - 1), &place),
            None if absent > 0 => self.add(expected, Fault::Missing(number - 1), &format!("before {place}")),
            None if *previous != self.report.head.hash => {
                self.add(number, Fault::Unlinked, place);
            }
            None => {}
        }
        self.report.head = Head { number, hash };
    }

    fn expected(&self) -> u64 {
        self.report.head.number.saturating_add(1)
    }

    /// Takes a record that stands after a later one, and was therefore taken for missing unless it is a copy.
    fn add_late(&mut self, number: u64, place: &str) {
        let has_it = |finding: &Finding| match finding.fault {
            Fault::Missing(last) => (finding.record..=last).contains(&number),
            _ => false,
        };
        let Some(index) = self.report.findings.iter().position(has_it) else {
            return self.add(number, Fault::Repeated, place);
        };
        let gap = self.report.findings.remove(index);
        if gap.record < number {
            self.add(gap.record, Fault::Missing(number - 1), &gap.place);
        }
        if gap.fault != Fault::Missing(number) {
            self.add(number + 1, gap.fault, &gap.place);
        }
        self.add(number, Fault::Reordered, place);
    }

    /// Adds a finding. Those of the earliest records are kept.
    fn add(&mut self, record: u64, fault: Fault, place: &str) {
        let findings = &mut self.report.findings;
        let index = findings.partition_point(|known| known.record <= record);
        findings.insert(index, Finding { record, fault, place: place.to_owned() });
        if findings.len() > FINDINGS_MAX {
            findings.pop();
            self.report.more_findings += 1;
        }
    }

    pub(crate) fn finish(mut self) -> Report {
        let mut next = self.expected();
        if let Some((lines, place)) = self.unsigned.take() {
            self.add(next, Fault::Altered(next.saturating_add(lines - 1)), &place);
            next = next.saturating_add(lines);
        }
        match self.wanted.map(|wanted| wanted.number) {
            Some(0) => self.add(next, Fault::HeadNotFound, "at the end"),
            Some(number) if number >= next => self.add(next, Fault::Missing(number), "at the end"),
            Some(number) if number < self.first_kept => {
                self.report.notes.push(format!("the given head proves nothing: record {number} has expired"));
            }
            // Its record is among the findings already.
            _ => {}
        }
        // The retention accounts for the gap at the beginning, or a part of it.
        if let Some(Finding { record: record @ 1, fault: Fault::Missing(last), .. }) =
            self.report.findings.first_mut()
        {
            *record = self.first_kept;
            if *last < self.first_kept {
                self.report.findings.remove(0);
            }
        }
        if self.report.records == 0 && self.report.findings.is_empty() {
            self.add(1, Fault::Missing(1), "the files have no record");
        }
        self.report
    }
}
