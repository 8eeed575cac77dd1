//! `basic.qos`, `.consume`, `.cancel`, `.ack`, `.nack`, `.reject`, `.recover`, and how consumers and channels end.

use std::sync::Arc;

use posthouse_amqp::errors;
use posthouse_amqp::messages::deliver::DeliverPrefix;
use posthouse_amqp::method::Method;
use posthouse_model::args::ConsumerArguments;
use posthouse_model::errors::Resource;
use posthouse_model::errors::reply::ReplyError;
use posthouse_model::queue_kind::QueueKind;
use posthouse_model::queue_record::attempts::Return;
use posthouse_model::support::rare::Rare;
use posthouse_node::broker::declare::unique_name;
use posthouse_node::session::consuming::settling::Verdict;
use posthouse_node::session::consuming::unacked::Outstanding;
use posthouse_node::session::consuming::{Others, Subscription};
use posthouse_node::session::permissions::ReadableQueue;
use posthouse_queue::removal::removed::Reason;
use posthouse_vhosts::connection::sender::Sender;
use posthouse_vhosts::vhost::REPLY_QUEUE;

use crate::channel::{self, Channel};
use crate::deliver::Consumer;
use crate::session::{Failure, Session};

impl Session {
    /// `basic.qos`
    pub(crate) fn basic_qos(
        &mut self,
        number: u16,
        prefetch_size: u32,
        prefetch_count: u16,
        global: bool,
    ) -> Result<(), ReplyError> {
        if prefetch_size != 0 {
            return Err(errors::prefetch_size_not_supported(prefetch_size));
        }
        let Some(channel) = channel::find(&mut self.channels, number) else { return Ok(()) };
        if global {
            channel.deliveries.prefetch = prefetch_count;
            self.consuming.schedule_all_consumers(&channel.deliveries);
        } else {
            channel.prefetch = prefetch_count;
            if self.peer.qos_of_specification {
                self.consuming.change_prefetch(&channel.deliveries, prefetch_count);
            }
        }
        self.send(number, &Method::BasicQosOk {});
        Ok(())
    }

    /// `basic.consume`
    pub(crate) fn basic_consume(&mut self, number: u16, method: &Method<'_>) -> Result<(), ReplyError> {
        let Method::BasicConsume { queue, consumer_tag, no_ack, exclusive, nowait, arguments, .. } = method
        else {
            return Err(errors::internal_error());
        };
        let tag: Arc<str> =
            if consumer_tag.is_empty() { unique_name("amq.ctag-").into() } else { (*consumer_tag).into() };
        let Some(channel) = channel::find(&mut self.channels, number) else { return Ok(()) };
        let limit = self.client.broker.settings().max_consumers_per_channel;
        if channel.deliveries.consumer(&tag).is_some() {
            return Err(errors::consumer_tag_in_use(&tag));
        }
        if channel.deliveries.consumers() >= limit as usize {
            return Err(errors::too_many_consumers(limit));
        }
        let queue = if *queue == REPLY_QUEUE {
            // Validate first: on a failure, nothing would delete the reply queue.
            let resource = Resource::queue(self.client.vhost.name(), queue);
            ConsumerArguments::parse(arguments.clone(), QueueKind::Classic, resource)?;
            self.reply_queue(number, *no_ack)?
        } else {
            let name = self.queue_name(number, queue)?;
            self.client.queue_to_consume(&name)?
        };
        let Some(channel) = channel::find(&mut self.channels, number) else { return Ok(()) };
        if queue.is_stream && channel.deliveries.prefetch != 0 && !no_ack {
            let stream = Resource::queue(self.client.vhost.name(), &queue.definition.name);
            return Err(errors::no_global_qos(stream));
        }
        let subscription = Subscription {
            queue,
            tag: tag.clone(),
            is_tag_chosen: !consumer_tag.is_empty(),
            no_ack: *no_ack,
            others: if *exclusive { Others::Refused } else { Others::Allowed },
            prefetch: channel.prefetch,
            arguments: arguments.clone(),
        };
        let prefix = DeliverPrefix::new(number, &tag);
        let (slot, decision) =
            self.consuming.subscribe(&self.client, &mut channel.deliveries, subscription, prefix)?;
        let reply = (!nowait).then_some(tag);
        let Some(decision) = decision else {
            self.start_consumer(number, slot, reply);
            return Ok(());
        };
        self.finish_with(number, method.ids(), decision, move |session, decision| {
            let Self { consuming, client, .. } = session;
            let has_ended = consuming.has_ended(client, slot) && !consuming.follow_conversion(client, slot);
            if has_ended {
                decision?;
            }
            session.start_consumer(number, slot, reply);
            if has_ended {
                session.cancel_consumer(slot);
            }
            Ok(())
        })
    }

