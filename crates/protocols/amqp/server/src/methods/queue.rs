//! `queue.*`

use posthouse_amqp::errors;
use posthouse_amqp::method::Method;
use posthouse_model::errors::BrokerError;
use posthouse_model::errors::reply::ReplyError;
use posthouse_model::field::FieldTable;
use posthouse_model::name::{Name, strip_cr_lf};
use posthouse_node::broker::declare::{Declared, DeleteIf, QueueDeclaration};
use posthouse_node::cluster::shared::known::Definition;
use posthouse_node::session::defining::Request;
use posthouse_queue::topology::{BindingRecord, DestinationName, sorted_arguments};
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::vhost::{REPLY_QUEUE, REPLY_QUEUE_PREFIX};

use crate::session::Session;

/// A queue's name, and its counts of ready messages and consumers.
type Counts = (String, u64, u64);

impl Session {
    /// Handles a queue method.
    pub(crate) fn on_queue_method(&mut self, number: u16, method: &Method<'_>) -> Result<(), ReplyError> {
        match method {
            Method::QueueDeclare { queue, .. } => self.queue_declare(number, &strip_cr_lf(queue), method)?,
            Method::QueueBind { queue, exchange, routing_key, nowait, arguments } => {
                let binding = self.queue_binding(number, queue, exchange, routing_key, arguments)?;
                self.define(number, method.ids(), *nowait, Request::Binding { binding, nowait: *nowait })?;
            }
            Method::QueueUnbind { queue, exchange, routing_key, arguments } => {
                let binding = self.queue_binding(number, queue, exchange, routing_key, arguments)?;
                self.client.unbind(binding)?;
                self.reply(number, false, &Method::QueueUnbindOk {});
            }
            Method::QueuePurge { queue, nowait } => {
                let name = self.queue_name(number, queue)?;
                let (purged, nowait) = (self.client.purge_queue(&name)?, *nowait);
                self.finish_with(number, method.ids(), purged, move |session, purged| {
                    session.reply(number, nowait, &Method::QueuePurgeOk { message_count: saturate(purged?) });
                    Ok(())
                })?;
            }
            Method::QueueDelete { queue, if_unused, if_empty, nowait } => {
                let name = self.queue_name(number, queue)?;
                let when = DeleteIf { unused: *if_unused, empty: *if_empty };
                let (deleted, nowait) = (self.client.delete_queue(&name, when)?, *nowait);
                self.finish_with(number, method.ids(), deleted, move |session, deleted| {
                    let message_count = saturate(deleted?);
                    session.exclusive.forget(&name);
                    session.reply(number, nowait, &Method::QueueDeleteOk { message_count });
                    Ok(())
                })?;
                self.hold_consumers();
            }
            _ => return Err(errors::unimplemented_method()),
        }
        Ok(())
    }

    fn queue_declare(&mut self, number: u16, name: &str, method: &Method<'_>) -> Result<(), ReplyError> {
        let Method::QueueDeclare { passive, durable, exclusive, auto_delete, nowait, ref arguments, .. } =
            *method
        else {
            return Err(errors::internal_error());
        };
        let found = if name == REPLY_QUEUE || name.starts_with(REPLY_QUEUE_PREFIX) {
            self.check_reply_queue(name)
        } else if passive {
            let name = self.queue_name(number, name)?;
            self.client.look_up_queue(&name)?.map(|found| found.map(counts))
        } else {
            let (name, arguments) = (name.to_owned(), arguments.clone());
            let queue = QueueDeclaration { name, durable, exclusive, auto_delete, arguments };
            return self.define(number, method.ids(), nowait, Request::Queue(queue));
        };
        self.finish_with(number, method.ids(), found, move |session, found| {
            session.queue_declare_ok(number, nowait, found?);
            Ok(())
        })
    }

    pub(super) fn queue_declare_ok(
        &mut self,
        number: u16,
        nowait: bool,
        (name, messages, consumers): Counts,
    ) {
        self.remember_queue(number, &name);
        let (message_count, consumer_count) = (saturate(messages), saturate(consumers));
        let reply = Method::QueueDeclareOk { queue: &name, message_count, consumer_count };
        self.reply_declared(number, nowait, &reply, Definition::Queue(&name));
    }

    /// Handles the declaration of a reply queue, which only checks that it exists. The channel's own always does.
    fn check_reply_queue(&self, name: &str) -> Reply<Result<Counts, BrokerError>> {
        let (vhost, name) = (self.client.vhost.clone(), name.to_owned());
        self.client.broker.has_caller(&vhost, &name).map(move |exists| match exists || name == REPLY_QUEUE {
            true => Ok((name, 0, 1)),
            false => Err(BrokerError::no_queue(vhost.name(), &name)),
        })
    }

    pub(crate) fn queue_binding(
        &mut self,
        number: u16,
        queue: &str,
        exchange: &str,
        routing_key: &str,
        arguments: &FieldTable,
    ) -> Result<BindingRecord, ReplyError> {
        let (queue, exchange) = (strip_cr_lf(queue), strip_cr_lf(exchange));
        let name = if queue.is_empty() { self.queue_name(number, &queue)?.into() } else { queue.clone() };
        let routing_key = if queue.is_empty() && routing_key.is_empty() { &name } else { routing_key };
        if name.starts_with(REPLY_QUEUE) {
            return Err(errors::cannot_bind_reply_queue());
        }
        Ok(BindingRecord {
            source: Name::truncated(&exchange),
            destination: DestinationName::Queue(Name::truncated(&name)),
            routing_key: Name::truncated(routing_key),
            arguments: sorted_arguments(arguments.clone()),
        })
    }

    fn remember_queue(&mut self, number: u16, name: &str) {
        if let Some(channel) = self.channel(number) {
            channel.last_queue = Some(name.to_owned());
        }
    }
}

pub(super) fn counts(declared: Declared) -> Counts {
    (declared.queue.definition.name.to_string(), declared.messages, declared.consumers as u64)
}

fn saturate(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
