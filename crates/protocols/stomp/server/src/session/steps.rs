//! The steps of a frame that may have to wait for other nodes. Later frames wait with it. On a standalone broker all
//! steps are taken at once, except that a change of topic waits for the disk.

use std::collections::VecDeque;
use std::time::Duration;

use posthouse_model::errors::BrokerError;
use posthouse_model::field::FieldTable;
use posthouse_node::broker::declare::DeleteIf;
use posthouse_node::session::defining::{Defined, Defining, Request};
use posthouse_node::session::permissions::Operation;
use posthouse_queue::topology::BindingRecord;
use posthouse_stomp::frame::Frame;
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::vhost::subscription_topics::Topic;

use super::receipts::Of;
use super::subscribing::{NewConsumer, Temporary};
use super::{Handled, Session};
use crate::failure::Failure;

/// How long ActiveMQ's dialect keeps the first message of a subscription apart from the receipt. stomp-php's
/// `hasDataToRead` overlooks a message that was read together with a receipt. With its prefetch of 1 no other follows.
const FIRST_MESSAGE_PAUSE: Duration = Duration::from_millis(5);

/// One step of a frame.
#[derive(Debug)]
pub(super) enum Step {
    /// Declares or binds.
    Define(Box<Defining>),
    /// Declares the queue of a temporary destination.
    DefineTemporary(String, Box<Defining>),
    /// Adds a consumer. It gets no message until the last step is done.
    Consume(Box<NewConsumer>),
    /// Waits until the leader of its queue has accepted the consumer.
    Accept(Reply<Result<(), BrokerError>>),
    /// Deletes the empty queue of a subscription that is to get this binding, unless the binding would be refused.
    Renew(Box<BindingRecord>),
    /// Fails if this binding's queue, which the frame declares with these arguments, is for another topic.
    CheckTopic(Box<BindingRecord>, FieldTable),
    /// Fails if [`Self::AddTopic`] would.
    CheckNewTopic(Box<BindingRecord>, FieldTable),
    /// Closes this binding's queue to those who may not read its topic.
    AddTopic(Box<BindingRecord>, FieldTable),
    /// Waits until the changes of definitions up to this position are committed.
    Committed(u64),
    /// Removes the bindings that differ from this one only in their selector.
    DropFormerSelectors(Box<BindingRecord>),
    /// Removes all other bindings of this binding's queue.
    UnbindOthers(Box<BindingRecord>),
    /// Deletes a queue.
    Delete(String, DeleteIf),
    /// Waits for the end of a deletion.
    Deleted(Reply<Result<u64, BrokerError>>),
    /// Waits until other nodes have handled what the session has done.
    Await(Reply<()>),
}

impl Step {
    pub(super) fn define(request: Request) -> Self {
        Self::Define(Box::new(Defining::new(request)))
    }
}

