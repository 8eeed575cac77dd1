//! `tx`: buffers publishes and acknowledgements until they are committed or rolled back.

use std::collections::VecDeque;

use posthouse_amqp::errors;
use posthouse_amqp::messages::deliver::Return;
use posthouse_amqp::method::Method;
use posthouse_model::errors::reply::ReplyError;
use posthouse_node::publish::publishing::Source;
use posthouse_node::session::transaction::{CommitError, Committed, Committer, Transaction, bytes_max};
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::sender::Sender;

use crate::channel::{self, Channel};
use crate::session::{Failure, Session};

/// Class and method of `tx.commit`.
const COMMIT_IDS: (u16, u16) = (90, 20);

/// The transactions of a transactional channel.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    /// The one since the last commit or rollback.
    pub(crate) open: Transaction,
    /// Commits wait for these positions; their replies are due then.
    committing: VecDeque<Positions>,
    /// The leader of a queue has refused a message of one of these commits.
    is_refused: bool,
}

impl Transactions {
    /// Notes that the leader of a queue has refused a message that was committed.
    pub(crate) fn refuse(&mut self) {
        self.is_refused = true;
    }
}

impl Session {
    /// Counts more transaction bytes against the connection's limit.
    pub(crate) fn count_transaction(&mut self, bytes: usize) -> Result<(), ReplyError> {
        self.transaction_bytes += bytes;
        let (got, max) = (self.transaction_bytes, bytes_max(&self.client));
        if got <= max { Ok(()) } else { Err(errors::transactions_too_large(got, max)) }
    }

    /// `tx.select`
    pub(crate) fn tx_select(&mut self, number: u16) -> Result<(), ReplyError> {
        // Earlier publishes are not part of the transaction, whatever its outcome.
        self.publishing.flush();
        self.note_confirms();
        let Some(channel) = self.channel(number) else { return Ok(()) };
        if channel.confirms.is_some() {
            return Err(errors::cannot_switch_from_confirm_to_tx());
        }
        channel.transaction.get_or_insert_default();
        self.send(number, &Method::TxSelectOk {});
        Ok(())
    }

    /// `tx.commit`: publishes and settles at once; the reply waits until it is durable.
    pub(crate) fn tx_commit(&mut self, number: u16) -> Result<(), ReplyError> {
        let Some(Channel { transaction: Some(transaction), deliveries, published, reply_queue, .. }) =
            channel::find(&mut self.channels, number)
        else {
            return Err(errors::channel_not_transactional());
        };
        self.transaction_bytes -= transaction.open.bytes();
        // Publishes of a transaction count as their channel's number 0, which no confirm has.
        let source = Source { origin: (number, 0), is_answered: true, reply_queue: reply_queue.as_deref() };
        let (client, publishing, consuming) = (&mut self.client, &mut self.publishing, &mut self.consuming);
        let committer = Committer { client, publishing, consuming, deliveries, published, source };
        let committed = transaction.open.commit(committer, |route, message| {
            let (out, header) = (&mut self.out.bytes, message.header.payload());
            Return::no_route(route).write(out, number, header, message.body, self.peer.frame_max);
            true
        });
        let Committed { is_complete, needs, refused } = committed.map_err(|error| match error {
            CommitError::Invalid(error) => error.into(),
            CommitError::Refused => errors::partial_tx_completion(),
        })?;
        if !is_complete {
            // Refusals on other channels must not be lost with this one.
            self.send_nacks(refused);
            return Err(errors::partial_tx_completion());
        }
        transaction.committing.push_back(needs);
        self.send_nacks(refused);
        self.committing.push(number);
        self.finish_commits();
        Ok(())
    }

    /// `tx.rollback`: forgets publishes; deliveries are outstanding again.
    pub(crate) fn tx_rollback(&mut self, number: u16) -> Result<(), ReplyError> {
        let Some(channel) = channel::find(&mut self.channels, number) else { return Ok(()) };
        let Some(transaction) = &mut channel.transaction else {
            return Err(errors::channel_not_transactional());
        };
        self.transaction_bytes -= transaction.open.bytes();
        transaction.open.roll_back(&self.client, &mut self.consuming, &mut channel.deliveries);
        self.send(number, &Method::TxRollbackOk {});
        Ok(())
    }

    /// Replies to the commits whose positions have been passed.
    pub(crate) fn finish_commits(&mut self) {
        let (passed, refused) = self.client.passed_and_refused();
        self.send_nacks(refused);
        let waiting = std::mem::take(&mut self.committing);
        for number in waiting {
            let passed = self.client.passed_for(Sender::of_channel(number), passed);
            let transaction = self.channel(number).and_then(|c| c.transaction.as_mut());
            let Some(transaction) = transaction else { continue };
            let mut due = 0;
            while transaction.committing.front().is_some_and(|needs| needs.passed_by(passed)) {
                transaction.committing.pop_front();
                due += 1;
            }
            if due > 0 && std::mem::take(&mut transaction.is_refused) {
                // It ends the channel only.
                _ = self.fail(number, Failure { error: errors::partial_tx_completion(), ids: COMMIT_IDS });
                continue;
            }
            let next = transaction.committing.front().copied();
            for _ in 0..due {
                self.send(number, &Method::TxCommitOk {});
            }
            if let Some(needs) = next {
                if !self.committing.contains(&number) {
                    self.committing.push(number);
                }
                if let Some(needs) = needs.after_answers(passed) {
                    self.client.wake_after(needs);
                }
            }
        }
    }
}
