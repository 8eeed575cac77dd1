//! The result of opening a connection: its terms, or a refusal.

use posthouse_amqp10::composites::performatives::{Close, Open};
use posthouse_amqp10::composites::states::Error;
use posthouse_amqp10::composites::{OwnedMap, Text};
use posthouse_amqp10::frame::{self, Kind};
use posthouse_model::compatibility::COMPATIBLE_VERSION;
use posthouse_node::broker::Broker;

/// The terms that were agreed on.
#[derive(Debug, Default)]
pub(crate) struct Agreed {
    /// The client's container id.
    pub container: Box<str>,
    /// Whether it wants to be the only connection of that container.
    pub is_sole: bool,
    /// Whether it is a shovel, whose failures are not those of its messages.
    pub is_link: bool,
    /// The largest frame that the client may send.
    pub frame_max_in: u32,
    /// The largest frame that the client takes.
    pub frame_max_out: u32,
    /// The highest channel.
    pub channel_max: u16,
    /// Seconds between the heartbeats that the client gets; 0 for none.
    pub heartbeat_s: u16,
    /// Seconds of the broker's own heartbeat setting.
    pub idle_s: u16,
    /// The product name that the broker announces.
    pub product: Box<str>,
    /// The broker's `open`, until it is sent.
    pub greeting: Vec<u8>,
}

/// Refuses a connection. A `close` must follow an `open`, which tells JMS clients to wait for it.
pub(super) fn write_refusal(out: &mut Vec<u8>, broker: &Broker, product: &str, error: Error<'_>) {
    let properties = OwnedMap::new(|map| {
        map.symbol("amqp:connection-establishment-failed").bool(true);
        // RabbitMQ's clients check these before they read the error.
        map.symbol("product").string(product).symbol("version").string(COMPATIBLE_VERSION);
    });
    let container_id = Text(&broker.settings().node_name);
    frame::write(
        out,
        Kind::Amqp,
        0,
        &Open { container_id, properties: properties.pairs(), ..Open::default() },
    );
    frame::write(out, Kind::Amqp, 0, &Close { error: Some(error) });
}
