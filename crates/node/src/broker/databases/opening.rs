//! Tells the threads of databases when to begin and when to end.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use posthouse_database::tables::LEASE;
use posthouse_vhosts::database::Database;
use posthouse_vhosts::database::status::Status;

use crate::broker::Broker;

/// The pause of a caller that waits for the threads.
const POLL: Duration = Duration::from_millis(2);

/// How long a standalone broker waits at its start until its databases are read or have failed.
const START_TIME: Duration = LEASE.saturating_add(Duration::from_secs(2));

/// How long a broker that stops waits for its last settlements, and then for their commit.
const CLOSE_TIME: Duration = Duration::from_secs(2);

impl Broker {
    /// Lets the threads begin, once the first definitions are there. On a standalone broker, waits a moment for them,
    /// so that the first clients find the queues of a database that works.
    pub(crate) fn open_databases(&self) {
        let Some(databases) = self.services().databases() else { return };
        databases.may_begin.store(true, Ordering::Release);
        databases.used().for_each(|database| database.waker.resume());
        let is_settled = |database: &Arc<Database>| {
            let has_failed = |status: &Status| status.problem.is_some() && !status.awaits_lease;
            database.is_owned() || has_failed(&database.status.lock())
        };
        let since = Instant::now();
        while databases.alone.get().is_some()
            && !databases.used().all(is_settled)
            && since.elapsed() < START_TIME
        {
            std::thread::sleep(POLL);
        }
    }

    /// Commits what clients have done so far, and ends the threads' work. Does not wait for a database that is down.
    pub fn close_databases(&self) {
        let Some(databases) = self.services().databases() else { return };
        let owned: Vec<_> = databases.used().filter(|database| database.is_owned()).collect();
        for database in owned.iter().filter(|database| database.status.lock().problem.is_none()) {
            let shard = self.shards.get().and_then(|shards| shards.group(database.group.get())).cloned();
            if let Some((shard, requests)) = shard.zip(self.requests.get()) {
                requests
                    .begin(async move { _ = tokio::time::timeout(CLOSE_TIME, shard.until_handled()).await })
                    .wait();
            }
        }
        let until = Instant::now() + CLOSE_TIME;
        for database in &databases.all {
            database.closes_at.get_or_init(|| until);
            database.waker.resume();
        }
        while owned.iter().any(|database| database.is_owned()) && Instant::now() < until + CLOSE_TIME {
            std::thread::sleep(POLL);
        }
    }
}
