//! Tells the partitions and groups of a transaction, on whichever nodes they are, of its beginning and its end.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use posthouse_kafka::ErrorCode;
use posthouse_kafka::transactions::{Decision, Participant, Producer, Transaction};
use posthouse_model::fail_points;
use posthouse_node::broker::coordinators::coordinator_stream_of;
use posthouse_node::cluster::requests::relay::Command;
use posthouse_node::log::{Leader, Log, LogError, Turn};
use posthouse_vhosts::connection::reply::Reply;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::{Coordinator, Coordinators, WAIT_TIMEOUT, new_producer_id};

/// The pause before a participant is asked again whose leader did not answer.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// What a participant is told.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Order {
    Begin,
    Commit,
    Abort,
}

/// What has become of an order.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Outcome {
    /// It is stored.
    Done,
    /// The stream is deleted.
    Gone,
    /// The transaction has ended before this beginning.
    Fenced,
    /// The group's coordinator is at its limit.
    Full,
    /// It is to be repeated.
    Unknown,
}

/// An order for the coordinator of a group.
#[derive(Serialize, Deserialize)]
struct TellGroup {
    vhost: String,
    group: String,
    producer: u64,
    epoch: u16,
    serial: u64,
    order: Order,
}

impl Command for TellGroup {
    const NAME: &str = "tell_consumer_group";
    const PATIENCE: Duration = Duration::from_secs(2);
    const IS_BULKY: bool = false;
    type Output = Outcome;
}

/// Serves the orders of other nodes.
pub(super) fn serve(all: &Arc<Coordinators>) {
    let weak = Arc::downgrade(all);
    all.broker.serve_command(move |_, command: TellGroup| {
        Ok(weak.upgrade().map_or(Outcome::Unknown, |all| Reply::new(command.run(all)).wait()))
    });
}

impl TellGroup {
    async fn run(self, all: Arc<Coordinators>) -> Outcome {
        let Self { vhost, group, producer, epoch, serial, order } = self;
        let transaction = Transaction { producer: Producer { id: producer, epoch }, serial };
        let stored = async {
            let vhost = all.broker.vhost(&vhost).map_err(|_| ErrorCode::NotCoordinator)?;
            let coordinator = all.of(&vhost, &group)?;
            coordinator.run(|machines, now| match order {
                Order::Begin => machines.groups.begin_transaction(&group, transaction, now),
                Order::Commit | Order::Abort => {
                    machines.groups.end_transaction(&group, transaction, order == Order::Commit, now);
                    Ok(())
                }
            })?;
            coordinator.until_safe().await
        };
        match stored.await {
            Ok(()) => Outcome::Done,
            Err(ErrorCode::ProducerFenced) => Outcome::Fenced,
            Err(ErrorCode::PolicyViolation) => Outcome::Full,
            Err(_) => Outcome::Unknown,
        }
    }
}

/// Carries out a decision once it is safe. If this node ceases to lead, its successor finds the decision in the table.
pub(super) async fn complete(coordinator: Arc<Coordinator>, decision: Decision) {
    while coordinator.until_safe().await.is_err() {
        if !coordinator.is_current() {
            return;
        }
        sleep(RETRY_AFTER).await;
    }
    debug_assert!(
        coordinator.look(|machines| machines.transactions.is_completing(&decision.name)),
        "a decision stands until its participants have it"
    );
    fail_points::reach("kafka.decided");
    let order = if decision.is_commit { Order::Commit } else { Order::Abort };
    let orders = decision.participants.iter().map(|to| coordinator.insist(to, decision.transaction, order));
    if join_all(orders).await.iter().all(|outcome| matches!(outcome, Outcome::Done | Outcome::Gone)) {
        fail_points::reach("kafka.told");
        let _ = coordinator.run(|machines, now| {
            machines.transactions.complete(&decision, new_producer_id(), now);
            Ok(())
        });
        coordinator.completed.notify_waiters();
    }
}

