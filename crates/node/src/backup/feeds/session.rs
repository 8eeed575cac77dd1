//! The feed of one standby on one node.

use std::collections::BTreeSet;
use std::fs::File;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use posthouse_audit::event::Event;
use posthouse_backup::manifest::Kind;
use posthouse_model::ids::QueueId;
use posthouse_model::sync::Mutex;
use posthouse_storage::StorageError;
use posthouse_storage::engine::{Feed, Part};

use super::protocol::{Answer, Cut, Fault, Outcome, READ_BYTES, StandbyId};
use super::{StandbyRow, describe};
use crate::backup::source::{
    self, backlogs_with, catch_up, failed, kind_of, part_of, storage, store_definitions,
};
use crate::broker::Broker;
use crate::database::DEFAULT_FILE;

/// After so long without a request, a standby counts as silent.
const SILENCE: Duration = Duration::from_secs(10);

/// More than the resolution of the times of files.
const FILE_TIME_MARGIN: Duration = Duration::from_secs(2);

pub(super) struct Session {
    pub(super) standby: StandbyId,
    pub(super) number: u64,
    pub(super) feed: Feed,
    groups: BTreeSet<u16>,
    files: Vec<(Kind, u64)>,
    /// Until the first cut.
    definitions: Mutex<Vec<u8>>,
    database: Mutex<Option<Arc<DatabaseCopy>>>,
    progress: Mutex<Progress>,
}

struct DatabaseCopy {
    number: u64,
    began_at: SystemTime,
    file: File,
}

/// What the standby has last said.
struct Progress {
    heard_at: Instant,
    /// Its lag, and when it had that.
    lag: Option<(Duration, Instant)>,
    /// None until its first cut.
    stored: Option<u64>,
}

fn lag_now(lag_ms: Option<u64>) -> Option<(Duration, Instant)> {
    lag_ms.map(|ms| (Duration::from_millis(ms), Instant::now()))
}

impl Session {
    pub(super) fn begin(
        broker: &Broker,
        (standby, number): (StandbyId, u64),
        (groups, limit): (BTreeSet<u16>, u64),
        lag_ms: Option<u64>,
    ) -> Result<Self, Fault> {
        let progress = Progress { heard_at: Instant::now(), lag: lag_now(lag_ms), stored: None };
        catch_up(broker, &groups)?;
        let (storage, wanted) = (storage(broker)?, backlogs_with(broker, &groups));
        let feed = storage.begin_feed(broker, (groups.clone(), limit), &wanted).map_err(failed)?;
        store_definitions(broker)?;
        let definitions = storage.meta.dump().map_err(failed)?;
        let parts = feed
            .image()
            .parts()
            .into_iter()
            .filter(|(part, _)| matches!(part, Part::States | Part::Segment(_)));
        let files = parts.map(|(part, length)| (kind_of(part), length));
        let files = files.chain([(Kind::Definitions, definitions.len() as u64)]).collect();
        tracing::info!(standby = standby.name, "standby copies this node");
        broker.audit().inspect(|log| log.note(Event::of_broker("standby").on("", &standby.name)));
        let (definitions, progress) = (Mutex::new(definitions), Mutex::new(progress));
        Ok(Self { standby, number, feed, groups, files, definitions, database: Mutex::default(), progress })
    }

    pub(super) fn files(&self) -> Vec<(Kind, u64)> {
        self.files.clone()
    }

    /// Returns why the feed was given up, if it was.
    pub(super) fn problem(&self) -> Option<String> {
        self.feed.end().err().map(|error| match error {
            StorageError::Image(problem) => problem,
            other => other.to_string(),
        })
    }

    /// Begins a step.
    fn hear(&self) -> Result<(), Fault> {
        self.progress.lock().heard_at = Instant::now();
        self.problem().map_or(Ok(()), |problem| Err(Fault::Gone(problem)))
    }

    pub(super) fn is_silent(&self) -> bool {
        self.progress.lock().heard_at.elapsed() > SILENCE
    }