/// The steps that are left of a frame.
#[derive(Debug)]
pub(super) struct Pending {
    steps: VecDeque<Step>,
    /// What becomes of the frame.
    then: Handled,
    receipt: Option<String>,
    /// The action and the object of a denial in the audit log.
    audited: (&'static str, String),
    /// The consumers that its steps have added.
    slots: Vec<u32>,
}

impl Pending {
    /// Steps that are all that is left to do for a frame.
    pub(super) fn finishing(
        frame: &Frame<'_>,
        (action, object): (&'static str, &str),
        steps: impl IntoIterator<Item = Step>,
    ) -> Self {
        let (steps, receipt) = (steps.into_iter().collect(), frame.header("receipt").map(String::from));
        Self { steps, then: Handled::Done, receipt, audited: (action, object.to_owned()), slots: Vec::new() }
    }

    /// Steps after which the frame is handled again.
    pub(super) fn preparing(
        frame: &Frame<'_>,
        audited: (&'static str, &str),
        steps: impl IntoIterator<Item = Step>,
    ) -> Self {
        Self { then: Handled::Again, ..Self::finishing(frame, audited, steps) }
    }

    /// Whether the frame is consumed with these steps.
    pub(super) fn is_final(&self) -> bool {
        self.then == Handled::Done
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter()
    }
}

impl Session {
    /// Begins with the steps of a frame.
    pub(super) fn run(&mut self, pending: Pending) -> Result<Handled, Failure> {
        let then = pending.then;
        self.pending = Some(Box::new(pending));
        self.advance().map(|()| then)
    }

    /// Takes steps until one has to wait. After the last one, answers the frame.
    pub(super) fn advance(&mut self) -> Result<(), Failure> {
        let Some(mut pending) = self.pending.take() else { return Ok(()) };
        while let Some(step) = pending.steps.front_mut() {
            match self.take_step(step, &mut pending.slots) {
                Ok(Progress::Waits) => {
                    self.pending = Some(pending);
                    return Ok(());
                }
                Ok(Progress::Becomes(next)) => *step = next,
                Ok(Progress::Done) => drop(pending.steps.pop_front()),
                Err(error) => {
                    self.client.audit_denial(pending.audited.0, &pending.audited.1, &error);
                    return Err(Failure::from(error).of_frame(pending.receipt.as_deref()));
                }
            }
        }
        let is_single = |slot: &u32| self.consuming.consumer(*slot).is_some_and(|it| it.prefetch == 1);
        if self.agreed.is_of_activemq
            && pending.slots.iter().any(is_single)
            && let Some(id) = pending.receipt.take()
        {
            self.send_receipt(&id);
            pending.steps.push_back(Step::Await(Reply::new(tokio::time::sleep(FIRST_MESSAGE_PAUSE))));
            return self.run(*pending).map(drop);
        }
        for &slot in &pending.slots {
            self.start_consumer(slot, &pending.slots)
                .map_err(|failure| failure.of_frame(pending.receipt.as_deref()))?;
        }
        match pending.receipt.filter(|_| pending.then == Handled::Done) {
            Some(id) if self.is_disconnected => self.receipts.confirm_with(&id, Of::Other),
            Some(id) => self.send_receipt(&id),
            None => {}
        }
        Ok(())
    }

    fn take_step(&mut self, step: &mut Step, slots: &mut Vec<u32>) -> Result<Progress, BrokerError> {
        let (waker, slot) = (self.client.waker().clone(), slots.last().copied());
        Ok(match step {
            Step::Define(defining) => self.define(defining)?.map_or(Progress::Waits, |_| Progress::Done),
            Step::DefineTemporary(destination, defining) => {
                let Some(Defined { queue, .. }) = self.define(defining)? else { return Ok(Progress::Waits) };
                let temporary =
                    queue.map(|it| Temporary { queue: it.queue.definition.name.clone(), tag: String::new() });
                self.temporary.extend(temporary.map(|temporary| (std::mem::take(destination), temporary)));
                Progress::Done
            }
            Step::Consume(new) => {
                let (added, decision) = self.add_consumer(new)?;
                slots.push(added);
                decision.map_or(Progress::Done, |decision| Progress::Becomes(Step::Accept(decision)))
            }
            Step::Accept(decision) => {
                let Some(decision) = decision.check(&waker) else { return Ok(Progress::Waits) };
                // A consumer that has outlasted an error, such as an election, is served.
                if slot.is_some_and(|slot| self.has_ended(slot)) {
                    decision?;
                }
                Progress::Done
            }
            Step::Renew(binding) => {
                self.client.check(Operation::ReadSource(binding))?;
                self.client.vhost.with_topology(|topology| topology.check_exchange(&binding.source))?;
                let when = DeleteIf { unused: true, empty: true };
                Progress::Becomes(Step::Delete(binding.destination.name().to_string(), when))
            }
            Step::CheckTopic(binding, asked) => self.check_topic(binding, asked, slot)?,
            Step::CheckNewTopic(binding, asked) => {
                self.client.check_new_topic(binding, asked).map(|()| Progress::Done)?
            }
            Step::AddTopic(binding, asked) => {
                self.client.add_topic(binding, asked)?;
                Progress::Becomes(Step::Committed(self.client.broker.store().applied()))
            }
            Step::Committed(meta) => {
                let needs = Positions { meta: *meta, ..Positions::default() };
                if self.client.has_passed(needs) { Progress::Done } else { Progress::Waits }
            }
            Step::DropFormerSelectors(kept) => {
                self.client.drop_former_selectors(kept);
                self.await_definitions();
                Progress::Done
            }
            Step::UnbindOthers(kept) => {
                for binding in self.other_bindings(kept) {
                    self.client.unbind(binding)?;
                    self.await_definitions();
                }
                Progress::Done
            }
            Step::Delete(name, when) => {
                Progress::Becomes(Step::Deleted(self.client.delete_queue(name, *when)?))
            }
            Step::Deleted(deleted) => {
                let Some(deleted) = deleted.check(&waker) else { return Ok(Progress::Waits) };
                deleted?;
                self.await_definitions();
                Progress::Done
            }
            Step::Await(handled) => handled.check(&waker).map_or(Progress::Waits, |()| Progress::Done),
        })
    }

    fn check_topic(
        &mut self,
        binding: &BindingRecord,
        asked: &FieldTable,
        slot: Option<u32>,
    ) -> Result<Progress, BrokerError> {
        let queue = binding.destination.name();
        self.client.check(Operation::Consume(queue))?;
        self.client.check_same_topic(binding, asked)?;
        // Another client's queue may have the name by now.
        match slot.is_some_and(|slot| self.has_ended(slot)) {
            true => Err(BrokerError::no_queue(self.client.vhost.name(), queue)),
            false => Ok(Progress::Done),
        }
    }

    fn define(&mut self, defining: &mut Defining) -> Result<Option<Defined>, BrokerError> {
        let defined = defining.advance(&mut self.client, &mut self.publishing, &mut self.exclusive)?;
        Ok(defined.inspect(|defined| self.gate.meta = self.gate.meta.max(defined.position)))
    }

    /// Holds the output until all changes of definitions so far are durable.
    fn await_definitions(&mut self) {
        self.gate.meta = self.gate.meta.max(self.client.broker.store().applied());
        self.publishing.refresh(&self.client);
    }

    /// Returns the bindings that [`Step::UnbindOthers`] removes.
    pub(super) fn other_bindings(&self, kept: &BindingRecord) -> Vec<BindingRecord> {
        let mut all = self.client.vhost.with_topology(|topology| topology.bindings_to(&kept.destination));
        let variants = self.client.variants_of(kept);
        all.retain(|binding| !variants.contains(binding) && Topic::in_mark(binding).is_none());
        all
    }
}

enum Progress {
    Waits,
    Becomes(Step),
    Done,
}
