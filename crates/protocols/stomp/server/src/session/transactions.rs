//! BEGIN, COMMIT and ABORT.

use std::collections::BTreeMap;

use posthouse_model::name::Name;
use posthouse_node::publish::publishing::{Destination, Message, Source};
use posthouse_node::session::consuming::deliveries::Deliveries;
use posthouse_node::session::consuming::unacked::Outstanding;
use posthouse_node::session::transaction::{CommitError, Committed, Committer, Transaction};
use posthouse_stomp::error::{StompError, quoted};
use posthouse_stomp::frame::Frame;
use posthouse_vhosts::connection::positions::Positions;

use super::receipts::Of;
use super::{CHANNEL, Session};
use crate::failure::Failure;

/// Transactions that a connection may have open.
const OPEN_MAX: usize = 1_000;

/// The channel in the origin of a transaction's messages, which other publishes must not have.
const OF_TRANSACTIONS: u16 = CHANNEL + 1;

/// The open transactions of a connection, by name.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    open: BTreeMap<String, Transaction>,
    /// Bytes that their messages take.
    pub(super) bytes: usize,
}

impl Transactions {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Transaction> {
        self.open.values()
    }

    pub(super) fn find(&mut self, name: &str) -> Result<&mut Transaction, StompError> {
        self.open.get_mut(name).ok_or_else(|| unknown(name))
    }

    /// Adds a message to a transaction.
    pub(super) fn publish(
        &mut self,
        name: &str,
        sent: &[u8],
        to: Destination<'_>,
        message: Message<'_>,
        bytes_max: usize,
    ) -> Result<(), StompError> {
        self.bytes += self.find(name)?.publish(sent, to, message);
        if self.bytes > bytes_max {
            let detail = format!("expected at most {bytes_max} bytes in transactions, got {}", self.bytes);
            return Err(StompError::new("Transaction too large", detail));
        }
        Ok(())
    }

    /// See [`Transaction::forget_consumer`].
    pub(super) fn forget_consumer(&mut self, slot: u32, deliveries: &mut Deliveries) {
        self.open.values_mut().for_each(|transaction| transaction.forget_consumer(slot, deliveries));
    }

    /// Ends all of them. Returns the deliveries that they held.
    pub(super) fn end_all(&mut self) -> Vec<Outstanding> {
        let open = std::mem::take(self).open;
        open.into_values().flat_map(|mut transaction| transaction.take_deliveries()).collect()
    }

    fn remove(&mut self, frame: &Frame<'_>) -> Result<Transaction, StompError> {
        let name = frame.required("transaction")?;
        let transaction = self.open.remove(&*name).ok_or_else(|| unknown(&name))?;
        self.bytes -= transaction.bytes();
        Ok(transaction)
    }
}

fn unknown(name: &str) -> StompError {
    StompError::new("Bad transaction", format!("expected a transaction that has begun, got {}", quoted(name)))
}

impl Session {
    pub(super) fn on_begin(&mut self, frame: &Frame<'_>) -> Result<(), Failure> {
        let (name, open) = (frame.required("transaction")?, &mut self.transactions.open);
        let error = if name.len() > Name::MAX_BYTES {
            StompError::invalid_header("transaction", "of at most 255 bytes", &name)
        } else if open.contains_key(&*name) {
            StompError::new(
                "Bad transaction",
                format!("expected a new transaction, got {} again", quoted(&name)),
            )
        } else if open.len() >= OPEN_MAX {
            StompError::new(
                "Transaction limit exceeded",
                format!("expected at most {OPEN_MAX} open ones, got more"),
            )
        } else {
            open.insert(name.into_owned(), Transaction::default());
            return Ok(());
        };
        Err(error.into())
    }

    pub(super) fn on_abort(&mut self, frame: &Frame<'_>) -> Result<(), Failure> {
        let mut transaction = self.transactions.remove(frame)?;
        for run in transaction.settled() {
            if let Some(consumer) = run.consumer.and_then(|slot| self.consuming.consumer(slot)) {
                consumer.writer.settled_through = consumer.writer.settled_through.min(run.first_tag - 1);
            }
        }
        transaction.roll_back(&self.client, &mut self.consuming, &mut self.deliveries);
        Ok(())
    }

    pub(super) fn on_commit(&mut self, frame: &Frame<'_>) -> Result<(), Failure> {
        let mut transaction = self.transactions.remove(frame)?;
        if let Some(ids) = &mut self.ids {
            // A commit that fails ends the connection.
            transaction.settled().for_each(|run| ids.remove(run));
        }
        let origin = (OF_TRANSACTIONS, self.receipts.next_number());
        let Self { client, publishing, consuming, deliveries, published, .. } = self;
        let source = Source { origin, is_answered: true, reply_queue: None };
        let committer = Committer { client, publishing, consuming, deliveries, published, source };
        // No message is mandatory, so none is returned.
        let committed = transaction.commit(committer, |_, _| true);
        if committed.is_err() {
            transaction.roll_back(&self.client, &mut self.consuming, &mut self.deliveries);
        }
        let Committed { is_complete, needs, mut refused } = match committed {
            Ok(committed) => committed,
            Err(CommitError::Refused) => {
                Committed { is_complete: false, needs: Positions::default(), refused: Vec::new() }
            }
            Err(CommitError::Invalid(error)) => {
                self.client.audit_denial("publish", "", &error);
                return Err(error.into());
            }
        };
        self.receipts.committed(needs);
        if let Some(id) = frame.header("receipt") {
            self.receipts.confirm_with(&id, Of::Commit);
        }
        refused.extend((!is_complete).then_some(origin));
        self.refuse(refused);
        Ok(())
    }
}
