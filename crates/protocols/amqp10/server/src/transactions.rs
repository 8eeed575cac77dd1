//! The coordinator of local transactions.
//!
//! A transaction lasts at most as long as the link that declared it, and every session of the connection may work in
//! it. The connection keeps its messages, in their order. Each session keeps a [`Share`] with its own settlements,
//! because delivery ids count per session.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use posthouse_amqp10::composites::performatives::Disposition;
use posthouse_amqp10::composites::states::{Accepted, Control, Declared, State};
use posthouse_amqp10::composites::{Binary, Field};
use posthouse_amqp10::fault::{Fault, condition};
use posthouse_amqp10::message::Sections;
use posthouse_model::queue_record::attempts::Return;
use posthouse_node::publish::publishing::Source;
use posthouse_node::session::client::Client;
use posthouse_node::session::consuming::deliveries::Deliveries;
use posthouse_node::session::consuming::settling::Verdict;
use posthouse_node::session::consuming::unacked::Outstanding;
use posthouse_node::session::transaction::{CommitError, Committed, Committer, Transaction};
use posthouse_queue::chunks::ranges::SeqRanges;
use posthouse_vhosts::connection::sender::Origin;

use super::answers::disposition;
use super::connection::Connection;
use super::links::{At, Link};
use super::publish::Envelope;
use super::session::Session;

/// The most open transactions that a session may have declared, and the most in which it may have settled.
const OPEN_MAX: usize = 64;

/// Identifies a transaction within its connection: its coordinator's channel, then a number that is never used again.
/// No transaction has 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TransactionId(u64);

/// A transaction that is not discharged.
#[derive(Default)]
pub(super) struct Open {
    /// The handle of its coordinator's link.
    coordinator: u32,
    /// Its messages, and the settlements of sessions that have ended.
    pub(super) transaction: Transaction,
    /// The channels of the sessions that have a share in it.
    sharers: BTreeSet<u16>,
    /// Some of its work was refused, so it can only be rolled back.
    pub(super) has_failed: bool,
    /// How many of its messages have come only in part. One whose link has ended meanwhile stays counted.
    pub(super) unfinished: u64,
}

/// The open transactions of a connection.
#[derive(Default)]
pub(super) struct Transactions {
    open: BTreeMap<TransactionId, Open>,
    declared: u64,
}

/// What one session has settled in a transaction.
struct Share {
    id: TransactionId,
    verdicts: Transaction,
    /// The tags of their deliveries.
    tags: SeqRanges,
    /// Those of them that the client has not settled yet, and so still knows.
    known: SeqRanges,
}

/// The shares of a session.
#[derive(Default)]
pub(super) struct Shares {
    all: Vec<Share>,
    /// Deliveries up to this tag may have returned to their queues without an outcome from the client.
    returned_through: u64,
}

impl TransactionId {
    const NUMBER_BITS: u32 = 48;

    fn new(channel: u16, number: u64) -> Self {
        Self(u64::from(channel) << Self::NUMBER_BITS | number)
    }

    fn of(bytes: Binary<'_>) -> Self {
        Self(bytes.0.try_into().map_or(0, u64::from_be_bytes))
    }

    /// The transaction that the state of a transfer or a disposition names.
    #[inline]
    pub(super) fn named_by(state: Option<&State<'_>>) -> Option<Self> {
        match state {
            Some(State::Transactional(state)) => Some(Self::of(state.txn_id)),
            _ => None,
        }
    }

    pub(super) fn bytes(self) -> [u8; 8] {
        self.0.to_be_bytes()
    }
}

impl Transactions {
    pub(super) fn find(&mut self, id: TransactionId) -> Option<&mut Open> {
        self.open.get_mut(&id)
    }

    /// Those that the session on a channel has declared.
    pub(super) fn declared_on(&self, channel: u16) -> impl Iterator<Item = (&TransactionId, &Open)> {
        self.open.range(TransactionId::new(channel, 0)..TransactionId::new(channel + 1, 0))
    }

    /// Takes over the shares of a session whose links have ended.
    pub(super) fn inherit(&mut self, channel: u16, shares: Shares) {
        for share in shares.all {
            if let Some(open) = self.find(share.id) {
                open.sharers.remove(&channel);
                open.transaction.inherit(share.verdicts);
            }
        }
    }
}

impl Shares {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Transaction> {
        self.all.iter().map(|share| &share.verdicts)
    }

    /// Notes that the client has settled deliveries.
    #[inline]
    pub(super) fn note_settled(&mut self, tags: &RangeInclusive<u64>) {
        for share in self.all.iter_mut().filter(|_| !tags.is_empty()) {
            share.known.take_within(*tags.start(), *tags.end());
        }
    }

    /// Separates the deliveries that they hold from a consumer that ends. Its other deliveries return to their queue.
    pub(super) fn forget_consumer(&mut self, slot: u32, deliveries: &mut Deliveries) {
        self.returned_through = deliveries.unacked.last_tag();
        self.all.iter_mut().for_each(|share| share.verdicts.forget_consumer(slot, deliveries));
    }

