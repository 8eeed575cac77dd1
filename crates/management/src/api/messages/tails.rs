//! Live tails of exchanges and queues.

use posthouse_admin::messages::tailing::{BODY_BYTES, BODY_BYTES_MAX, RATE, RATE_MAX, Request, Tailing};
use posthouse_model::errors::BrokerError;
use posthouse_node::cluster::queues::unshared::node_of_unshared;
use posthouse_node::session::permissions::Operation;

use super::cluster_tails::RemoteTails;
use super::contents::{FILTER, filters, number};
use crate::api::live;
use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::live::{Events, Source};
use crate::http::response::reply::{Answer, Refusal};
use crate::http::route::Verb::Get;
use crate::http::route::field::Field;
use crate::http::route::{EVENTS, Route};

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "exchanges/:vhost/:exchange/tail", Management, tail_exchange)
        .about("Streams messages that pass an exchange")
        .query(&[
            Field::text("routing_key", "A pattern of a topic exchange, such as order.*"),
            FILTER,
            SHOWN_BYTES,
            SHOWN_RATE,
        ])
        .gives(EVENTS),
    Route::new(Get, "queues/:vhost/:queue/tail", Management, tail_queue)
        .about("Streams messages that enter a queue")
        .query(&[FILTER, SHOWN_BYTES, SHOWN_RATE])
        .gives(EVENTS),
];

const SHOWN_BYTES: Field =
    Field::number("body_bytes", "Bytes of each body that are shown; 1,000 unless given");
const SHOWN_RATE: Field = Field::number("rate", "How many are shown in a second; 100 unless given");

/// The pattern that matches every routing key.
const EVERYTHING: &str = "#";

/// A tail of messages, which lasts as long as the user may read them.
struct Messages<F> {
    tailing: Tailing,
    remote: Option<RemoteTails>,
    check: F,
}

impl<F: FnMut() -> Result<(), BrokerError> + Send> Source for Messages<F> {
    fn write(&mut self, stream: &mut Events) {
        let passed = self.tailing.take_with(self.remote.as_mut().map(RemoteTails::take).unwrap_or_default());
        // `end` is asked less often, and a subscription may have got a forbidden topic since.
        if !passed.messages.is_empty() && (self.check)().is_err() {
            return stream.write_dropped(passed.dropped + passed.messages.len() as u64);
        }
        for message in &passed.messages {
            stream.write(None, &serde_json::to_value(message).unwrap_or_default());
        }
        stream.write_dropped(passed.dropped);
    }

    fn end(&mut self) -> Option<String> {
        match self.tailing.is_over() {
            true => Some("it was deleted".to_owned()),
            false => (self.check)().err().map(|refusal| refusal.to_string()),
        }
    }
}

/// Builds the tail request from the query.
fn request(call: &Call<'_>) -> Result<Request, Refusal> {
    let limited = |name: &str, default: u64, least: u64, most: u64| match number(call, name, default)? {
        given if (least..=most).contains(&given) => Ok(given),
        given => Err(Refusal::bad_request(format!("expected {name} of {least} to {most}, got {given}"))),
    };
    Ok(Request {
        filters: filters(call.request.queries("filter"))?,
        body_bytes: limited("body_bytes", BODY_BYTES as u64, 0, BODY_BYTES_MAX as u64)? as usize,
        rate: limited("rate", RATE.into(), 1, RATE_MAX.into())? as u32,
    })
}

fn tail_exchange(call: &Call<'_>) -> Answer {
    let (vhost, exchange) = (call.vhost()?, call.exchange(1).to_owned());
    if vhost.with_topology(|topology| topology.exchange(&exchange).is_none()) {
        return Err(Refusal::not_found());
    }
    if exchange.is_empty() && !call.is_administrator() {
        // The default exchange carries messages for all queues, and permissions on it do not cover those queues.
        return Err(Refusal::not_allowed("Not administrator user"));
    }
    let pattern = call.request.query("routing_key").unwrap_or(EVERYTHING).to_owned();
    let mut client = call.client(&vhost)?;
    // A user who could bind a queue to the exchange would see the same.
    client.check(Operation::Subscribe { exchange: &exchange, key: &pattern })?;
    let (broker, request) = (call.broker(), request(call)?);
    let tailing = Tailing::of_exchange(&vhost, &exchange, &pattern, request.clone())?;
    let remote = broker
        .is_in_cluster()
        .then(|| RemoteTails::begin(broker, vhost.name(), &exchange, &pattern, request));
    let check = move || client.check(Operation::Subscribe { exchange: &exchange, key: &pattern });
    live(call, Messages { tailing, remote, check })
}

fn tail_queue(call: &Call<'_>) -> Answer {
    let (vhost, name) = (call.vhost()?, call.part(1).to_owned());
    let queue = vhost.find_queue(&name);
    if queue.is_none() && node_of_unshared(call.broker(), vhost.name(), &name).is_none() {
        return Err(Refusal::not_found());
    }
    let mut client = call.client(&vhost)?;
    let mut check = move || client.check(Operation::Inspect(&name));
    check()?;
    let tailing = match queue {
        Some(queue) => Tailing::of_queue(call.broker(), &queue, request(call)?)?,
        None => Tailing::of_unshared(call.broker(), vhost.name(), call.part(1), request(call)?)?,
    };
    live(call, Messages { tailing, remote: None, check })
}
