//! AMQP 1.0. The conversations in `clients/amqp10/` compare it with RabbitMQ; these tests are about what they cannot
//! show.

pub(crate) mod jms;
mod links;
mod refusals;

use posthouse_amqp10::composites::states::{Accepted, State};
use posthouse_testkit::amqp10::source;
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
