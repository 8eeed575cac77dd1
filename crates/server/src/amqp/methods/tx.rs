//! `tx`: buffers publishes and acknowledgements until they are committed or rolled back.

use std::collections::VecDeque;
use std::sync::Arc;

use posthouse_amqp::errors;
use posthouse_amqp::method::Method;
use posthouse_amqp::reply::ReplyError;
use posthouse_model::message::props::HeaderView;
use posthouse_node::publish::publishing::Message;
use posthouse_node::queue::handle::QueueHandle;
use posthouse_node::session::consuming::deadlines::NEVER_MS;
use posthouse_node::session::consuming::settling::Verdict;
use posthouse_node::session::consuming::unacked::Outstanding;
use posthouse_node::session::positions::Positions;

use crate::amqp::channel;
use crate::amqp::session::{Failure, Session};

/// Bytes that the transactions of one connection may hold: more is refused rather than let a client fill the memory.
const MAX_BYTES: usize = 256 << 20;

/// Bytes that a commit batches before it enqueues them: about the size of one read.
const GATHERED_BYTES_MAX: usize = 1 << 20;

/// Class and method of `tx.commit`.
const COMMIT_IDS: (u16, u16) = (90, 20);

#[derive(Debug)]
struct Publish {
    publish: Vec<u8>,
    header: Vec<u8>,
    body: Vec<u8>,
}

/// The messages and acknowledgements of a transactional channel since the last commit or rollback.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    publishes: Vec<Publish>,
    verdicts: Vec<(Outstanding, Verdict)>,
    bytes: usize,
    /// Commits wait for these positions; their replies are due then.
    committing: VecDeque<Positions>,
    /// The leader of a queue has refused a message of one of these commits.
    is_refused: bool,
}

impl Transaction {
    /// Buffers a publish. Returns the bytes that it takes.
    pub(crate) fn publish(&mut self, publish: &[u8], header: &[u8], body: &[u8]) -> usize {
        let bytes = size_of::<Publish>() + publish.len() + header.len() + body.len();
        self.bytes += bytes;
        let (publish, header, body) = (publish.to_vec(), header.to_vec(), body.to_vec());
        self.publishes.push(Publish { publish, header, body });
        bytes
    }

    /// Notes that the leader of a queue has refused a message that was committed.
    pub(crate) fn refuse(&mut self) {
        self.is_refused = true;
    }

    /// The method and the content header of each publish.
    pub(crate) fn heads(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.publishes.iter().map(|Publish { publish, header, .. }| (&**publish, &**header))
    }

    /// How many publishes it holds.
    pub(crate) fn publishes(&self) -> u64 {
        self.publishes.len() as u64
    }

    /// How many deliveries it holds.
    pub(crate) fn deliveries(&self) -> u64 {
        self.settled().map(|run| u64::from(run.count)).sum()
    }

    /// The deliveries that it holds: they are unacknowledged until it is committed.
    pub(crate) fn settled(&self) -> impl Iterator<Item = &Outstanding> {
        self.verdicts.iter().map(|(run, _)| run)
    }

    /// Bytes that its publishes take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Buffers the verdict on deliveries.
    pub(crate) fn settle(&mut self, run: Outstanding, verdict: Verdict) {
        self.verdicts.push((run, verdict));
    }

    /// Detaches deliveries from an ended consumer, whose slot may be reused. Returns how many the transaction holds.
    pub(crate) fn forget_consumer(&mut self, slot: u32) -> u32 {
        let mut count = 0;
        for (run, _) in self.verdicts.iter_mut().filter(|(run, _)| run.consumer == Some(slot)) {
            run.consumer = None;
            count += run.count;
        }
        count
    }

    /// Takes the held deliveries out of the transaction.
    pub(crate) fn take_deliveries(&mut self) -> Vec<Outstanding> {
        self.verdicts.drain(..).map(|(run, _)| run).collect()
    }
}

