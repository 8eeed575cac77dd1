//! The groups and transactional ids of one stream, for as long as this node leads it without a break.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use posthouse_kafka::ErrorCode;
use posthouse_kafka::groups::{Effects, Grant, Groups, Ticket};
use posthouse_kafka::table::{Entry, TableError};
use posthouse_kafka::transactions::Transactions;
use posthouse_model::lasting;
use posthouse_model::sync::Mutex;
use posthouse_node::broker::Broker;
use posthouse_node::log::Log;
use posthouse_vhosts::clock::{is_trusted, now_ms, uptime_ms};
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::vhost::VirtualHost;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::catalog::KnownTopics;
use super::limits::Charges;
use super::{Coordinators, Streams, WAIT_TIMEOUT, participants};

/// How often offsets are checked for their expiry, and for the deletion of their topics.
const SWEEP_INTERVAL_MS: u64 = 60_000;
/// A smaller difference from the time of day is not taken for a setting of the clock.
const CLOCK_STEP_MS: u64 = 1_000;

/// The state of a coordinator.
pub(crate) struct Machines {
    pub(crate) groups: Groups,
    pub(crate) transactions: Transactions,
    /// Joins and syncs that wait for other members.
    waiting: HashMap<Ticket, oneshot::Sender<Result<Grant, ErrorCode>>>,
    last_ticket: Ticket,
    last_sweep: u64,
    /// None once the coordinator has resigned.
    charges: Option<Charges>,
}

/// The coordinator of the names that belong to one stream.
pub(crate) struct Coordinator {
    pub(super) all: Weak<Coordinators>,
    pub(super) broker: Arc<Broker>,
    pub(super) vhost: Arc<VirtualHost>,
    runtime: Handle,
    log: Log,
    reign: u64,
    /// The time of day at an uptime of zero. It changes under the lock of the machines.
    clock_base_ms: AtomicU64,
    /// The uptime at which the table was loaded.
    loaded_ms: u64,
    /// Taken before the log's staging lock, so that changes are stored in the order in which they are made.
    machines: Mutex<Machines>,
    /// Never locked together with the machines.
    pub(super) topics: Mutex<KnownTopics>,
    /// Notified when a transaction is complete, and when the coordinator resigns.
    pub(super) completed: Notify,
}

impl Coordinator {
    pub(super) fn load(
        all: &Coordinators,
        vhost: &Arc<VirtualHost>,
        (log, reign): (Log, u64),
        entries: &[Entry],
    ) -> Result<Arc<Self>, TableError> {
        let now = now_ms();
        let (groups, transactions) = (Groups::load(entries, now)?, Transactions::load(entries)?);
        let mut charges = Charges::new(vhost, log.name());
        charges.report(&groups, &transactions);
        // It fails only when the reign has ended.
        let _ = log.look(|stream| stream.count_table_elsewhere());
        let machines = Machines {
            groups,
            transactions,
            waiting: HashMap::new(),
            last_ticket: 0,
            last_sweep: now,
            charges: Some(charges),
        };
        Ok(Arc::new(Self {
            all: all.itself.clone(),
            broker: all.broker.clone(),
            vhost: vhost.clone(),
            runtime: all.runtime.clone(),
            log,
            reign,
            clock_base_ms: now_ms().saturating_sub(uptime_ms()).into(),
            loaded_ms: uptime_ms(),
            machines: Mutex::new(machines),
            topics: Mutex::default(),
            completed: Notify::new(),
        }))
    }

    /// Runs a call of the machines with the present time, and carries out what it leaves to be done. Nothing that it
    /// has changed or seen may be told to a client before [`Self::until_safe`].
    pub(crate) fn run<T>(
        self: &Arc<Self>,
        call: impl FnOnce(&mut Machines, u64) -> Result<T, ErrorCode>,
    ) -> Result<T, ErrorCode> {
        let machines = &mut *self.machines.lock();
        let charges = machines.charges.as_mut().filter(|_| self.leads()).ok_or(ErrorCode::NotCoordinator)?;
        charges.limit(&mut machines.groups, &mut machines.transactions);
        self.follow_clock(machines);
        let outcome = call(machines, self.now_ms());
        self.carry_out(machines);
        outcome
    }

