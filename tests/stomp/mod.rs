//! STOMP. The conversations in `clients/stomp/` compare it with RabbitMQ and ActiveMQ; these tests are about what they
//! cannot show.

mod activemq;
mod connections;
mod operating;
mod publishing;
mod subscriptions;

use posthouse_testkit::{Broker, Options, StompPeer};

fn start() -> Broker {
    Broker::start(Options::memory().stomp())
}

fn guest(broker: &Broker) -> StompPeer {
    StompPeer::guest(broker.stomp_address())
}