    /// Notes that the delivery with this tag has returned to its queue without an outcome from the client.
    pub(super) fn note_returned(&mut self, tag: u64) {
        self.returned_through = self.returned_through.max(tag);
    }

    fn position(&self, id: TransactionId) -> Option<usize> {
        self.all.iter().position(|share| share.id == id)
    }

    fn find_or_add(&mut self, id: TransactionId) -> Result<&mut Share, Fault> {
        let index = self.position(id).unwrap_or(self.all.len());
        if index == OPEN_MAX {
            return Err(too_many());
        }
        if index == self.all.len() {
            let (verdicts, tags, known) = Default::default();
            self.all.push(Share { id, verdicts, tags, known });
        }
        Ok(&mut self.all[index])
    }

    fn take(&mut self, id: TransactionId) -> Option<Share> {
        self.position(id).map(|index| self.all.swap_remove(index))
    }
}

fn tags_of(run: &Outstanding) -> (u64, u64) {
    (run.first_tag, run.first_tag + u64::from(run.count) - 1)
}

fn too_many() -> Fault {
    Fault::limit(format!("a session may have {OPEN_MAX} open transactions"))
}

/// The error for an id that names no open transaction.
pub(super) fn unknown() -> Fault {
    Fault::new(condition::UNKNOWN_TRANSACTION, "the connection has no open transaction with this id")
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
                let is_rehearsed = move |this: &mut Self| this.rehearse_commit(id).then_some(());
                let discharge = move |this: &mut Self, ()| this.discharge(at, envelope.id, id, fail);
                self.when_enqueued(move |this| this.when(is_rehearsed, discharge));
            }
        }
    }

    /// Gives a transaction the verdict on the deliveries with these tags, after `prepare` has seen them.
    pub(super) fn settle_in_transaction(
        &mut self,
        (channel, id): (u16, TransactionId),
        tags: RangeInclusive<u64>,
        verdict: Verdict,
        prepare: impl Fn(&Client, &Outstanding),
    ) -> Result<(), Fault> {
        let Some(Session { deliveries, shares, .. }) = self.sessions.get(channel) else { return Ok(()) };
        let open = self.transactions.find(id).ok_or_else(unknown)?;
        let (first, last) = (*tags.start(), shares.returned_through.min(*tags.end()));
        let share = shares.find_or_add(id)?;
        open.sharers.insert(channel);
        for run in deliveries.unacked.take_all(tags, |_| true) {
            prepare(&self.client, &run);
            let (first, last) = tags_of(&run);
            share.tags.insert(first, last);
            share.known.insert(first, last);
            share.verdicts.settle(run, verdict);
        }
        // A delivery that has returned to its queue will be processed again, so its results must not be committed.
        if first <= last && share.tags.within(first, last).next() != Some((first, last)) {
            self.fail_transaction(Some(id));
        }
        Ok(())
    }

    /// Notes that work was refused or ignored, so that its transaction, if any, cannot be committed.
    #[cold]
    pub(super) fn fail_transaction(&mut self, id: Option<TransactionId>) {
        if let Some(open) = id.and_then(|id| self.transactions.find(id)) {
            open.has_failed = true;
            self.transaction_bytes -= open.transaction.drop_publishes();
        }
    }

    fn declare_transaction(&mut self, at: At, delivery: u32) {
        if self.transactions.declared_on(at.channel).count() >= OPEN_MAX {
            return self.reject(at.channel, delivery, &too_many());
        }
        self.transactions.declared += 1;
        let id = TransactionId::new(at.channel, self.transactions.declared);
        self.transactions.open.insert(id, Open { coordinator: at.handle, ..Open::default() });
        self.send(
            at.channel,
            &disposition(delivery, 1, State::Declared(Declared { txn_id: Binary(&id.bytes()) })),
        );
    }

    fn rehearse_commit(&mut self, id: TransactionId) -> bool {
        let Some(open) = self.transactions.find(id) else {
            return true;
        };
        let outcome = self.client.rehearse_frame(&mut self.publishing, |client, publishing| {
            open.transaction.rehearse(client, publishing, None);
        });
        outcome.unwrap_or_else(|error| self.fail_rehearsal(error))
    }

    fn discharge(&mut self, at: At, delivery: u32, id: TransactionId, fail: bool) {
        let Some(Link::Inbound(link)) = self.sessions.link(at) else { return };
        let origin = link.sender(at).origin(link.credit.next_number());
        let Some(mut open) = self.transactions.open.remove(&id) else {
            return self.reject(at.channel, delivery, &unknown());
        };
        self.transaction_bytes -= open.transaction.bytes();
        let outcome = match (fail, open.has_failed || open.unfinished > 0) {
            (true, _) => Ok(()),
            (false, true) => {
                let why =
                    "a message or an outcome of the transaction was refused, or a message is incomplete";
                Err(Fault::new(condition::TRANSACTION_ROLLBACK, why))
            }
            (false, false) => match self.commit(at, origin, id, &mut open) {
                Ok(committed) => {
                    self.end_shares(id, &open);
                    return self.answer_commit(at, delivery, origin, committed);
                }
                Err(why) => Err(why),
            },
        };
        self.roll_back(id, open);
        self.when_handled(move |this| match outcome {
            Ok(()) => this.send(at.channel, &disposition(delivery, 1, State::Accepted(Accepted {}))),
            Err(fault) => this.reject(at.channel, delivery, &fault),
        });
    }

    /// After an error nothing has taken effect.
    fn commit(
        &mut self,
        at: At,
        origin: Origin,
        id: TransactionId,
        open: &mut Open,
    ) -> Result<Committed, Fault> {
        let Self { client, publishing, consuming, sessions, .. } = self;
        let published = &mut sessions.get(at.channel).ok_or_else(unknown)?.published.clone();
        let joined = sessions.several(&open.sharers).filter_map(|Session { shares, deliveries, .. }| {
            shares.position(id).map(|index| (&mut shares.all[index].verdicts, deliveries))
        });
        let source = Source { origin, is_answered: true, reply_queue: None };
        // Stands for the sessions that have ended.
        let deliveries = &mut Deliveries::default();
        let committer = Committer { client, publishing, consuming, deliveries, published, source };
        let outcome = open.transaction.commit_with(&mut Vec::from_iter(joined), committer, |_, _| false);
        if let Some(session) = sessions.get(at.channel) {
            session.published = *published;
        }
        outcome.map_err(|error| match error {
            CommitError::Invalid(error) => {
                client.audit_denial("publish", "", &error);
                Fault::new(condition::TRANSACTION_ROLLBACK, error.to_string())
            }
            CommitError::Refused => rolled_back(),
        })
    }

    /// Answers a discharge once its commit is durable.
    fn answer_commit(&mut self, at: At, delivery: u32, origin: Origin, committed: Committed) {
        let Committed { is_complete, needs, mut refused } = committed;
        let Some(Session { links, answers, .. }) = self.sessions.get(at.channel) else { return };
        let Some(Link::Inbound(link)) = links.get(at.handle) else { return };
        answers.add(at.handle, delivery, &mut link.credit);
        answers.list(&mut self.answering, at.channel, at.handle, &mut link.credit);
        link.credit.note_commit(needs);
        refused.extend((!is_complete).then_some(origin));
        self.reject_refused(refused);
    }

    /// Settles the deliveries of a commit that the client would otherwise remember for ever. The frames have no state,
    /// since only the answer to the discharge says whether the commit holds.
    fn end_shares(&mut self, id: TransactionId, open: &Open) {
        for &channel in &open.sharers {
            let Some(share) = self.sessions.get(channel).and_then(|it| it.shares.take(id)) else { continue };
            for (first, last) in share.known.iter() {
                let (first, last) = ((first - 1) as u32, Some((last - 1) as u32));
                self.send(
                    channel,
                    &Disposition { is_receiver: false, first, last, settled: true, state: None },
                );
            }
        }
    }

    /// Rolls back the transactions of a coordinator whose link has ended.
    pub(super) fn abandon_transactions(&mut self, at: At) {
        let its = self.transactions.declared_on(at.channel).filter(|(_, open)| open.coordinator == at.handle);
        for id in Vec::from_iter(its.map(|(id, _)| *id)) {
            let Some(open) = self.transactions.open.remove(&id) else { continue };
            self.transaction_bytes -= open.transaction.bytes();
            self.roll_back(id, open);
        }
    }

    /// Deliveries that the client still knows stay with it. The others go back to their queues.
    fn roll_back(&mut self, id: TransactionId, mut open: Open) {
        let failed = Verdict::Return(Return::Failed);
        for run in open.transaction.take_deliveries() {
            self.consuming.settle(&self.client, &mut Deliveries::default(), &run, failed);
        }
        for Session { deliveries, shares, pauses, .. } in self.sessions.several(&open.sharers) {
            let Some(Share { mut verdicts, tags: mut forgotten, known, .. }) = shares.take(id) else {
                continue;
            };
            for (first, last) in verdicts.settled().filter(|run| run.consumer.is_some()).map(tags_of) {
                known.within(first, last).for_each(|(first, last)| _ = forgotten.take_within(first, last));
            }
            verdicts.roll_back(&self.client, &mut self.consuming, deliveries);
            for (first, last) in forgotten.iter() {
                shares.returned_through = shares.returned_through.max(last);
                for run in deliveries.unacked.take_all(first..=last, |_| true) {
                    pauses.note_rollback(&self.client, &mut self.consuming, &run);
                    self.consuming.settle(&self.client, deliveries, &run, failed);
                }
            }
        }
    }
}