    /// Ids and offsets age by the time of day, but setting the clock must not end sessions and transactions.
    fn follow_clock(&self, machines: &mut Machines) {
        let base_ms = now_ms().saturating_sub(uptime_ms());
        let step_ms = base_ms as i64 - self.clock_base_ms.load(Ordering::Relaxed) as i64;
        if step_ms.unsigned_abs() >= CLOCK_STEP_MS {
            self.clock_base_ms.store(base_ms, Ordering::Relaxed);
            machines.groups.shift_timeouts(step_ms);
            machines.transactions.shift_timeouts(step_ms, self.now_ms());
        }
    }

    fn carry_out(self: &Arc<Self>, machines: &mut Machines) {
        if let Some(charges) = &mut machines.charges {
            charges.settle(&mut machines.groups, &mut machines.transactions);
        }
        let Effects { mut changes, answers } = machines.groups.take_effects();
        changes.append(&mut machines.transactions.take_changes());
        if !changes.is_empty() {
            // It fails only when the reign ends, which `until_safe` reports.
            drop(self.log.put(changes));
        }
        for (ticket, answer) in answers {
            // The connection may have ended.
            machines
                .waiting
                .remove(&ticket)
                .into_iter()
                .zip([answer])
                .for_each(|(to, answer)| _ = to.send(answer));
        }
        for decision in machines.transactions.take_decisions() {
            self.runtime.spawn(lasting::task("coordinators", participants::complete(self.clone(), decision)));
        }
    }

    /// Reads the machines, which may be out of date.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&Machines) -> T) -> T {
        look(&self.machines.lock())
    }

    /// The time by which the state machines run, in milliseconds.
    pub(crate) fn now_ms(&self) -> u64 {
        self.clock_base_ms.load(Ordering::Relaxed) + uptime_ms()
    }

    /// Waits until all changes so far are safe from crashes and failovers.
    pub(crate) async fn until_safe(&self) -> Result<(), ErrorCode> {
        match timeout(WAIT_TIMEOUT, self.log.put(Vec::new())).await {
            Ok(Ok(())) if self.leads() => Ok(()),
            Ok(_) => Err(ErrorCode::NotCoordinator),
            Err(_) => Err(ErrorCode::CoordinatorNotAvailable),
        }
    }

    /// Runs a join or a sync. Returns a refusal at once, and a grant when it is safe.
    pub(crate) fn await_grant(
        self: &Arc<Self>,
        call: impl FnOnce(&mut Groups, Ticket, u64),
    ) -> Result<Reply<Result<Grant, ErrorCode>>, ErrorCode> {
        let (sender, mut receiver) = oneshot::channel();
        self.run(|machines, now| {
            machines.last_ticket += 1;
            machines.waiting.insert(machines.last_ticket, sender);
            call(&mut machines.groups, machines.last_ticket, now);
            Ok(())
        })?;
        let (early, coordinator) = (receiver.try_recv().ok().transpose()?, self.clone());
        Ok(Reply::new(async move {
            let grant = match early {
                Some(grant) => grant,
                None => receiver.await.map_err(|_| ErrorCode::NotCoordinator)??,
            };
            coordinator.until_safe().await.map(|()| grant)
        }))
    }

    /// Ends what has timed out.
    pub(super) fn expire(self: &Arc<Self>, retention_ms: u64) {
        // A coordinator that has resigned has nothing to do.
        let _ = self.run(|machines, now| {
            machines.groups.expire_members(now);
            if !is_trusted() {
                return Ok(());
            }
            machines.transactions.expire(now);
            if now.abs_diff(machines.last_sweep) >= SWEEP_INTERVAL_MS {
                machines.last_sweep = now;
                // A new coordinator may not have adopted a new topic yet.
                let knows_topics = uptime_ms() >= self.loaded_ms + SWEEP_INTERVAL_MS / 2;
                let mut streams = Streams::new(&self.broker, &self.vhost);
                machines.groups.expire_offsets(now, retention_ms, |partition, offset| {
                    knows_topics && !streams.applies(partition, offset)
                });
            }
            Ok(())
        });
    }

    pub(crate) fn is_current(&self) -> bool {
        self.machines.lock().charges.is_some() && self.leads()
    }

    /// Sends all who wait to look for the next coordinator.
    pub(super) fn resign(&self) {
        let mut machines = self.machines.lock();
        machines.charges = None;
        machines.waiting.clear();
        self.completed.notify_waiters();
    }

    fn leads(&self) -> bool {
        self.log.reign() == Ok(self.reign)
    }
}