    /// Begins to serve a consumer that its queue has accepted, after `basic.consume-ok` with the tag in `reply`.
    fn start_consumer(&mut self, number: u16, slot: u32, reply: Option<Arc<str>>) {
        self.consuming.start(&self.client, slot);
        if let Some(tag) = reply {
            self.send(number, &Method::BasicConsumeOk { consumer_tag: &tag });
        }
        self.check_majority();
    }

    /// Sends a reply once clients of all nodes can see what the session has done before.
    pub(crate) fn reply_when_handled(&mut self, number: u16, reply: impl FnOnce(&mut Self) + Send + 'static) {
        // It cannot fail, so it names no method.
        let _ =
            self.finish_with(number, (0, 0), self.consuming.until_handled(&self.client), |session, ()| {
                reply(session);
                Ok(())
            });
    }

    fn reply_queue(&mut self, number: u16, no_ack: bool) -> Result<ReadableQueue, ReplyError> {
        if !no_ack {
            return Err(errors::reply_consumer_cannot_acknowledge());
        }
        if self.channel(number).is_some_and(|channel| channel.reply_queue.is_some()) {
            return Err(errors::reply_consumer_already_set());
        }
        let queue = self.client.declare_reply_queue();
        if let Some(channel) = self.channel(number) {
            channel.reply_queue = Some(Box::from(&*queue.definition.name));
        }
        Ok(queue)
    }

    /// `basic.cancel`: the consumer ends, its outstanding deliveries stay outstanding.
    pub(crate) fn basic_cancel(&mut self, number: u16, tag: &str, nowait: bool) {
        if let Some(slot) = self.channel(number).and_then(|channel| channel.deliveries.consumer(tag)) {
            self.end_consumer(slot);
        }
        if !nowait {
            let tag = tag.to_owned();
            self.reply_when_handled(number, move |session| {
                session.send(number, &Method::BasicCancelOk { consumer_tag: &tag })
            });
        }
    }

    /// Handles the loss of a consumer's queue, or a message of its stream that cannot be read.
    pub(crate) fn on_queue_gone(&mut self, slot: u32) -> Result<(), Failure> {
        if let Some(held) = self.held_consumers() {
            held.cancelled.push(slot);
            return Ok(());
        }
        if self.consuming.follow_conversion(&self.client, slot) {
            return Ok(());
        }
        // The slot may have been taken by another consumer since.
        let has_started = self.consuming.consumer(slot).is_some_and(|consumer| consumer.has_started);
        if !has_started || !self.consuming.has_ended(&self.client, slot) {
            return Ok(());
        }
        if let Some(consumer) = self.consuming.consumer(slot)
            && let Some(reason) = self.client.broker.failure_of(&consumer.queue, consumer.id)
        {
            return self.on_unreadable(slot, reason);
        }
        self.cancel_consumer(slot);
        Ok(())
    }

    /// Cancels a consumer, and notifies the client if it has the capability.
    pub(crate) fn cancel_consumer(&mut self, slot: u32) -> Option<Box<Consumer>> {
        let consumer = self.end_consumer(slot)?;
        if self.peer.consumer_cancel_notify {
            let cancel = Method::BasicCancel { consumer_tag: &consumer.tag, nowait: true };
            self.send(consumer.channel, &cancel);
        }
        Some(consumer)
    }

    fn end_consumer(&mut self, slot: u32) -> Option<Box<Consumer>> {
        let number = self.consuming.consumer(slot)?.channel;
        let channel = channel::find(&mut self.channels, number)?;
        let consumer = self.consuming.unsubscribe(&self.client, &mut channel.deliveries, slot)?;
        if let Some(transaction) = &mut channel.transaction {
            transaction.open.forget_consumer(slot, &mut channel.deliveries);
        }
        if let Some(at) = channel.failed.iter().position(|failed| failed.slot == slot) {
            channel.failed.remove(at);
        }
        if channel.reply_queue.as_deref() == Some(&*consumer.queue.definition.name) {
            channel.reply_queue = None;
        }
        Some(consumer)
    }

    /// `basic.ack`
    pub(crate) fn basic_ack(&mut self, number: u16, tag: u64, multiple: bool) -> Result<(), ReplyError> {
        self.settle_deliveries(number, tag, multiple, Verdict::Acknowledge)
    }

