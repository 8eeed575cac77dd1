//! Events about queues, exchanges and bindings.

use posthouse_model::field::FieldTable;
use posthouse_model::name::Name;
use posthouse_model::text::temporary_topics::is_named_by_client;
use posthouse_queue::topology::{BindingRecord, DestinationName, ExchangeRecord, Watched};

use crate::monitoring::events::{Events, Fields};
use crate::queue::handle::{QueueDefinition, QueueHandle};
use crate::vhost::{Inner, REPLY_QUEUE_PREFIX};

/// A user or an operator removed messages from a queue. RabbitMQ has no such event.
pub const PURGED: &str = "queue.purged";

impl Events {
    /// Emits events for the changes in a virtual host's topology.
    pub(crate) fn emit_changes(&self, vhost: &Name, inner: &mut Inner) {
        let changes = inner.topology.take_watched();
        if !self.are_open() {
            return;
        }
        for change in changes {
            match change {
                Watched::ExchangeAdded(exchange) => {
                    let applied = inner.exchange_policy(&exchange.name);
                    let policy = applied.and_then(|applied| applied.policy).map(|name| name.to_string());
                    let fields =
                        |fields| exchange_fields(fields, vhost, &exchange, &policy.unwrap_or_default());
                    self.emit("exchange.created", fields);
                }
                Watched::ExchangeRemoved(name) => {
                    self.emit("exchange.deleted", |fields| fields.text("name", &name).text("vhost", vhost));
                }
                Watched::QueueAdded(id) => {
                    let Some(queue) = inner.queues.get(&id) else { continue };
                    let definition = &queue.definition;
                    self.note_temporary(vhost, &definition.name, true);
                    if definition.name.starts_with(REPLY_QUEUE_PREFIX) {
                        continue;
                    }
                    self.emit_later("queue.created", definition.name.len(), || {
                        let (definition, setup) = (definition.clone(), &queue.lock().setup);
                        let (kind, arguments) = (setup.kind().name(), setup.arguments.clone());
                        move |fields| declared(fields, &definition, kind, &arguments)
                    });
                }
                Watched::QueueRemoved(name) if name.starts_with(REPLY_QUEUE_PREFIX) => {}
                Watched::QueueRemoved(name) => {
                    self.note_temporary(vhost, &name, false);
                    self.emit("queue.deleted", |fields| fields.text("name", &name).text("vhost", vhost));
                }
                Watched::Bound(binding) => {
                    self.emit_binding("binding.created", vhost, binding);
                }
                Watched::Unbound(binding) => {
                    self.emit_binding("binding.deleted", vhost, binding);
                }
            }
        }
    }

    fn note_temporary(&self, vhost: &Name, queue: &Name, exists: bool) {
        if let Some(watcher) = self.temporary_watcher.get().filter(|_| is_named_by_client(queue)) {
            watcher.note(vhost, queue, exists);
        }
    }

    fn emit_binding(&self, key: &'static str, vhost: &Name, binding: BindingRecord) {
        self.emit_later(key, binding.routing_key.len(), || {
            let vhost = vhost.clone();
            move |fields| binding_fields(fields, &vhost, &binding)
        });
    }
}

/// The headers of an event about a queue.
pub fn queue_fields(fields: Fields, queue: &QueueHandle) -> Fields {
    let setup = &queue.lock().setup;
    declared(fields, &queue.definition, setup.kind().name(), &setup.arguments)
}

fn declared(fields: Fields, definition: &QueueDefinition, kind: &str, arguments: &FieldTable) -> Fields {
    fields
        .text("name", &definition.name)
        .text("vhost", &definition.vhost)
        .text("type", kind)
        .flag("durable", definition.durable)
        .flag("auto_delete", definition.auto_delete)
        .flag("exclusive", definition.owner.is_some())
        .table("arguments", arguments)
}

/// The headers of an event [`PURGED`] of the queue in a virtual host.
pub fn purge_fields(fields: Fields, (vhost, queue): (&str, &str), messages: u64) -> Fields {
    fields.text("name", queue).text("vhost", vhost).number("messages", messages)
}

fn exchange_fields(fields: Fields, vhost: &str, exchange: &ExchangeRecord, policy: &str) -> Fields {
    fields
        .text("name", &exchange.name)
        .text("vhost", vhost)
        .text("type", exchange.kind.name())
        .flag("durable", exchange.durable)
        .flag("auto_delete", exchange.auto_delete)
        .flag("internal", exchange.internal)
        .table("arguments", &exchange.arguments)
        .text("policy", policy)
}

fn binding_fields(fields: Fields, vhost: &str, binding: &BindingRecord) -> Fields {
    let kind = match binding.destination {
        DestinationName::Queue(_) => "queue",
        DestinationName::Exchange(_) => "exchange",
    };
    fields
        .text("source_name", &binding.source)
        .text("source_kind", "exchange")
        .text("destination_name", binding.destination.name())
        .text("destination_kind", kind)
        .text("routing_key", &binding.routing_key)
        .text("vhost", vhost)
        .table("arguments", &binding.arguments)
}
