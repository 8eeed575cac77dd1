//! `exchange.*`

use posthouse_amqp::errors;
use posthouse_amqp::method::Method;
use posthouse_model::errors::reply::ReplyError;
use posthouse_model::exchange::ExchangeKind;
use posthouse_model::field::FieldTable;
use posthouse_model::name::{Name, strip_cr_lf};
use posthouse_node::cluster::shared::known::Definition;
use posthouse_node::session::defining::Request;
use posthouse_queue::topology::{BindingRecord, DestinationName, ExchangeRecord, sorted_arguments};

use crate::session::Session;

impl Session {
    /// Handles an exchange method.
    pub(crate) fn on_exchange_method(&mut self, number: u16, method: &Method<'_>) -> Result<(), ReplyError> {
        match method {
            Method::ExchangeDeclare { exchange, passive, nowait, .. } => {
                let name = strip_cr_lf(exchange);
                if !passive {
                    return self.exchange_declare(number, &name, method);
                }
                self.client.look_up_exchange(&name)?;
                self.reply_declared(
                    number,
                    *nowait,
                    &Method::ExchangeDeclareOk {},
                    Definition::Exchange(&name),
                );
            }
            Method::ExchangeDelete { exchange, if_unused, nowait } => {
                let (name, nowait) = (strip_cr_lf(exchange), *nowait);
                self.client.delete_exchange(&name, *if_unused)?;
                let verified = self.client.verify_exchange_deletion(&name, *if_unused);
                self.finish_with(number, method.ids(), verified, move |session, verified| {
                    verified?;
                    session.reply(number, nowait, &Method::ExchangeDeleteOk {});
                    Ok(())
                })?;
            }
            Method::ExchangeBind { destination, source, routing_key, nowait, arguments } => {
                let binding = exchange_binding(source, destination, routing_key, arguments);
                self.define(number, method.ids(), *nowait, Request::Binding { binding, nowait: *nowait })?;
            }
            Method::ExchangeUnbind { destination, source, routing_key, nowait, arguments } => {
                let binding = exchange_binding(source, destination, routing_key, arguments);
                self.client.unbind(binding)?;
                self.reply(number, *nowait, &Method::ExchangeUnbindOk {});
            }
            _ => return Err(errors::unimplemented_method()),
        }
        Ok(())
    }

    fn exchange_declare(&mut self, number: u16, name: &str, method: &Method<'_>) -> Result<(), ReplyError> {
        let Method::ExchangeDeclare {
            exchange_type: kind,
            durable,
            auto_delete,
            internal,
            nowait,
            arguments,
            ..
        } = method
        else {
            return Ok(());
        };
        let kind = ExchangeKind::parse(kind)?;
        let exchange = ExchangeRecord {
            name: Name::truncated(name),
            kind,
            durable: *durable,
            auto_delete: *auto_delete,
            internal: *internal,
            arguments: arguments.clone(),
        };
        self.define(number, method.ids(), *nowait, Request::Exchange(exchange))
    }

    /// Like [`Self::reply`], for a definition that may have been there before.
    pub(super) fn reply_declared(
        &mut self,
        number: u16,
        nowait: bool,
        method: &Method<'_>,
        what: Definition<'_>,
    ) {
        self.gate.meta = self.gate.meta.max(self.client.broker.position_of(self.client.vhost.name(), what));
        if !nowait {
            self.send(number, method);
        }
    }

    /// Sends the reply to a method that changed definitions. The reply is held until they are persisted.
    pub(crate) fn reply(&mut self, number: u16, nowait: bool, method: &Method<'_>) {
        self.gate.meta = self.gate.meta.max(self.client.broker.store().applied());
        if !nowait {
            self.send(number, method);
        }
    }
}

pub(crate) fn exchange_binding(
    source: &str,
    destination: &str,
    routing_key: &str,
    arguments: &FieldTable,
) -> BindingRecord {
    BindingRecord {
        source: Name::truncated(&strip_cr_lf(source)),
        destination: DestinationName::Exchange(Name::truncated(&strip_cr_lf(destination))),
        routing_key: Name::truncated(routing_key),
        arguments: sorted_arguments(arguments.clone()),
    }
}