impl Session {
    /// Counts more transaction bytes against the connection's limit.
    pub(crate) fn count_transaction(&mut self, bytes: usize) -> Result<(), ReplyError> {
        self.transaction_bytes += bytes;
        match self.transaction_bytes {
            0..=MAX_BYTES => Ok(()),
            got => Err(errors::transactions_too_large(got, MAX_BYTES)),
        }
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

    /// `tx.commit`: publishes in order, then settles; the reply waits until it is durable.
    pub(crate) fn tx_commit(&mut self, number: u16) -> Result<(), ReplyError> {
        let transaction = self.channel(number).and_then(|c| c.transaction.as_mut());
        let Some(transaction) = transaction else { return Err(errors::channel_not_transactional()) };
        let publishes = std::mem::take(&mut transaction.publishes);
        let bytes = std::mem::take(&mut transaction.bytes);
        self.transaction_bytes -= bytes;
        // All or nothing: an exchange may have been deleted since. The transaction keeps its deliveries until nothing
        // can fail.
        for Publish { publish, header, body } in &publishes {
            let route = self.route_of(publish)?;
            if let Ok(header) = HeaderView::parse(header) {
                let channel = channel::find(&mut self.channels, number);
                let reply_queue = channel.and_then(|channel| channel.reply_queue.as_deref());
                self.publishing.get(&self.client).check(
                    &self.client,
                    route,
                    Message { header, body },
                    reply_queue,
                )?;
            }
        }
        let all_routed = self.publish_committed(number, publishes);
        let settled = self.settle_committed(number);
        // Publishes of a transaction count as their channel's number 0, which no confirm has.
        let refused = self.publishing.get(&self.client).refused_now(&self.client, number);
        if !all_routed || refused.contains(&(number, 0)) {
            return Err(errors::partial_tx_completion());
        }
        self.send_nacks(refused);
        let appended = self.client.broker.appended();
        let here = Positions { lsn: appended, proposed: appended, ..Positions::default() };
        let needs = settled.max(self.publishing.needs()).max(here);
        if let Some(transaction) = self.channel(number).and_then(|c| c.transaction.as_mut()) {
            transaction.committing.push_back(needs);
        }
        self.committing.push(number);
        self.finish_commits();
        Ok(())
    }

    /// Publishes a transaction's messages. Returns whether all of them still had a route.
    fn publish_committed(&mut self, number: u16, publishes: Vec<Publish>) -> bool {
        let (mut all_routed, mut gathered) = (true, 0);
        for Publish { publish, header, body } in publishes {
            let Ok(header) = HeaderView::parse(&header) else { continue };
            let routed = self.route_of(&publish);
            all_routed &= routed.and_then(|route| self.publish(number, route, header, &body)).is_ok();
            gathered += publish.len() + header.payload().len() + body.len();
            if gathered >= GATHERED_BYTES_MAX {
                // Otherwise messages for many queues would be in memory twice, here and in the batch.
                self.publishing.flush();
                gathered = 0;
            }
        }
        self.publishing.flush();
        all_routed
    }

    /// Settles a transaction's deliveries. Returns the positions at which that is durable.
    fn settle_committed(&mut self, number: u16) -> Positions {
        let transaction = self.channel(number).and_then(|c| c.transaction.as_mut());
        let verdicts = transaction.map(|transaction| std::mem::take(&mut transaction.verdicts));
        let Some(channel) = channel::find(&mut self.channels, number) else { return Positions::default() };
        let mut queues: Vec<Arc<QueueHandle>> = Vec::new();
        for (run, verdict) in verdicts.unwrap_or_default() {
            self.consuming.settle(&self.client, &mut channel.deliveries, &run, verdict);
            if !queues.iter().any(|queue| queue.id == run.queue.id) {
                queues.push(run.queue.clone());
            }
        }
        self.consuming.flush(&self.client);
        let (broker, waker) = (&self.client.broker, self.client.waker());
        queues.iter().map(|queue| broker.settled_at(queue, waker)).fold(Positions::default(), Positions::max)
    }

    /// `tx.rollback`: forgets publishes; deliveries are outstanding again.
    pub(crate) fn tx_rollback(&mut self, number: u16) -> Result<(), ReplyError> {
        let Some(channel) = self.channel(number) else { return Ok(()) };
        let Some(transaction) = &mut channel.transaction else {
            return Err(errors::channel_not_transactional());
        };
        transaction.publishes = Vec::new();
        let bytes = std::mem::take(&mut transaction.bytes);
        let mut runs = transaction.take_deliveries();
        runs.sort_unstable_by_key(|run| run.first_tag);
        // Some may have become due while the transaction held them.
        let due_ms = runs.iter().map(|run| run.due_ms).min().unwrap_or(NEVER_MS);
        channel.deliveries.unacked.put_back(runs);
        self.consuming.await_deadline(&self.client, due_ms);
        self.transaction_bytes -= bytes;
        self.send(number, &Method::TxRollbackOk {});
        Ok(())
    }

    /// Replies to the commits whose positions have been passed.
    pub(crate) fn finish_commits(&mut self) {
        let (passed, refused) = self.client.passed_and_refused();
        self.send_nacks(refused);
        let waiting = std::mem::take(&mut self.committing);
        for number in waiting {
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
                self.client.wake_after(needs);
            }
        }
    }
}
