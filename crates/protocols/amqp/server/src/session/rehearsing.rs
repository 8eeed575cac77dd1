//! Holds a frame back until the identity provider has said what its checks need to know.

use std::ops::ControlFlow;

use posthouse_amqp::frame::{self, Frame, FrameKind};
use posthouse_amqp::messages::publish::{PublishView, is_publish};
use posthouse_amqp::method::Method;
use posthouse_model::message::props::HeaderView;
use posthouse_model::name::strip_cr_lf;
use posthouse_node::session::permissions::Operation;
use posthouse_vhosts::vhost::{REPLY_QUEUE, REPLY_QUEUE_PREFIX};

use super::{Failure, Session};
use crate::channel;
use crate::methods::exchange::exchange_binding;

impl Session {
    /// Returns whether the frame at the start of `input` can be handled now. If not, the session is woken when it can.
    #[inline(never)]
    pub(super) fn is_prepared_for(&mut self, input: &[u8]) -> Result<bool, Failure> {
        let Ok(Some((frame, bytes))) = frame::next_frame(input, self.max_payload()) else { return Ok(true) };
        if frame.channel == 0
            && frame.kind == FrameKind::Method
            && self.client.has_token()
            && let Ok(Method::ConnectionUpdateSecret { new_secret, .. }) = Method::decode(frame.payload)
            && !self.client.has_key_for(new_secret)
        {
            return Ok(false);
        }
        let begun = self.client.begin_rehearsal(&mut self.publishing);
        if let ControlFlow::Break(is_ready) = begun.map_err(|error| Failure::general(error.into()))? {
            return Ok(is_ready);
        }
        match frame.kind {
            FrameKind::Method if !is_publish(frame.payload) => {
                Method::decode(frame.payload)
                    .iter()
                    .for_each(|method| self.rehearse_method(frame.channel, method));
            }
            FrameKind::Heartbeat => {}
            _ => self.rehearse_message(&frame, &input[bytes..]),
        }
        Ok(self.client.end_rehearsal())
    }

    /// Rehearses the message that a frame is a part of.
    fn rehearse_message(&mut self, frame: &Frame<'_>, rest: &[u8]) {
        let max_payload = self.max_payload();
        let Some(channel) = channel::find(&mut self.channels, frame.channel).filter(|it| !it.is_closing)
        else {
            return;
        };
        let (sent, header) = match (frame.kind, channel.incoming.as_deref()) {
            (FrameKind::Method, _) => {
                let next = frame::expect_frame(rest, FrameKind::Header, frame.channel, max_payload);
                (frame.payload, next.map(|(header, _)| header).unwrap_or_default())
            }
            (FrameKind::Header, Some(incoming)) => (&*incoming.publish, frame.payload),
            (_, Some(incoming)) => (&*incoming.publish, &*incoming.header),
            (_, None) => return,
        };
        let Ok(PublishView { exchange, routing_key, .. }) = PublishView::parse(sent) else { return };
        let (header, reply_queue) = (HeaderView::parse(header).ok(), channel.reply_queue.as_deref());
        let publishing = self.publishing.get(&self.client);
        publishing.rehearse(&mut self.client, (sent, exchange, routing_key), header, reply_queue);
    }

    fn rehearse_commit(&mut self, number: u16) {
        let Some(channel) = channel::find(&mut self.channels, number) else { return };
        if let Some(transaction) = &channel.transaction {
            transaction.open.rehearse(&mut self.client, &mut self.publishing, channel.reply_queue.as_deref());
        }
    }

    fn rehearse_method(&mut self, number: u16, method: &Method<'_>) {
        match method {
            // A client needs no permission for the replies to its own requests.
            Method::BasicConsume { queue: REPLY_QUEUE, .. } => {}
            Method::QueueDeclare { queue, .. }
                if *queue == REPLY_QUEUE || queue.starts_with(REPLY_QUEUE_PREFIX) => {}
            Method::QueueDeclare { queue, passive: true, .. } => {
                self.rehearse_use(number, queue, |name| Operation::LookUpQueue(name))
            }
            Method::QueueDeclare { queue, arguments, .. } => {
                self.client.rehearse(Operation::DeclareQueue { name: &strip_cr_lf(queue), arguments });
            }
            Method::QueueDelete { queue, .. } => {
                self.rehearse_use(number, queue, |name| Operation::DeleteQueue(name))
            }
            Method::QueuePurge { queue, .. }
            | Method::BasicConsume { queue, .. }
            | Method::BasicGet { queue, .. } => {
                self.rehearse_use(number, queue, |name| Operation::Consume(name));
            }
            Method::QueueBind { queue, exchange, routing_key, arguments, .. } => {
                let binding = self.queue_binding(number, queue, exchange, routing_key, arguments);
                binding.iter().for_each(|binding| self.client.rehearse(Operation::Bind(binding)));
            }
            Method::QueueUnbind { queue, exchange, routing_key, arguments } => {
                let binding = self.queue_binding(number, queue, exchange, routing_key, arguments);
                binding.iter().for_each(|binding| self.client.rehearse(Operation::Unbind(binding)));
            }
            Method::ExchangeDeclare { exchange, passive: true, .. } => {
                self.client.rehearse(Operation::LookUpExchange(&strip_cr_lf(exchange)));
            }
            Method::ExchangeDeclare { exchange, arguments, .. } => {
                self.client.rehearse(Operation::DeclareExchange { name: &strip_cr_lf(exchange), arguments });
            }
            Method::ExchangeDelete { exchange, .. } => {
                self.client.rehearse(Operation::DeleteExchange(&strip_cr_lf(exchange)));
            }
            Method::ExchangeBind { destination, source, routing_key, arguments, .. } => {
                let binding = exchange_binding(source, destination, routing_key, arguments);
                self.client.rehearse(Operation::Bind(&binding));
            }
            Method::ExchangeUnbind { destination, source, routing_key, arguments, .. } => {
                let binding = exchange_binding(source, destination, routing_key, arguments);
                self.client.rehearse(Operation::Unbind(&binding));
            }
            Method::TxCommit {} => self.rehearse_commit(number),
            Method::ConnectionUpdateSecret { .. } => {
                self.client.rehearse_vhost();
                let names = self.consuming.consumers().map(|it| &it.queue.definition.name);
                for name in names.filter(|name| !name.starts_with(REPLY_QUEUE_PREFIX)) {
                    self.client.rehearse(Operation::Consume(name));
                }
            }
            _ => {}
        }
    }

    fn rehearse_use(&mut self, number: u16, queue: &str, operation: fn(&str) -> Operation<'_>) {
        if let Ok(name) = self.queue_name(number, queue) {
            self.client.rehearse(operation(&name));
        }
    }
}
