//! The methods of channels, besides `basic.publish`.

pub(super) mod claims;
pub(super) mod consume;
pub(super) mod exchange;
pub(super) mod queue;
pub(super) mod removals;
pub(super) mod replies;
pub(super) mod secret;
pub(super) mod tx;

use posthouse_amqp::errors;
use posthouse_amqp::method::Method;
use posthouse_model::errors::reply::ReplyError;
use posthouse_model::limits;
use posthouse_model::name::strip_cr_lf;
use posthouse_node::session::batch;
use posthouse_queue::removal::removed::Reason;
use posthouse_vhosts::monitoring::events;

use super::channel::Channel;
use super::session::Session;

impl Session {
    /// Handles a method on a channel.
    pub(crate) fn on_channel_method(&mut self, number: u16, method: &Method<'_>) -> Result<(), ReplyError> {
        let is_closing = match self.channel(number) {
            Some(channel) => channel.is_closing,
            None => {
                return match method {
                    Method::ChannelOpen {} => self.channel_open(number),
                    Method::ChannelCloseOk {} => Ok(()),
                    _ => Err(errors::expected_channel_open()),
                };
            }
        };
        if is_closing {
            self.on_method_while_closing(number, method);
            return Ok(());
        }
        let settles =
            matches!(method, Method::BasicAck { .. } | Method::BasicNack { .. } | Method::BasicReject { .. });
        let outcome = if settles {
            // This method needs no flush of batched messages, and emits no event.
            self.on_open_channel(number, method)
        } else {
            batch::apply(&self.client, &mut self.consuming, &mut self.publishing);
            self.note_confirms();
            let user = self.client.identity.user.clone();
            events::acting(&user, || self.on_open_channel(number, method))
        };
        self.publishing.refresh(&self.client);
        outcome
    }

    fn on_method_while_closing(&mut self, number: u16, method: &Method<'_>) {
        match method {
            Method::ChannelCloseOk {} => self.forget_channel(number),
            Method::ChannelClose { .. } => self.send(number, &Method::ChannelCloseOk {}),
            _ => {}
        }
    }

    fn on_open_channel(&mut self, number: u16, method: &Method<'_>) -> Result<(), ReplyError> {
        match *method {
            Method::ChannelOpen {} => Err(errors::second_channel_open()),
            Method::ChannelClose { .. } => {
                self.freeing_names(|session| session.release_channel(number));
                self.forget_channel(number);
                self.reply_when_handled(number, move |session| {
                    session.send(number, &Method::ChannelCloseOk {})
                });
                Ok(())
            }
            Method::ChannelFlow { active: false } => Err(errors::flow_stop_not_supported()),
            Method::ChannelFlow { active: true } => {
                self.send(number, &Method::ChannelFlowOk { active: true });
                Ok(())
            }
            Method::AccessRequest { .. } => {
                self.send(number, &Method::AccessRequestOk { ticket: 1 });
                Ok(())
            }
            Method::ExchangeDeclare { .. }
            | Method::ExchangeDelete { .. }
            | Method::ExchangeBind { .. }
            | Method::ExchangeUnbind { .. } => self.on_exchange_method(number, method),
            Method::QueueDeclare { .. }
            | Method::QueueBind { .. }
            | Method::QueueUnbind { .. }
            | Method::QueuePurge { .. }
            | Method::QueueDelete { .. } => self.on_queue_method(number, method),
            Method::BasicQos { prefetch_size, prefetch_count, global } => {
                self.basic_qos(number, prefetch_size, prefetch_count, global)
            }
            Method::BasicConsume { .. } => self.basic_consume(number, method),
            Method::BasicCancel { consumer_tag, nowait } => {
                self.freeing_names(|session| session.basic_cancel(number, consumer_tag, nowait));
                Ok(())
            }
            Method::BasicGet { queue, no_ack } => self.basic_get(number, queue, no_ack),
            Method::BasicAck { delivery_tag, multiple } => self.basic_ack(number, delivery_tag, multiple),
            Method::BasicNack { delivery_tag, multiple, requeue } => {
                self.basic_nack(number, delivery_tag, multiple, requeue, Reason::Nacked)
            }
            Method::BasicReject { delivery_tag, requeue } => {
                self.basic_nack(number, delivery_tag, false, requeue, Reason::Rejected)
            }
            Method::BasicRecover { requeue } | Method::BasicRecoverAsync { requeue } => {
                let reply = matches!(method, Method::BasicRecover { .. });
                self.basic_recover(number, requeue, reply)
            }
            Method::ConfirmSelect { nowait } => self.confirm_select(number, nowait),
            Method::TxSelect {} => self.tx_select(number),
            Method::TxCommit {} => self.tx_commit(number),
            Method::TxRollback {} => self.tx_rollback(number),
            _ => Err(errors::unimplemented_method()),
        }
    }

