//! Finds records, the latest first, in the logs of several nodes. A search examines a bounded number of records, and
//! says where the next one continues. It verifies nothing.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::event::Outcome;
use crate::files::{self, FILE_BYTES_MAX, LogFile};
use crate::record::{self, Record};

/// Records of a page, unless the query says otherwise.
pub const COUNT_DEFAULT: usize = 100;
/// Records of a page at most.
pub const COUNT_MAX: usize = 1000;

/// Records that a node examines for one page.
pub(crate) const EXAMINED_MAX: usize = 50_000;

/// What to find. An empty text matches every record.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Query {
    /// The node's name.
    pub node: String,
    /// The interface.
    pub interface: String,
    /// The user's name.
    pub user: String,
    /// The address.
    pub address: String,
    /// The virtual host.
    pub vhost: String,
    /// The name of an [`Outcome`].
    pub outcome: String,
    /// A part of the action, in any case.
    pub action: String,
    /// A part of the object.
    pub object: String,
    /// The earliest time, in UTC: a time as in records, or its beginning.
    pub since: String,
    /// The time before which the records are, likewise.
    pub until: String,
    /// Records of the page.
    pub count: Option<usize>,
    /// [`Page::next`] of the page before.
    pub after: String,
}

/// For each node, the number below which a search continues.
type Positions = BTreeMap<String, u64>;

/// One node's part of a page.
#[derive(Debug, Serialize, Deserialize)]
pub struct Share {
    node: String,
    records: VecDeque<Record>,
    /// The number below which records were not examined; 0 if none of them can match.
    rest: u64,
}

/// The answer to a query.
#[derive(Debug, Serialize)]
pub struct Page {
    /// The latest first. There may be fewer than were asked for, or none, although more follow.
    pub records: Vec<Record>,
    /// Continues the search; `None` at its end.
    pub next: Option<String>,
}

impl Query {
    /// Checks the query, and brings it into the form that a search needs.
    ///
    /// # Errors
    /// Names the field that is invalid.
    pub fn checked(mut self) -> Result<Self, String> {
        if let Some(count) = self.count.filter(|count| !(1..=COUNT_MAX).contains(count)) {
            return Err(format!("expected a count from 1 to {COUNT_MAX}, got {count}"));
        }
        if !self.outcome.is_empty() && !Outcome::NAMES.contains(&&*self.outcome) {
            return Err(format!(
                "expected one of the outcomes {}, got {:?}",
                Outcome::NAMES.join(", "),
                self.outcome
            ));
        }
        for (name, time) in [("since", &mut self.since), ("until", &mut self.until)] {
            let expected =
                || format!("expected {name} in UTC, like 2026-01-31 or 2026-01-31T14:30:00Z, got {time:?}");
            *time = time_prefix(time).ok_or_else(expected)?;
        }
        self.positions().ok_or("expected after to be the value of next in an earlier answer")?;
        self.action.make_ascii_lowercase();
        Ok(self)
    }

    fn positions(&self) -> Option<Positions> {
        if self.after.is_empty() {
            return Some(Positions::new());
        }
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(&self.after).ok()?).ok()
    }

    fn count(&self) -> usize {
        self.count.unwrap_or(COUNT_DEFAULT).min(COUNT_MAX)
    }

    pub(crate) fn matches(&self, Record { time, event, .. }: &Record) -> bool {
        let exact = [
            (&self.interface, &*event.interface),
            (&self.user, &*event.user),
            (&self.address, &*event.address),
            (&self.vhost, &*event.vhost),
            (&self.outcome, event.outcome.name()),
        ];
        exact.into_iter().all(|(wanted, actual)| wanted.is_empty() || wanted == actual)
            && event.object.contains(&self.object)
            && event.action.to_ascii_lowercase().contains(&self.action)
            && *time >= self.since
            && (self.until.is_empty() || *time < self.until)
    }

    /// Searches the log of a node. The query must be [checked](Self::checked).
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn run(&self, node: &str, dir: &Path) -> io::Result<Share> {
        self.run_within(node, dir, EXAMINED_MAX)
    }

    pub(crate) fn run_within(&self, node: &str, dir: &Path, mut allowance: usize) -> io::Result<Share> {
        let below = self.positions().and_then(|positions| positions.get(node).copied()).unwrap_or(u64::MAX);
        let mut share = Share { node: node.to_owned(), records: VecDeque::new(), rest: 0 };
        let mut files = files::list(dir)?;
        files.retain(|file| file.first < below);
        for file in self.within_times(&files).iter().rev() {
            let text = match file.tail(FILE_BYTES_MAX) {
                // It has just expired.
                Err(error) if error.kind() == io::ErrorKind::NotFound => break,
                text => text?,
            };
            for line in text.rsplit(|byte| *byte == b'\n') {
                let Some(number) = record::number_of(line).filter(|number| *number < below) else { continue };
                if allowance == 0 || share.records.len() == self.count() {
                    return Ok(Share { rest: number + 1, ..share });
                }
                allowance -= 1;
                share
                    .records
                    .extend(record::parse(line).map(|line| line.record).filter(|found| self.matches(found)));
            }
        }
        Ok(share)
    }

    /// Leaves out the files that end before `since`, or begin after `until`.
    fn within_times<'a>(&self, files: &'a [LogFile]) -> &'a [LogFile] {
        let begins_before = |time: &str, if_damaged: bool| {
            files.partition_point(|file| file.first_time().map_or(if_damaged, |first| *first < *time))
        };
        let end = if self.until.is_empty() { files.len() } else { begins_before(&self.until, true) };
        let start =
            if self.since.is_empty() { 0 } else { begins_before(&self.since, false).saturating_sub(1) };
        files.get(start..end).unwrap_or_default()
    }

    /// Merges the shares of the nodes by time. The records of a node keep their order.
    pub fn merge(&self, mut shares: Vec<Share>) -> Page {
        let mut records = Vec::new();
        while records.len() < self.count() {
            let time = |share: &&mut Share| share.records.front().map(|record| record.time.clone());
            let Some(latest) = shares.iter_mut().max_by_key(time).and_then(|share| share.records.pop_front())
            else {
                break;
            };
            records.push(latest);
        }
        let (mut positions, mut has_more) = (self.positions().unwrap_or_default(), false);
        for share in shares {
            let below = share.records.front().map_or(share.rest, |record| record.number.saturating_add(1));
            has_more |= below > 0;
            positions.insert(share.node, below);
        }
        let next = serde_json::to_vec(&positions).ok().filter(|_| has_more);
        Page { records, next: next.map(|next| URL_SAFE_NO_PAD.encode(next)) }
    }
}

/// Returns the beginning of a time as in records, which sorts before all times that begin with it.
fn time_prefix(given: &str) -> Option<String> {
    const SHAPE: &[u8] = b"0000-00-00T00:00:00.000";
    let text = given.strip_suffix('Z').unwrap_or(given).replacen(' ', "T", 1);
    let fits = |(byte, shape): (u8, &u8)| if *shape == b'0' { byte.is_ascii_digit() } else { byte == *shape };
    let has_shape = [0, 10, 16, 19, 23].contains(&text.len()) && text.bytes().zip(SHAPE).all(fits);
    let ranges =
        [(5, "01"..="12"), (8, "01"..="31"), (11, "00"..="23"), (14, "00"..="59"), (17, "00"..="59")];
    let is_valid =
        ranges.iter().all(|(at, range)| text.get(*at..at + 2).is_none_or(|part| range.contains(&part)));
    (has_shape && is_valid).then_some(text)
}