impl Coordinator {
    /// Lets a transaction change a participant that is [enlisted](Self::enlist).
    pub(crate) async fn begin(&self, transaction: Transaction, at: &Participant) -> Result<(), ErrorCode> {
        match timeout(WAIT_TIMEOUT, self.insist(at, transaction, Order::Begin)).await {
            Ok(Outcome::Done) => Ok(()),
            Ok(Outcome::Gone) => Err(ErrorCode::UnknownTopicOrPartition),
            Ok(Outcome::Fenced) => Err(ErrorCode::ProducerFenced),
            Ok(Outcome::Full) => Err(ErrorCode::PolicyViolation),
            Ok(Outcome::Unknown) => Err(ErrorCode::NotCoordinator),
            Err(_) => Err(ErrorCode::CoordinatorNotAvailable),
        }
    }

    /// Waits until all participants have the decision of a transactional id, but not for long.
    pub(crate) async fn until_complete(self: &Arc<Self>, name: &str) {
        let waiting = async {
            loop {
                let completed = self.completed.notified();
                match self.run(|machines, _| Ok(machines.transactions.is_completing(name))) {
                    Ok(true) => completed.await,
                    _ => return,
                }
            }
        };
        let _ = timeout(WAIT_TIMEOUT, waiting).await;
    }

    /// Repeats an order until its outcome is known, or this coordinator has a successor.
    async fn insist(&self, participant: &Participant, transaction: Transaction, order: Order) -> Outcome {
        while self.is_current() {
            let outcome = match participant {
                Participant::Stream(name) => self.tell_stream(name, transaction, order).await,
                Participant::Group(name) => self.tell_group(name, transaction, order).await,
            };
            if outcome != Outcome::Unknown {
                return outcome;
            }
            sleep(RETRY_AFTER).await;
        }
        Outcome::Unknown
    }

    async fn tell_stream(&self, name: &str, transaction: Transaction, order: Order) -> Outcome {
        if self.vhost.find_queue(name).is_none() {
            // A new coordinator may not have adopted a new topic yet.
            let (done, caught_up) = oneshot::channel();
            self.broker.catch_up_then(Box::new(move || _ = done.send(())));
            if !matches!(timeout(WAIT_TIMEOUT, caught_up).await, Ok(Ok(()))) {
                return Outcome::Unknown;
            }
        }
        let Some(log) = Log::open(&self.broker, &self.vhost, name) else { return Outcome::Gone };
        let Transaction { producer: Producer { id, epoch }, serial } = transaction;
        let turn = Turn { producer: id, epoch, serial };
        let told = match order {
            Order::Begin => log.begin_transaction(turn),
            Order::Commit | Order::Abort => log.end_transaction(turn, order == Order::Commit),
        };
        match timeout(WAIT_TIMEOUT, told).await {
            Ok(Ok(())) => Outcome::Done,
            Ok(Err(LogError::Fenced)) => Outcome::Fenced,
            // The next attempt finds out whether it is deleted.
            _ => Outcome::Unknown,
        }
    }

    async fn tell_group(&self, group: &str, transaction: Transaction, order: Order) -> Outcome {
        let Some(all) = self.all.upgrade() else { return Outcome::Unknown };
        let Ok(log) = all.stream(&self.vhost, &coordinator_stream_of(group)).await else {
            return Outcome::Unknown;
        };
        let Transaction { producer: Producer { id, epoch }, serial } = transaction;
        let (vhost, group) = (self.vhost.name().to_string(), group.to_owned());
        let command = TellGroup { vhost, group, producer: id, epoch, serial, order };
        match log.leader() {
            Leader::Here => command.run(all).await,
            Leader::Node(node) => self.broker.call(&node, &command).await.unwrap_or(Outcome::Unknown),
            Leader::Unknown => Outcome::Unknown,
        }
    }
}
