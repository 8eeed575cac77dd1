//! The thread of a database: it follows the owner, or takes the database over and runs its [`Writer`].

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use posthouse_cluster::group::next_era;
use posthouse_database::address::Address;
use posthouse_database::error::{Error, Kind, Result};
use posthouse_database::tables::{Claim, Claimant, Displaces, Tables};
use posthouse_model::backoff::Backoff;
use posthouse_node::broker::Broker;
use posthouse_node::broker::databases::owner::{Owner, owner};
use posthouse_node::lifecycle::start::StartError;
use posthouse_vhosts::database::{DEFAULT, Database, Databases};
use posthouse_vhosts::replication::nodes::NodeNumber;
use posthouse_vhosts::workers::Stopping;
use tracing::info;

use super::loading;
use super::writer::Writer;
use crate::epochs::latest_epoch;
use crate::expected::ExpectedFile;

/// How often a node that does not own a database checks whether it should.
const FOLLOW_PAUSE: Duration = Duration::from_millis(50);

/// Growing pauses between attempts.
pub(super) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10)..=Duration::from_secs(1));

/// Starts the threads of the databases, once the queues are restored. A standalone broker without any starts none.
pub fn start(broker: &Arc<Broker>, is_alone: bool) -> std::result::Result<(), StartError> {
    let Some(databases) = broker.services().databases() else { return Ok(()) };
    databases.restore_deletions(broker.store())?;
    if !is_alone {
        return Ok(start_all(broker, databases)?);
    }
    super::alone::set_alone(databases, broker);
    let has_queues = || broker.vhosts().all_queues().any(|queue| queue.definition.is_in_database());
    if databases.used().next().is_some() || has_queues() {
        databases.open_alone()?;
    }
    Ok(())
}

/// Starts the thread of each database.
pub(super) fn start_all(broker: &Arc<Broker>, databases: &Databases) -> io::Result<()> {
    for database in &databases.all {
        let (weak, database) = (Arc::downgrade(broker), database.clone());
        broker.workers().spawn("database", move |stopping| {
            let (asked, about) = (weak.clone(), database.clone());
            let gives_up = move || asked.upgrade().is_none_or(|broker| must_give_up(&about, &broker));
            let mut keeper = Keeper::new(database.clone(), Tables::new(database.login.clone(), gives_up));
            while let Some(broker) = weak.upgrade() {
                if database.closes_at.get().is_some() || stopping.is_requested() {
                    return keeper.close(&broker, stopping);
                }
                let pause = keeper.turn(&broker, stopping);
                drop(broker);
                database.waker.wait_at_most(pause);
            }
        })?;
    }
    Ok(())
}

/// Whether this node must stop waiting for the database.
pub(super) fn must_give_up(database: &Database, broker: &Broker) -> bool {
    let is_late = |at: &Instant| !database.is_owned() || *at <= Instant::now();
    database.closes_at.get().is_some_and(is_late)
        || matches!(owner(database, broker), Owner::Other(_) | Owner::Nobody(_))
}

struct Keeper {
    database: Arc<Database>,
    tables: Tables,
    /// Present while this node owns the database.
    writer: Option<Writer>,
    /// The node that the queues follow; none while they do not know that.
    followed: Option<Option<NodeNumber>>,
    /// The epoch of the last claim; 0 before the first.
    epoch: u32,
    /// Whether this run has served the queues before.
    has_served: bool,
    /// Whether this run has compared its SQLite file with the cluster's mark.
    has_checked_file: bool,
    /// Whether the next claim must account for a [`Kind::Taken`] or a [`Kind::Rewound`].
    was_displaced: bool,
    was_rewound: bool,
    backoff: Backoff,
    retry_at: Option<Instant>,
}

impl Keeper {
    fn new(database: Arc<Database>, tables: Tables) -> Self {
        let (writer, followed, epoch, has_served, was_displaced, was_rewound, retry_at) = Default::default();
        Self {
            database,
            tables,
            writer,
            followed,
            epoch,
            has_served,
            has_checked_file: false,
            was_displaced,
            was_rewound,
            backoff: BACKOFF,
            retry_at,
        }
    }

    /// Does what is due. Returns how long the thread may sleep unless it is woken.
    fn turn(&mut self, broker: &Arc<Broker>, stopping: &Stopping) -> Duration {
        let Some(databases) = broker.services().databases() else { return Duration::MAX };
        if !self.database.is_used() || !databases.may_begin.load(Ordering::Acquire) {
            return Duration::MAX;
        }
        if databases.alone.get().is_none() && !broker.has_joined() {
            return FOLLOW_PAUSE;
        }
        broker.mover().late_moves.finish(broker.services());
        let owner = owner(&self.database, broker);
        if owner != Owner::Unchanged {
            self.database.status.lock().is_chosen = owner == Owner::Own;
        }
        match owner {
            Owner::Own => return self.own(broker, stopping),
            Owner::Unchanged if self.writer.is_some() => return self.own(broker, stopping),
            Owner::Unchanged => {}
            Owner::Other(node) => {
                self.follow(broker, Some(node));
                self.has_checked_file = false;
                self.database.note_available();
                self.database.forget_old_deletions(broker.store());
            }
            Owner::Nobody(reason) => {
                self.follow(broker, None);
                self.database.note_problem(&reason);
            }
        }
        self.database.declared.lock().clear();
        FOLLOW_PAUSE
    }