    /// `basic.nack` and `basic.reject`, with the dead-letter reason for messages that are not requeued.
    pub(crate) fn basic_nack(
        &mut self,
        number: u16,
        tag: u64,
        multiple: bool,
        requeue: bool,
        reason: Reason,
    ) -> Result<(), ReplyError> {
        let verdict = match (requeue, reason) {
            (false, reason) => Verdict::Reject(reason),
            (true, Reason::Nacked) => Verdict::Return(Return::Nacked),
            (true, _) => Verdict::Return(Return::Failed),
        };
        self.settle_deliveries(number, tag, multiple, verdict)
    }

    /// Settles deliveries, or defers that to the commit in a transaction.
    fn settle_deliveries(
        &mut self,
        number: u16,
        tag: u64,
        multiple: bool,
        verdict: Verdict,
    ) -> Result<(), ReplyError> {
        let Some(channel) = channel::find(&mut self.channels, number) else { return Ok(()) };
        let (client, consuming) = (&self.client, &mut self.consuming);
        let mut settle = |channel: &mut Channel, run: Outstanding| match &mut channel.transaction {
            Some(transaction) => transaction.open.settle(run, verdict),
            None => consuming.settle(client, &mut channel.deliveries, &run, verdict),
        };
        let is_known = if multiple {
            let is_known = channel.deliveries.unacked.take_through(tag, |run| self.acked.push(run));
            for run in self.acked.drain(..) {
                settle(channel, run);
            }
            is_known
        } else if let Some(run) = channel.deliveries.unacked.take_one(tag) {
            settle(channel, run);
            true
        } else {
            channel.deliveries.unacked.settle_overdue(tag)
        };
        if is_known { Ok(()) } else { Err(errors::unknown_delivery_tag(tag)) }
    }

    /// `basic.recover`: requeues all outstanding deliveries.
    pub(crate) fn basic_recover(
        &mut self,
        number: u16,
        requeue: bool,
        reply: bool,
    ) -> Result<(), ReplyError> {
        if !requeue {
            return Err(errors::recover_without_requeue());
        }
        // At once, also on a transactional channel: it is no part of the transaction.
        if let Some(channel) = channel::find(&mut self.channels, number) {
            channel.deliveries.unacked.take_through(0, |run| self.acked.push(run));
            for run in self.acked.drain(..) {
                let verdict = Verdict::Return(Return::Nacked);
                self.consuming.settle(&self.client, &mut channel.deliveries, &run, verdict);
            }
        }
        if reply {
            self.reply_when_handled(number, move |session| session.send(number, &Method::BasicRecoverOk {}));
            self.hold_consumers();
        }
        Ok(())
    }

    /// Ends the consumers that did not acknowledge in time, and checks on those that have failed.
    pub(crate) fn end_overdue(&mut self) -> Result<(), Failure> {
        self.consuming.forget_deadline(&self.client);
        for number in 0..self.channels.len() {
            let number = number as u16;
            self.check_failed_consumers(number)?;
            let Some(channel) = channel::find(&mut self.channels, number) else { continue };
            let too_slow = self.consuming.return_overdue(&self.client, &mut channel.deliveries);
            let longest_ms = too_slow.iter().map(|consumer| consumer.timeout_ms).max();
            match longest_ms {
                None => {}
                Some(_) if self.peer.consumer_cancel_notify => {
                    for consumer in too_slow {
                        self.cancel_consumer(consumer.slot);
                    }
                }
                // Closing the channel is the only way to notify such a client that its consumer has ended.
                Some(timeout_ms) => {
                    self.fail(number, Failure::general(errors::delivery_timeout(number, timeout_ms)))?;
                }
            }
        }
        Ok(())
    }

    /// Ends a channel's consumers and requeues its outstanding deliveries.
    pub(crate) fn release_channel(&mut self, number: u16) {
        self.deferred.take_if(|deferred| deferred.channel() == number);
        let Some(channel) = channel::find(&mut self.channels, number) else { return };
        channel.confirms = None;
        channel.failed = Rare::default();
        self.publishing.forget_sender(&self.client, Sender::of_channel(number));
        self.unfinished_bytes -= channel.incoming.take().map_or(0, |incoming| incoming.bytes());
        let mut held = Vec::new();
        if let Some(mut transaction) = channel.transaction.take() {
            self.transaction_bytes -= transaction.open.bytes();
            held = transaction.open.take_deliveries();
        }
        let why = if self.forced || self.peer.is_link { Return::Released } else { Return::Failed };
        self.consuming.release(&self.client, &mut channel.deliveries, held, why);
        if !channel.is_closing {
            posthouse_net::events::channel_closed(&self.client, number);
        }
    }
}
