//! Local transactions.
//!
//! A rollback requeues nothing that still has its consumer: the client redelivers those messages by itself.
//!
//! After a failover, a client repeats the messages of an open transaction, but not its acknowledgements. If it was
//! waiting for the commit, it reports a rollback and repeats nothing.

use std::collections::BTreeMap;

use posthouse_model::queue_record::attempts::Return;
use posthouse_node::publish::publishing::{Message, Source};
use posthouse_node::session::consuming::settling::Verdict;
use posthouse_node::session::transaction::{CommitError, Committed, Committer, Transaction};
use posthouse_openwire::{TransactionId, TransactionInfo, TransactionStep, exception};
use posthouse_vhosts::connection::positions::Positions;

use crate::answers::Caller;
use crate::connection::{CHANNEL, Connection, Handled, Key, check_count};
use crate::consumers::Seen;
use crate::destinations::Member;
use crate::fault::Fault;

/// The channel in the origin of a transaction's messages, which other publishes must not have.
const OF_TRANSACTIONS: u16 = CHANNEL + 1;

/// The open transactions of a connection, by number.
#[derive(Default)]
pub(crate) struct Transactions {
    open: BTreeMap<i64, Open>,
    /// Bytes that their messages take.
    pub(crate) bytes: usize,
}

/// An open transaction.
#[derive(Default)]
pub(crate) struct Open {
    pub(crate) transaction: Transaction,
    /// The session that has used it.
    session: Option<i64>,
    /// The consumers that have acknowledged in it.
    consumers: Vec<Key>,
    /// Whether it may have begun on an earlier socket.
    is_restored: bool,
    /// Why it can only be rolled back.
    failure: Option<Fault>,
}

impl Open {
    /// Notes that a consumer acknowledges in it.
    pub(crate) fn add_consumer(&mut self, consumer: Key) {
        self.session = Some(consumer.0);
        if !self.consumers.contains(&consumer) {
            self.consumers.push(consumer);
        }
    }
}

fn number_of(id: Option<&TransactionId<'_>>) -> Result<i64, Fault> {
    match id {
        Some(TransactionId::Local(id)) => Ok(id.value),
        _ => Err(Fault::unsupported("XA transactions")),
    }
}

fn unknown(class: &'static str, number: i64) -> Fault {
    Fault::new(class, format_args!("the transaction {number} has not begun on this connection"))
}

fn rolled_back(why: impl std::fmt::Display) -> Fault {
    Fault::new(exception::TRANSACTION_ROLLED_BACK, format_args!("the transaction is rolled back: {why}"))
}

impl Transactions {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Transaction> {
        self.open.values().map(|open| &open.transaction)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Transaction> {
        self.open.values_mut().map(|open| &mut open.transaction)
    }

    /// Returns an open transaction and its number.
    pub(crate) fn find(&mut self, id: &TransactionId<'_>) -> Result<(&mut Open, i64), Fault> {
        let number = number_of(Some(id))?;
        let open = self.open.get_mut(&number).ok_or_else(|| unknown(exception::ILLEGAL_STATE, number))?;
        Ok((open, number))
    }

    /// Adds a message of a session to a transaction, unless all transactions would hold more than `bytes_max`.
    pub(crate) fn publish(
        &mut self,
        id: &TransactionId<'_>,
        session: i64,
        members: &[Member],
        message: Message<'_>,
        bytes_max: usize,
    ) -> Result<(), Fault> {
        let bytes = self.bytes + (message.header.payload().len() + message.body.len()) * members.len();
        if bytes > bytes_max {
            let text = format!(
                "expected at most {bytes_max} bytes in the transactions of a connection, got {bytes}"
            );
            return Err(Fault::new(exception::RESOURCE_ALLOCATION, text));
        }
        let (open, _) = self.find(id)?;
        open.session = Some(session);
        let routes = members.iter().map(Member::route).filter(|_| open.failure.is_none());
        let added: usize = routes.map(|(sent, to)| open.transaction.publish(sent, to, message)).sum();
        self.bytes += added;
        Ok(())
    }

    fn remove(&mut self, number: i64) -> Option<Open> {
        self.open.remove(&number).inspect(|open| self.bytes -= open.transaction.bytes())
    }
}

impl Connection {
    pub(crate) fn on_transaction(
        &mut self,
        caller: Caller,
        info: &TransactionInfo<'_>,
    ) -> Result<Handled, Fault> {
        let number = number_of(info.transaction_id.as_ref())?;
        self.registration.is_restoring &= info.step == TransactionStep::Begin;
        match info.step {
            TransactionStep::Begin => {
                check_count("open transactions", self.transactions.open.len())?;
                let is_restored = self.registration.is_restoring;
                self.transactions
                    .open
                    .entry(number)
                    .or_insert_with(|| Open { is_restored, ..Open::default() });
            }
            TransactionStep::CommitOnePhase => return self.on_commit(caller, number),
            TransactionStep::Rollback => {
                if let Some(open) = self.transactions.remove(number) {
                    self.end_transaction(number, open, Return::Retried);
                }
            }
            _ => return Err(Fault::unsupported("XA transactions")),
        }
        self.answer(caller, Ok(()));
        Ok(Handled::Done)
    }