    fn own(&mut self, broker: &Arc<Broker>, stopping: &Stopping) -> Duration {
        let done = match &mut self.writer {
            Some(writer) => writer.turn(broker, &mut self.tables, stopping),
            None if self.retry_at > Some(Instant::now()) => return FOLLOW_PAUSE,
            None => self.take_over(broker).map(|()| Duration::ZERO),
        };
        let error = match done {
            Ok(pause) => {
                if self.writer.as_ref().is_some_and(Writer::is_established) {
                    self.backoff.reset();
                }
                return pause;
            }
            Err(error) => error,
        };
        self.was_displaced |= error.kind == Kind::Taken;
        self.was_rewound |= error.kind == Kind::Rewound;
        if !must_give_up(&self.database, broker) {
            self.database.note_error(&error);
        }
        self.follow(broker, None);
        broker.cancel_stranded_consumers();
        let pause = self.backoff.next_pause();
        self.retry_at = Some(Instant::now() + pause);
        pause
    }

    /// Makes the queues empty followers of a node, or of none.
    fn follow(&mut self, broker: &Broker, leader: Option<NodeNumber>) {
        let Database { groups, group, status, .. } = &*self.database;
        if self.followed.replace(leader) == Some(leader) {
            return;
        }
        let has_led = self.writer.is_some();
        if let Some(file) = self.writer.take().and_then(|writer| writer.file)
            && self.tables.release() == Ok(true)
        {
            file.note_release(broker);
        }
        self.tables.close();
        broker.follow_group(groups, group.get(), leader);
        if has_led {
            loading::empty_queues(broker, *group);
            let status = &mut *status.lock();
            (status.warnings, status.committing_since, status.oldest_row_at, status.held_keys) =
                Default::default();
        }
    }

    fn take_over(&mut self, broker: &Arc<Broker>) -> Result<()> {
        self.follow(broker, None);
        let database = self.database.clone();
        // A node that is behind would take deleted queues for unknown ones, and one that is cut off would displace its
        // successor.
        broker.shared_definitions().map_or(Ok(()), |all| all.catch_up()).map_err(Error::unavailable)?;
        if owner(&database, broker) != Owner::Own {
            return Ok(());
        }
        let (claim, mut file) = self.claim(broker)?;
        database.must_reload.store(false, Ordering::Release);
        let forgets_marks = !self.has_served && !broker.is_in_cluster();
        let (rows, messages) = loading::load(broker, &database, &mut self.tables, claim, forgets_marks)?;
        if let Some(file) = &mut file {
            file.update(broker, rows.len() > 0)?;
        }
        database.note_available();
        broker.lead_group(&database.groups, database.group.get(), claim.epoch);
        info!(
            database = database.name,
            epoch = claim.epoch,
            queues = rows.len(),
            messages,
            "database opened"
        );
        (self.writer, self.followed, self.has_served) =
            (Some(Writer::new(broker, database, rows, file)), None, true);
        Ok(())
    }

    fn claim(&mut self, broker: &Broker) -> Result<(Claim, Option<ExpectedFile>)> {
        let database = &*self.database;
        let identity =
            broker.cluster_id().map_or_else(|| format!("{:016x}", broker.store().identity()), str::to_owned);
        let file = ExpectedFile::of(database, broker, &identity);
        let refusal_if_unused = file.as_ref().map_or(Ok(None), |file| file.check_present(broker))?;
        // After its first claim, this run notices an older file by the count of commits.
        if let Some(file) = file.as_ref().filter(|_| !self.has_checked_file) {
            file.check_complete(broker)?;
        }
        self.has_checked_file = true;
        let is_embedded = database.name == DEFAULT;
        if let Address::Sqlite(file) = &database.login.address
            && let Some(directory) = file.parent().filter(|_| is_embedded)
        {
            posthouse_storage::datadir::make_sub_directory(directory).map_err(Error::unavailable)?;
        }
        if !broker.is_in_cluster() {
            // The next run must know the claim as its own.
            broker.store().meta().flush().map_err(Error::unavailable)?;
        }
        let (known, was_rewound) = (latest_epoch(database, broker).max(self.epoch), self.was_rewound);
        let claim = self.tables.claim(&Claimant {
            broker: &identity,
            node: &broker.settings().node_name,
            displaces: match is_embedded {
                true => Displaces::Anybody,
                // A broker with a copy of the data directory has the same identity.
                false if self.was_displaced && !broker.is_in_cluster() => Displaces::Nobody,
                false => Displaces::Itself,
            },
            refusal_if_unused: refusal_if_unused.as_deref(),
            // An era tells the nodes that committed messages may be gone.
            next_epoch: &|stored| match was_rewound || stored < known {
                true => next_era(stored.max(known)).max(stored + 1),
                false => stored + 1,
            },
        })?;
        if claim.has_created {
            info!(database = database.name, "created the tables of a new database");
        }
        (self.epoch, self.was_displaced, self.was_rewound) = (claim.epoch, false, false);
        Ok((claim, file.map(|file| file.claimed(claim.epoch))))
    }

    /// Commits what is left, and lets another broker take over at once.
    fn close(mut self, broker: &Arc<Broker>, stopping: &Stopping) {
        let is_finished =
            self.writer.as_mut().is_some_and(|writer| writer.finish(broker, &mut self.tables, stopping));
        // `follow` releases an SQLite file.
        if is_finished
            && !broker.is_in_cluster()
            && matches!(self.database.login.address, Address::Postgres(_))
        {
            // The lease ends by itself otherwise.
            let _ = self.tables.release();
        }
        if self.writer.is_some() {
            self.follow(broker, None);
        }
    }
}
