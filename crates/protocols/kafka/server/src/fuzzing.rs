//! The entry point for `crates/fuzz` to the requests of Kafka. Their handlers read them, so they get a broker.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use posthouse_net::protocol::{Opening as _, Session as _, Step};
use posthouse_net::sasl::Login;
use posthouse_node::broker::advertised::Arrival;
use posthouse_node::session::client::Client;
use posthouse_node::session::logins::admission::admit_itself;

use super::Kafka;
use super::opening::{Agreed, Opening};
use super::session::Session;

/// Gives the input to a connection that is being opened, and to an open one. It must be called in a runtime.
pub fn requests(kafka: &Arc<Kafka>, input: &[u8]) {
    let (mut opening, mut rest) = (Opening::new(kafka.clone(), "kafka", Login::Any, Duration::MAX), input);
    while let (bytes @ 1.., Step::More) = opening.input(rest, &mut Vec::new()) {
        rest = &rest[bytes..];
    }
    let broker = &kafka.broker;
    let Ok(admitted) = admit_itself(broker.vhosts(), broker.connections(), &kafka.settings.vhost) else {
        return;
    };
    let agreed = Agreed { kafka: kafka.clone(), arrival: Arrival::at("kafka") };
    let mut session =
        Session::begin(Client::operator(broker.clone(), admitted.vhost), admitted.place, agreed);
    black_box(session.input(input, 1).is_ok());
    session.end_batch();
}