    fn channel_open(&mut self, number: u16) -> Result<(), ReplyError> {
        let limit = usize::from(self.peer.channel_max);
        if self.open_channels >= limit {
            let opened = self.open_channels as u32;
            return Err(errors::too_many_channels(opened, u32::from(self.peer.channel_max)));
        }
        let claimed = self.client.broker.claim_channel(&self.client.identity.user);
        // The error names no method.
        self.finish_with(number, (0, 0), claimed, move |session, claimed| {
            let _claim =
                claimed.map_err(|max| errors::user_channel_limit(&session.client.identity.user, max))?;
            session.add_channel(number)
        })
    }

    fn add_channel(&mut self, number: u16) -> Result<(), ReplyError> {
        self.client.broker.check_channel_limit().map_err(|error| errors::node_channel_limit(&error))?;
        let user = &self.client.identity.user;
        let limits = self.client.broker.authorities().user_limits(user).unwrap_or_default();
        let max = limits::bound(limits.max_channels);
        if !self.peer.place.add_channel(max) {
            return Err(errors::user_channel_limit(user, max.unwrap_or_default()));
        }
        let index = usize::from(number);
        if self.channels.len() <= index {
            self.channels.resize_with(index + 1, || None);
        }
        self.channels[index] = Some(Box::new(Channel::open(number)));
        self.count_channels(1);
        posthouse_net::events::channel_created(&self.client, number);
        self.send(number, &Method::ChannelOpenOk {});
        Ok(())
    }

    /// Frees a channel's number.
    fn forget_channel(&mut self, number: u16) {
        if let Some(slot) = self.channels.get_mut(usize::from(number))
            && slot.take().is_some()
        {
            self.peer.place.remove_channel();
            self.count_channels(-1);
        }
        while self.channels.last().is_some_and(Option::is_none) {
            self.channels.pop();
        }
    }

    fn count_channels(&mut self, change: isize) {
        self.open_channels = self.open_channels.saturating_add_signed(change);
        let open = self.open_channels as u32;
        self.client.info.channels.store(open, std::sync::atomic::Ordering::Relaxed);
    }

    fn confirm_select(&mut self, number: u16, nowait: bool) -> Result<(), ReplyError> {
        let Some(channel) = self.channel(number) else { return Ok(()) };
        if channel.transaction.is_some() {
            return Err(errors::cannot_switch_from_tx_to_confirm());
        }
        channel.confirms.get_or_insert_default();
        if !nowait {
            self.send(number, &Method::ConfirmSelectOk {});
        }
        Ok(())
    }

    /// The queue that a name stands for: an empty one is the channel's last declared. Line ends are ignored, as in
    /// declarations.
    pub(crate) fn queue_name(&mut self, number: u16, name: &str) -> Result<String, ReplyError> {
        if !name.is_empty() {
            return Ok(strip_cr_lf(name).into_owned());
        }
        let last = self.channel(number).and_then(|channel| channel.last_queue.clone());
        last.ok_or_else(errors::no_previously_declared_queue)
    }
}
