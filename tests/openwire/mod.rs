//! OpenWire, at the level of commands. The programs in `clients/frameworks/` try ActiveMQ's own clients.

mod connections;
mod consumers;
mod destinations;
mod failover;
mod transactions;

use std::net::SocketAddr;

use posthouse_testkit::openwire::*;
use posthouse_testkit::{Broker, Options};

fn start() -> Broker {
    Broker::start(Options::memory().openwire())
}

fn guest(broker: &Broker) -> OpenWirePeer {
    OpenWirePeer::guest(broker.openwire_address())
}

fn named(broker: &Broker, client_id: &str) -> OpenWirePeer {
    OpenWirePeer::connect(broker.openwire_address()).log_in("guest", "guest", Some(client_id))
}

/// Connects with `failover:`, as the successor of a `former` socket if there is one.
pub(crate) fn with_failover(address: SocketAddr, former: Option<&OpenWirePeer>) -> OpenWirePeer {
    let mut peer = OpenWirePeer::connect(address);
    if let Some(former) = former {
        (peer.id, peer.sent) = (former.id, former.sent);
    }
    let login = peer.connection_info("guest", "guest", None);
    peer.open(ConnectionInfo { is_fault_tolerant: true, is_failover_reconnect: former.is_some(), ..login })
}

pub(crate) fn queue(name: &str) -> Destination<'_> {
    Destination::queue(name)
}

pub(crate) fn topic(name: &str) -> Destination<'_> {
    Destination::topic(name)
}

/// Returns the first temporary destination of a connection.
pub(crate) fn temporary(peer: &OpenWirePeer, kind: DestinationKind) -> Destination<'static> {
    Destination { kind, name: format!("{}:1", peer.id).into() }
}

pub(crate) fn create(destination: Destination<'_>) -> DestinationInfo<'_> {
    DestinationInfo { destination, operation: DestinationOperation::Add, ..DestinationInfo::default() }
}

pub(crate) fn delete(destination: Destination<'_>) -> DestinationInfo<'_> {
    DestinationInfo { destination, operation: DestinationOperation::Remove, ..DestinationInfo::default() }
}

/// Subscribes to the advisories of temporary destinations, as every client does.
pub(crate) fn watch(peer: &mut OpenWirePeer) {
    peer.consume(99, topic("ActiveMQ.Advisory.TempQueue,ActiveMQ.Advisory.TempTopic"));
}

/// Returns the next advisory.
#[track_caller]
pub(crate) fn advisory(peer: &mut OpenWirePeer) -> (DestinationOperation, Destination<'static>) {
    let info = peer.message().advisory.expect("an advisory");
    (info.operation, info.destination)
}

/// Returns the next message of a producer, for a queue and with a delay.
pub(crate) fn scheduled(peer: &mut OpenWirePeer, name: &'static str, delay_ms: i64) -> Message<'static> {
    let properties = map_of(&[("AMQ_SCHEDULED_DELAY", Primitive::Long(delay_ms))]);
    Message { properties, ..peer.text(queue(name), "m") }
}

fn publish_all(peer: &mut OpenWirePeer, destination: &Destination<'_>, texts: &[&str]) {
    texts.iter().for_each(|text| peer.publish(destination.clone(), text));
}

fn dispatches(peer: &mut OpenWirePeer, count: usize) -> Vec<MessageDispatch<'static>> {
    (0..count).map(|_| peer.dispatch()).collect()
}

/// Closes a consumer whose program has had the messages up to this one.
fn close_consumer(peer: &mut OpenWirePeer, number: i64, last: Option<&MessageDispatch<'_>>) {
    let last_delivered_sequence_id =
        last.map_or(-1, |it| it.message.as_ref().unwrap().message_id.broker_sequence_id);
    peer.call(RemoveInfo {
        object_id: ObjectId::Consumer(peer.consumer_id(number)),
        last_delivered_sequence_id,
    });
}

/// Returns the bodies of a queue's ready messages, and leaves them there.
pub(crate) fn browse(address: SocketAddr, name: &str) -> Vec<String> {
    let mut peer = OpenWirePeer::guest(address);
    peer.call(ConsumerInfo { is_browser: true, ..peer.consumer(1, queue(name)) });
    let texts = std::iter::from_fn(|| peer.dispatch().message).map(|message| text_of(&message)).collect();
    peer.close();
    texts
}

fn ready(broker: &Broker, name: &str) -> Vec<String> {
    browse(broker.openwire_address(), name)
}