    pub(super) fn read(&self, kind: Kind, range: Range<u64>, out: &mut Vec<u8>) -> Result<(), Fault> {
        self.hear()?;
        let missing = || Fault::Gone("it has no such bytes".to_owned());
        let is_known = kind == Kind::Journal
            || self.files.iter().any(|&(known, length)| known == kind && range.end <= length);
        if range.end.checked_sub(range.start).is_none_or(|length| length > READ_BYTES) {
            return Err(missing());
        }
        match part_of(kind) {
            Some(part) if is_known => {
                self.feed.read(part, range, out).map_err(|error| Fault::Gone(error.to_string()))
            }
            None if is_known => {
                let definitions = self.definitions.lock();
                out.extend_from_slice(
                    definitions.get(range.start as usize..range.end as usize).ok_or_else(missing)?,
                );
                Ok(())
            }
            None if kind == Kind::Database => {
                let copy = self.database.lock().clone().ok_or_else(missing)?;
                Ok(source::read_file(&copy.file, range, out)?)
            }
            _ => Err(missing()),
        }
    }

    pub(super) fn copy_database(&self, broker: &Broker, known: Option<u64>) -> Outcome {
        self.hear()?;
        let (storage, last) = (storage(broker)?, self.database.lock().clone());
        let changed_at = ["", "-wal"].map(|end| storage.path().join(format!("{DEFAULT_FILE}{end}")));
        let changed_at = changed_at.iter().filter_map(|file| file.metadata().ok()?.modified().ok()).max();
        let is_current = |last: &DatabaseCopy| {
            Some(last.number) == known && changed_at.is_some_and(|at| at + FILE_TIME_MARGIN < last.began_at)
        };
        if last.as_deref().is_some_and(is_current) && !broker.is_demoted() {
            return Ok(Answer::Done);
        }
        let (number, began_at) = (last.map_or(0, |last| last.number + 1), SystemTime::now());
        let file = source::copy_database(storage)?;
        let length = file.metadata().map_err(failed)?.len();
        *self.database.lock() = Some(Arc::new(DatabaseCopy { number, began_at, file }));
        Ok(Answer::Copied(number, length))
    }

    pub(super) fn cut(&self, broker: &Broker, cut: Cut, out: &mut Vec<u8>) -> Outcome {
        self.hear()?;
        let Cut { stored, from, lag_ms, queues } = cut;
        *self.progress.lock() =
            Progress { heard_at: Instant::now(), lag: lag_now(lag_ms), stored: Some(stored) };
        *self.definitions.lock() = Vec::new();
        self.feed.release(stored);
        let is_quiet = broker.is_quiet();
        catch_up(broker, &self.groups)?;
        store_definitions(broker)?;
        if let Some(queues) = queues {
            let (queues, wanted) =
                (queues.into_iter().map(QueueId).collect(), backlogs_with(broker, &self.groups));
            storage(broker)?
                .messages
                .summarize(&self.feed, (broker, &wanted), queues, is_quiet)
                .map_err(failed)?;
        }
        let end = self.feed.cut().map_err(failed)?;
        self.read(Kind::Journal, from..end.min(from.saturating_add(READ_BYTES)), out)?;
        Ok(Answer::Cut { end, is_quiet, description: describe(broker)? })
    }

    pub(super) fn row(&self, node: &str) -> StandbyRow {
        let (problem, is_silent, progress) = (self.problem(), self.is_silent(), self.progress.lock());
        let state = match (&problem, progress.stored) {
            (Some(_), _) => "lost",
            (None, None) => "copying",
            (None, Some(_)) if is_silent => "silent",
            (None, Some(_)) => "following",
        };
        StandbyRow {
            name: self.standby.name.clone(),
            primary: node.to_owned(),
            state,
            lag_seconds: progress
                .lag
                .map(|(lag, at)| lag.saturating_add(at.elapsed()).as_millis() as f64 / 1000.0),
            lag_bytes: self.feed.end().ok().map(|end| end.saturating_sub(progress.stored.unwrap_or(0))),
            problem: problem.unwrap_or_default(),
        }
    }
}
