//! The coordinator of local transactions. A transaction belongs to the session and the link that declared it.

use std::ops::RangeInclusive;

use posthouse_amqp10::composites::states::{Accepted, Control, Declared, State};
use posthouse_amqp10::composites::{Binary, Field};
use posthouse_amqp10::fault::{Fault, condition};
use posthouse_amqp10::message::Sections;
use posthouse_model::queue_record::attempts::Return;
use posthouse_node::publish::publishing::Source;
use posthouse_node::session::consuming::deliveries::Deliveries;
use posthouse_node::session::consuming::settling::Verdict;
use posthouse_node::session::consuming::unacked::Outstanding;
use posthouse_node::session::transaction::{CommitError, Committed, Committer, Transaction};
use posthouse_queue::chunks::ranges::SeqRanges;

use super::answers::disposition;
use super::connection::Connection;
use super::links::{At, Link};
use super::publish::Envelope;
use super::session::Session;

/// The most open transactions of a session.
const OPEN_MAX: usize = 64;

/// Identifies a transaction within its connection: its channel, and its number there. No transaction has 0.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct TransactionId(u64);

/// A transaction that is not discharged.
pub(super) struct Open {
    id: TransactionId,
    /// The handle of its coordinator's link.
    coordinator: u32,
    pub(super) transaction: Transaction,
    /// One of its messages was refused, so it can only be rolled back.
    pub(super) has_failed: bool,
    /// The tags of deliveries that the client has settled meanwhile, and so forgotten.
    settled: SeqRanges,
}

/// The open transactions of a session.
#[derive(Default)]
pub(super) struct Transactions {
    open: Vec<Open>,
    declared: u64,
}

impl TransactionId {
    pub(super) fn of(bytes: Binary<'_>) -> Self {
        Self(bytes.0.try_into().map_or(0, u64::from_be_bytes))
    }

    pub(super) fn bytes(self) -> [u8; 8] {
        self.0.to_be_bytes()
    }
}

