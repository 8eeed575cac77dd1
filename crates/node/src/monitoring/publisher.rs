//! The thread that publishes events.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use posthouse_model::exchange::ExchangeKind;
use posthouse_model::field::FieldTable;
use posthouse_model::message::props::Properties;
use posthouse_model::name::Name;
use posthouse_queue::topology::{ExchangeRecord, TopologyChange};
use posthouse_vhosts::monitoring::events::latest::Event;
use posthouse_vhosts::monitoring::events::{EXCHANGE, Events, Message};
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::workers::Workers;

use crate::broker::Broker;
use crate::publish::{Publisher, route_bytes};

/// Limit of events that wait to be published.
const WAITING_MAX: usize = 64 << 10;
/// Limit of events that are published together.
const BATCH_MAX: usize = 256;

/// Adds the exchange to the virtual host that events go to. It is not stored: whether there is one is a setting.
pub(crate) fn add_exchange(events: &Events, vhost: &VirtualHost) {
    if !events.are_of(vhost.name()) {
        return;
    }
    let exchange = ExchangeRecord {
        name: Name::truncated(EXCHANGE),
        kind: ExchangeKind::Topic,
        durable: true,
        auto_delete: false,
        internal: true,
        arguments: FieldTable::default(),
    };
    vhost.change(|inner| inner.topology.restore(&TopologyChange::PutExchange(exchange)));
}

/// Starts the thread that publishes events, if they are enabled.
///
/// # Errors
/// When the system cannot start another thread.
pub(crate) fn start(broker: &Arc<Broker>) -> std::io::Result<()> {
    let events = broker.events();
    let Some(vhost) = events.vhost.clone() else { return Ok(()) };
    let (sender, receiver) = sync_channel(WAITING_MAX);
    let weak = Arc::downgrade(broker);
    let thread = Workers::spawn_unmanaged("events", move || {
        let mut is_running = Broker::await_cluster(&weak);
        while is_running && let Ok(first) = receiver.recv() {
            let mut batch = Vec::new();
            for message in std::iter::once(first).chain(receiver.try_iter().take(BATCH_MAX - 1)) {
                match message {
                    Message::Event(event) => batch.push(event.event()),
                    Message::Stop => is_running = false,
                }
            }
            let Some(broker) = weak.upgrade() else { return };
            if let Ok(vhost) = broker.vhost(&vhost) {
                publish(&broker, &vhost, batch);
            }
        }
    })?;
    *events.thread.lock() = Some(thread);
    // The thread is started only once.
    let _ = events.sender.set(sender);
    Ok(())
}

fn publish(broker: &Arc<Broker>, vhost: &VirtualHost, events: Vec<Event>) {
    /// An event that a queue rejects has no publisher to be notified.
    const ORIGIN: (u16, u64) = (0, 0);
    let mut publisher = Publisher::new(broker.clone(), Arc::default());
    for event in events {
        let queues = vhost.route_own(EXCHANGE, event.key, None);
        let Some(slot) = publisher.slot(&queues, |id| vhost.present_queue(id)) else { continue };
        let properties = Properties {
            delivery_mode: Some(2),
            timestamp: Some(event.at_ms / 1000),
            headers: Some(event.headers),
            ..Properties::default()
        };
        let mut header = Vec::new();
        properties.encode(0, &mut header);
        publisher.received_ms = event.at_ms;
        publisher.append(slot, true, &route_bytes(EXCHANGE, event.key), &header, &[]);
        if publisher.may_refuse(slot) {
            publisher.note_origin(slot, ORIGIN);
        }
    }
    publisher.flush();
}
