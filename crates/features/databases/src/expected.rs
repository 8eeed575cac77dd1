//! Remembers that an SQLite file has queues, so that no empty or older database silently takes its place.
//!
//! The mark is a global parameter, which outlives the node with the file. The owner sets the mark after the file has
//! its first queue and before any message is confirmed, so a crash during the first use leaves nothing to wait for.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use posthouse_database::address::Address;
use posthouse_database::copies::{LastUse, last_use};
use posthouse_database::error::{Error, Result};
use posthouse_node::broker::Broker;
use posthouse_vhosts::database::{Database, group_of};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tracing::warn;

/// The name of the mark is this and the name of the database.
const PREFIX: &str = "expected_database.";

/// How long the mark may lag behind the file. Storing it with each commit would double the syncs of a confirm.
const LAG_MAX: Duration = Duration::from_secs(2);

/// The mark lags, so it cannot tell the final files of a crashed broker from a copy of its last moments.
const UNCLOSED: &str =
    "has moved after a crash, and is complete only if it was copied after the broker had ended";

/// Returns the name of the database if a global parameter is such a mark.
pub fn expected_by(parameter: &str) -> Option<&str> {
    parameter.strip_prefix(PREFIX)
}

fn parameter_of(database: &str) -> String {
    format!("{PREFIX}{database}")
}

/// Whether the named database must have an SQLite file, because that file has stored queues which still exist.
pub fn is_expected(broker: &Broker, database: &str) -> bool {
    broker.parameters().look(&parameter_of(database), |_| ()).is_some()
        && broker.queues_of(group_of(database).get()).next().is_some()
}

/// The latest claim of a file.
#[derive(Serialize, Deserialize)]
struct Mark {
    /// The identity of the broker or cluster. A restore or a promotion has another.
    broker: String,
    /// The path and the node, as operators read them.
    place: String,
    epoch: u32,
    /// The file has at least so many commits of this claim.
    commits: i64,
    /// The owner has released the file, so a copy that lacks the release is older.
    is_released: bool,
}

impl Mark {
    /// Returns why a file may lack commits of this claim.
    fn doubt(&self, file: LastUse) -> Option<&'static str> {
        if (file.epoch, file.commits, file.is_released) < (self.epoch, self.commits, self.is_released) {
            Some("is an older copy, or lacks its -wal file")
        } else if !file.is_released && !file.has_log {
            Some("was not closed by the broker, and has no -wal file")
        } else {
            None
        }
    }
}

/// The SQLite file that this node is about to own, or owns.
pub(super) struct ExpectedFile {
    database: String,
    parameter: String,
    path: PathBuf,
    mark: Mark,
    move_only_closed: bool,
    is_stored: bool,
    /// Since when the stored mark has lacked a commit.
    lags_since: Option<Instant>,
}

impl ExpectedFile {
    /// Returns none for PostgreSQL.
    pub(super) fn of(database: &Database, broker: &Broker, identity: &str) -> Option<Self> {
        let Address::Sqlite(path) = &database.login.address else { return None };
        let place = format!("{} on node {}", path.display(), broker.settings().node_name);
        Some(Self {
            database: database.name.clone(),
            parameter: parameter_of(&database.name),
            path: path.clone(),
            mark: Mark { broker: identity.to_owned(), place, epoch: 0, commits: 0, is_released: false },
            move_only_closed: database.move_only_closed,
            is_stored: false,
            lags_since: None,
        })
    }

    fn refusal(&self, problem: &str) -> String {
        format!(
            "{problem}: stop the node and put the file there with its own -wal file, if it has one, and no other; \
             or give the messages up with posthouse ctl clear_global_parameter {}",
            self.parameter
        )
    }

    /// Returns why a database that no broker has used must be refused, if queues rely on an earlier file.
    ///
    /// # Errors
    /// Queues rely on a file, and there is none. A new file would be in the way of the one that an operator brings.
    pub(super) fn check_present(&self, broker: &Broker) -> Result<Option<String>> {
        if !is_expected(broker, &self.database) {
            return Ok(None);
        }
        let refusal =
            self.refusal(&format!("the file with the messages of its queues is not at {}", self.mark.place));
        match self.path.try_exists() {
            Ok(false) => Err(Error::unavailable(refusal)),
            _ => Ok(Some(refusal)),
        }
    }

    /// Compares the file with the stored mark, before anything is written that its `-wal` file would not fit.
    ///
    /// # Errors
    /// The file has moved and may be incomplete. In its old place, an older copy is an operator's restore.
    pub(super) fn check_complete(&self, broker: &Broker) -> Result<()> {
        let stored = broker.parameters().look(&self.parameter, |value| Mark::deserialize(value).ok());
        let Some(stored) = stored.flatten().filter(|_| is_expected(broker, &self.database)) else {
            return Ok(());
        };
        let has_moved = stored.broker == self.mark.broker && stored.place != self.mark.place;
        let file = match last_use(&self.path) {
            Ok(file) => file,
            Err(error) if has_moved => return Err(error),
            // The claim reports a file that cannot be read.
            Err(_) => return Ok(()),
        };
        let (doubt, is_refused) = match stored.doubt(file) {
            Some(doubt) => (doubt, has_moved),
            None if has_moved && !file.is_released => (UNCLOSED, self.move_only_closed),
            None => return Ok(()),
        };
        let problem = format!("the file {} {doubt}", self.mark.place);
        if is_refused {
            return Err(Error::unavailable(
                self.refusal(&format!("{problem}; it was last at {}", stored.place)),
            ));
        }
        warn!(database = self.database, "{problem}: confirmed messages may be missing");
        Ok(())
    }

    pub(super) fn claimed(mut self, epoch: u32) -> Self {
        self.mark.epoch = epoch;
        self
    }

    /// Stores or removes the mark, unless the mark is right.
    pub(super) fn update(&mut self, broker: &Broker, has_queues: bool) -> Result<()> {
        let parameters = broker.parameters();
        if !has_queues {
            parameters.remove(broker.store(), broker.events(), &self.parameter);
        } else if !self.is_stored || parameters.look(&self.parameter, |_| ()).is_none() {
            parameters.put(broker.store(), broker.events(), &self.parameter, json!(self.mark));
            broker.store().meta().flush().map_err(Error::unavailable)?;
        }
        self.is_stored = has_queues;
        Ok(())
    }

    /// Records that the file has its last commit. A node that stops does not wait for the cluster to store that.
    pub(super) fn note_release(mut self, broker: &Broker) {
        self.mark.is_released = true;
        self.refresh(broker);
    }

    /// Records the count of commits after one that has changed rows.
    pub(super) fn note_commits(&mut self, commits: i64) {
        self.mark.commits = commits;
        self.lags_since.get_or_insert_with(Instant::now);
    }

    /// Stores the count of commits if it is due.
    pub(super) fn catch_up(&mut self, broker: &Broker) {
        if self.lags_since.is_some_and(|since| since.elapsed() >= LAG_MAX) {
            self.refresh(broker);
        }
    }

    fn refresh(&mut self, broker: &Broker) {
        if broker.minority().is_none() {
            broker.parameters().refresh(broker.store(), &self.parameter, json!(self.mark));
            self.lags_since = None;
        }
    }
}
