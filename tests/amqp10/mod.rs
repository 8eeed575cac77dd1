//! AMQP 1.0. The conversations in `clients/amqp10/` compare it with RabbitMQ; these tests are about what they cannot
//! show.

pub(crate) mod destinations;
mod flows;
pub(crate) mod jms;
mod links;
mod operating;
pub(crate) mod outcomes;
mod refusals;
mod replies;
mod sql_filters;
pub(crate) mod timeouts;
mod transactions;

use posthouse_amqp10::composites::states::{Accepted, State};
use posthouse_amqp10::message::Sections;
use posthouse_amqp10::types::{Descriptor, Writer};
use posthouse_testkit::amqp10::{message, source};
use posthouse_testkit::{Amqp10Peer, Broker, Options};

pub(crate) const ACCEPTED: State<'static> = State::Accepted(Accepted {});

fn start() -> (Broker, Amqp10Peer) {
    let broker = Broker::start(Options::memory());
    let peer = Amqp10Peer::guest(broker.address());
    (broker, peer)
}

/// Attaches a link to an address, and one from it.
pub(crate) fn both_ways(peer: &mut Amqp10Peer, address: &str) -> (u32, u32) {
    (peer.sender(address).unwrap(), peer.receiver(address, source(address)).unwrap())
}

/// Returns a payload with these message annotations in the place of its own.
pub(crate) fn with_annotations(payload: &[u8], write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let (sections, mut start) = (Sections::parse(payload).unwrap(), Vec::new());
    let mut writer = Writer::new(&mut start);
    writer.composite(0x70, |header| _ = header.bool(sections.header.durable));
    writer.descriptor(Descriptor::Code(0x72)).map(write);
    [&start, sections.prefix, sections.body, sections.footer].concat()
}

/// Returns a [`message`] with message annotations.
pub(crate) fn annotated(text: &str, write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    with_annotations(&message(text), write)
}