    /// Answers a message or an acknowledgement that has failed. If no caller waits, its transaction reports that.
    #[cold]
    pub(crate) fn fail_in_transaction(
        &mut self,
        caller: Caller,
        id: Option<&TransactionId<'_>>,
        fault: Fault,
    ) {
        let open =
            id.filter(|_| caller.correlation_id().is_none()).and_then(|id| self.transactions.find(id).ok());
        let Some((open, _)) = open else { return self.answer(caller, Err(fault)) };
        open.failure.get_or_insert(fault);
        let freed = open.transaction.drop_publishes();
        self.transactions.bytes -= freed;
    }

    /// Rolls all transactions back, after their consumers have ended.
    pub(crate) fn roll_back_all(&mut self, seen: Seen) {
        let why = if seen == Seen::Nothing { Return::Released } else { Return::Retried };
        for (number, open) in std::mem::take(&mut self.transactions).open {
            self.end_transaction(number, open, why);
        }
    }

    fn on_commit(&mut self, caller: Caller, number: i64) -> Result<Handled, Fault> {
        let Self { client, publishing, transactions, .. } = self;
        let is_rehearsed = client.rehearse_frame(publishing, |client, publishing| {
            transactions
                .open
                .get(&number)
                .inspect(|open| open.transaction.rehearse(client, publishing, None));
        });
        if !is_rehearsed.map_err(|error| self.fail(error.into())).unwrap_or(false) {
            return Ok(Handled::Again);
        }
        let open = self.transactions.remove(number);
        let mut open = open.ok_or_else(|| unknown(exception::TRANSACTION_ROLLED_BACK, number))?;
        let outcome = self.check_whole(&open).and_then(|()| self.commit(caller, &mut open.transaction));
        let must_reconnect =
            open.failure.as_ref().is_some_and(Fault::is_transient) && self.registration.is_fault_tolerant;
        self.end_transaction(number, open, Return::Retried);
        if let Some(fault) = outcome.as_ref().err().filter(|_| must_reconnect) {
            self.fail(fault.clone().transient());
        }
        outcome.map(|()| Handled::Done)
    }

    /// Refuses a transaction of which a part has failed, or may have been lost with an earlier socket.
    fn check_whole(&self, open: &Open) -> Result<(), Fault> {
        if let Some(failure) = &open.failure {
            return Err(rolled_back(failure));
        }
        let have_all_acknowledged =
            |session| self.subscribers.of_session(session).all(|it| open.consumers.contains(&it));
        if open.is_restored && !open.session.is_some_and(have_all_acknowledged) {
            return Err(rolled_back("its acknowledgements may have been lost in a failover"));
        }
        Ok(())
    }

    fn commit(&mut self, caller: Caller, transaction: &mut Transaction) -> Result<(), Fault> {
        let origin = (OF_TRANSACTIONS, self.answers.next_number());
        let Self { client, publishing, consuming, deliveries, published, .. } = self;
        let source = Source { origin, is_answered: true, reply_queue: None };
        let committer = Committer { client, publishing, consuming, deliveries, published, source };
        // A message whose queue is gone fails the commit.
        let Committed { is_complete, needs, mut refused } = match transaction.commit(committer, |_, _| false)
        {
            Ok(committed) => committed,
            Err(CommitError::Refused) => {
                Committed { is_complete: false, needs: Positions::default(), refused: Vec::new() }
            }
            Err(CommitError::Invalid(error)) => {
                self.client.audit_denial("publish", "", &error);
                return Err(rolled_back(error));
            }
        };
        self.answers.committed(caller, needs);
        refused.extend((!is_complete).then_some(origin));
        self.refuse(refused);
        Ok(())
    }

    /// Makes the deliveries that a transaction still holds outstanding again, or requeues them if their consumer has
    /// ended. Its consumers forget the others.
    fn end_transaction(&mut self, number: i64, Open { mut transaction, consumers, .. }: Open, why: Return) {
        for run in transaction.take_deliveries() {
            match run.consumer {
                Some(_) => transaction.settle(run, Verdict::Acknowledge),
                None => self.consuming.settle(&self.client, &mut self.deliveries, &run, Verdict::Return(why)),
            }
        }
        transaction.roll_back(&self.client, &mut self.consuming, &mut self.deliveries);
        for key in consumers {
            if let Some(subscriber) = self.subscribers.get(key) {
                subscriber
                    .dispatched
                    .end_transaction(number, |tag| self.deliveries.unacked.find(tag).is_some());
            }
        }
    }
}
