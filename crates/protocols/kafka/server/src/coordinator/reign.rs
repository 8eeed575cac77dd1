//! The groups and transactional ids of one stream, for as long as this node leads it without a break.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use posthouse_kafka::ErrorCode;
use posthouse_kafka::groups::{Effects, Grant, Groups, Ticket};
use posthouse_kafka::table::{Entry, TableError};
use posthouse_kafka::transactions::Transactions;
use posthouse_model::lasting;
use posthouse_model::sync::Mutex;
use posthouse_node::broker::Broker;
use posthouse_node::log::Log;
use posthouse_vhosts::clock::{now_ms, uptime_ms};
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::vhost::VirtualHost;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::catalog::KnownTopics;
use super::{Coordinators, Streams, WAIT_TIMEOUT, participants};

/// How often offsets are checked for their expiry, and for the deletion of their topics.
const SWEEP_INTERVAL_MS: u64 = 60_000;

/// The state of a coordinator.
pub(crate) struct Machines {
    pub(crate) groups: Groups,
    pub(crate) transactions: Transactions,
    /// Joins and syncs that wait for other members.
    waiting: HashMap<Ticket, oneshot::Sender<Result<Grant, ErrorCode>>>,
    last_ticket: Ticket,
    next_sweep: u64,
    has_resigned: bool,
}

/// The coordinator of the names that belong to one stream.
pub(crate) struct Coordinator {
    pub(super) all: Weak<Coordinators>,
    pub(super) broker: Arc<Broker>,
    pub(super) vhost: Arc<VirtualHost>,
    runtime: Handle,
    log: Log,
    reign: u64,
    /// The time of day at an uptime of zero. Setting the clock must not end sessions.
    clock_base_ms: u64,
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
        let machines = Machines {
            groups: Groups::load(entries, now)?,
            transactions: Transactions::load(entries)?,
            waiting: HashMap::new(),
            last_ticket: 0,
            next_sweep: now + SWEEP_INTERVAL_MS,
            has_resigned: false,
        };
        Ok(Arc::new(Self {
            all: all.itself.clone(),
            broker: all.broker.clone(),
            vhost: vhost.clone(),
            runtime: all.runtime.clone(),
            log,
            reign,
            clock_base_ms: now.saturating_sub(uptime_ms()),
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
        let mut machines = self.machines.lock();
        if machines.has_resigned || !self.leads() {
            return Err(ErrorCode::NotCoordinator);
        }
        let outcome = call(&mut machines, self.now_ms());
        self.carry_out(&mut machines);
        outcome
    }

    fn carry_out(self: &Arc<Self>, machines: &mut Machines) {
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
        self.clock_base_ms + uptime_ms()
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
            machines.transactions.expire(now);
            if now >= machines.next_sweep {
                machines.next_sweep = now + SWEEP_INTERVAL_MS;
                let mut streams = Streams::new(&self.broker, &self.vhost);
                machines.groups.expire_offsets(now, retention_ms, |partition, offset| {
                    !streams.applies(partition, offset)
                });
            }
            Ok(())
        });
    }

    pub(crate) fn is_current(&self) -> bool {
        !self.machines.lock().has_resigned && self.leads()
    }

    /// Sends all who wait to look for the next coordinator.
    pub(super) fn resign(&self) {
        let mut machines = self.machines.lock();
        machines.has_resigned = true;
        machines.waiting.clear();
        self.completed.notify_waiters();
    }

    fn leads(&self) -> bool {
        self.log.reign() == Ok(self.reign)
    }
}