impl Transactions {
    pub(super) fn find(&mut self, id: TransactionId) -> Option<&mut Open> {
        self.open.iter_mut().find(|open| open.id == id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Transaction> {
        self.open.iter().map(|open| &open.transaction)
    }

    /// Notes that the client has settled deliveries.
    #[inline]
    pub(super) fn note_settled(&mut self, tags: &RangeInclusive<u64>) {
        let holds_any = |open: &&mut Open| !tags.is_empty() && open.transaction.settled().next().is_some();
        self.open
            .iter_mut()
            .filter(holds_any)
            .for_each(|open| open.settled.insert(*tags.start(), *tags.end()));
    }

    /// Separates the deliveries that they hold from a consumer that has ended.
    pub(super) fn forget_consumer(&mut self, slot: u32, deliveries: &mut Deliveries) {
        self.open.iter_mut().for_each(|open| open.transaction.forget_consumer(slot, deliveries));
    }

    fn take(&mut self, is_wanted: impl Fn(&Open) -> bool) -> Option<Open> {
        self.open.iter().position(is_wanted).map(|index| self.open.remove(index))
    }
}

/// The error for an id that names no open transaction.
pub(super) fn unknown() -> Fault {
    Fault::new(condition::UNKNOWN_TRANSACTION, "the session has no open transaction with this id")
}

/// The error for a commit that a queue has made impossible.
pub(super) fn rolled_back() -> Fault {
    let why = "a message has no queue or a full one, or a delivery has returned to its queue meanwhile";
    Fault::new(condition::TRANSACTION_ROLLBACK, why)
}

impl Connection {
    /// Handles a message to a coordinator.
    pub(super) fn on_transaction_control(&mut self, at: At, envelope: Envelope, payload: &[u8]) {
        let sections = Sections::parse(payload).map_err(|error| Fault::new(condition::DECODE_ERROR, error));
        match sections.and_then(|sections| Ok(Control::read(sections.value()?, "the body")?)) {
            Err(fault) => self.fail_link(at, &fault),
            Ok(_) if envelope.is_settled => {
                self.fail_link(at, &Fault::invalid("expected an unsettled message to the coordinator"));
            }
            Ok(Control::Declare(declare)) if declare.global_id.is_some() => {
                self.reject(
                    at.channel,
                    envelope.id,
                    &Fault::unsupported("only local transactions are supported"),
                );
            }
            Ok(Control::Declare(_)) => self.declare_transaction(at, envelope.id),
            Ok(Control::Discharge(discharge)) => {
                let (id, fail) = (TransactionId::of(discharge.txn_id), discharge.fail);
                let is_rehearsed = move |this: &mut Self| this.rehearse_commit(at.channel, id).then_some(());
                let discharge = move |this: &mut Self, ()| this.discharge(at, envelope.id, id, fail);
                self.when_enqueued(move |this| this.when(is_rehearsed, discharge));
            }
        }
    }

    fn declare_transaction(&mut self, at: At, delivery: u32) {
        let Some(Session { transactions, .. }) = self.sessions.get(at.channel) else { return };
        if transactions.open.len() >= OPEN_MAX {
            let fault = Fault::limit(format!("a session may have {OPEN_MAX} open transactions"));
            return self.reject(at.channel, delivery, &fault);
        }
        transactions.declared += 1;
        let id = TransactionId(u64::from(at.channel) << 48 | transactions.declared);
        let (transaction, settled) = Default::default();
        transactions.open.push(Open { id, coordinator: at.handle, transaction, has_failed: false, settled });
        self.send(
            at.channel,
            &disposition(delivery, 1, State::Declared(Declared { txn_id: Binary(&id.bytes()) })),
        );
    }

    fn rehearse_commit(&mut self, channel: u16, id: TransactionId) -> bool {
        let Some(open) = self.sessions.get(channel).and_then(|it| it.transactions.find(id)) else {
            return true;
        };
        let outcome = self.client.rehearse_frame(&mut self.publishing, |client, publishing| {
            open.transaction.rehearse(client, publishing, None);
        });
        outcome.unwrap_or_else(|error| self.fail_rehearsal(error))
    }

    fn discharge(&mut self, at: At, delivery: u32, id: TransactionId, fail: bool) {
        let Some(session) = self.sessions.get(at.channel) else { return };
        let Some(mut open) = session.transactions.take(|open| open.id == id) else {
            return self.reject(at.channel, delivery, &unknown());
        };
        self.transaction_bytes -= open.transaction.bytes();
        let outcome = match (fail, open.has_failed) {
            (true, _) => Ok(()),
            (false, true) => {
                Err(Fault::new(condition::TRANSACTION_ROLLBACK, "a message of the transaction was refused"))
            }
            (false, false) => match self.commit(at, delivery, &mut open.transaction) {
                Ok(()) => return,
                Err(why) => Err(why),
            },
        };
        self.roll_back(at.channel, open);
        self.when_handled(move |this| match outcome {
            Ok(()) => this.send(at.channel, &disposition(delivery, 1, State::Accepted(Accepted {}))),
            Err(fault) => this.reject(at.channel, delivery, &fault),
        });
    }

    /// Commits, and answers once that is durable. After an error nothing has taken effect.
    fn commit(&mut self, at: At, delivery: u32, transaction: &mut Transaction) -> Result<(), Fault> {
        let Some(Session { links, answers, deliveries, published, .. }) = self.sessions.get(at.channel)
        else {
            return Ok(());
        };
        let Some(Link::Inbound(link)) = links.get(at.handle) else { return Ok(()) };
        let origin = link.sender(at).origin(link.credit.next_number());
        let source = Source { origin, is_answered: true, reply_queue: None };
        let (client, publishing, consuming) = (&mut self.client, &mut self.publishing, &mut self.consuming);
        let committer = Committer { client, publishing, consuming, deliveries, published, source };
        let Committed { is_complete, needs, mut refused } =
            transaction.commit(committer, |_, _| false).map_err(|error| match error {
                CommitError::Invalid(error) => {
                    self.client.audit_denial("publish", "", &error);
                    Fault::new(condition::TRANSACTION_ROLLBACK, error.to_string())
                }
                CommitError::Refused => rolled_back(),
            })?;
        answers.add(at.handle, delivery, &mut link.credit);
        answers.list(&mut self.answering, at.channel, at.handle, &mut link.credit);
        link.credit.note_commit(needs);
        refused.extend((!is_complete).then_some(origin));
        self.reject_refused(refused);
        Ok(())
    }

    /// Rolls back the transactions of a coordinator whose link has ended.
    pub(super) fn abandon_transactions(&mut self, at: At) {
        let is_its = |open: &Open| open.coordinator == at.handle;
        while let Some(open) = self.sessions.get(at.channel).and_then(|it| it.transactions.take(is_its)) {
            self.transaction_bytes -= open.transaction.bytes();
            self.roll_back(at.channel, open);
        }
    }

    /// Deliveries that the client still knows stay with it. The others go back to their queues.
    fn roll_back(&mut self, channel: u16, Open { mut transaction, settled, .. }: Open) {
        let Some(Session { deliveries, .. }) = self.sessions.get(channel) else { return };
        let tags = |run: &Outstanding| (run.first_tag, run.first_tag + u64::from(run.count) - 1);
        let mut forgotten = Vec::new();
        for (run, (first, last)) in transaction.settled().map(|run| (run, tags(run))) {
            match run.consumer {
                Some(_) => forgotten.extend(settled.within(first, last)),
                None => forgotten.push((first, last)),
            }
        }
        transaction.roll_back(&self.client, &mut self.consuming, deliveries);
        for (first, last) in forgotten {
            for run in deliveries.unacked.take_all(first..=last, |_| true) {
                self.consuming.settle(&self.client, deliveries, &run, Verdict::Return(Return::Failed));
            }
        }
    }
}
