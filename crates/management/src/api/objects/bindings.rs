//! `bindings`. A binding is identified by its source, destination and `properties_key`, which programs copy from a list
//! into a path.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use posthouse_admin::all_nodes::bindings::BindingFilter;
use posthouse_admin::topology;
use posthouse_model::field::FieldTable;
use posthouse_queue::topology::{BindingRecord, DestinationName, sorted_arguments};
use posthouse_vhosts::definitions::arguments::table_value;
use posthouse_vhosts::vhost::{REPLY_QUEUE_PREFIX, VirtualHost};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::api::{name, table, text};
use crate::cluster::Reach;
use crate::http::access::Needs::Management;
use crate::http::request::call::{Call, decode};
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Content::{List, Object};
use crate::http::route::Route;
use crate::http::route::Verb::{Delete, Get, Post};
use crate::http::route::field::Field;
use crate::listing::{Row, listed, shown};

pub(crate) const ROUTES: &[Route] = &[
    Route::new(Get, "bindings", Management, list).about("Lists bindings").gives(List),
    Route::new(Get, "bindings/:vhost", Management, list)
        .about("Lists the bindings of a virtual host")
        .gives(List),
    Route::new(Get, "bindings/:vhost/e/:source/q/:destination", Management, list_to_queue)
        .about("Lists the bindings between an exchange and a queue")
        .gives(List),
    Route::new(Get, "bindings/:vhost/e/:source/e/:destination", Management, list_to_exchange)
        .about("Lists the bindings between two exchanges")
        .gives(List),
    Route::new(Post, "bindings/:vhost/e/:source/q/:destination", Management, bind_queue)
        .about("Binds a queue to an exchange")
        .body(BINDING),
    Route::new(Post, "bindings/:vhost/e/:source/e/:destination", Management, bind_exchange)
        .about("Binds an exchange to another one")
        .body(BINDING),
    Route::new(Get, "bindings/:vhost/e/:source/q/:destination/:properties", Management, show_to_queue)
        .reach(Reach::Owner)
        .about("Shows a binding of a queue")
        .gives(Object),
    Route::new(Get, "bindings/:vhost/e/:source/e/:destination/:properties", Management, show_to_exchange)
        .about("Shows a binding of an exchange")
        .gives(Object),
    Route::new(Delete, "bindings/:vhost/e/:source/q/:destination/:properties", Management, unbind_queue)
        .about("Removes a binding of a queue"),
    Route::new(Delete, "bindings/:vhost/e/:source/e/:destination/:properties", Management, unbind_exchange)
        .about("Removes a binding of an exchange"),
    Route::new(Get, "exchanges/:vhost/:exchange/bindings/source", Management, list_from_exchange)
        .about("Lists the bindings that lead from an exchange")
        .gives(List),
    Route::new(Get, "exchanges/:vhost/:exchange/bindings/destination", Management, list_into_exchange)
        .about("Lists the bindings that lead to an exchange")
        .gives(List),
    Route::new(Get, "queues/:vhost/:queue/bindings", Management, list_into_queue)
        .about("Lists the bindings of a queue")
        .gives(List),
];

const BINDING: &[Field] = &[
    Field::text("routing_key", "The routing key").example("\"KEY\""),
    Field::object("arguments", "Its arguments, such as the headers to match"),
];

/// A row of the binding list.
struct Binding {
    vhost: Arc<VirtualHost>,
    record: BindingRecord,
}

impl Row for Binding {
    fn name(&self) -> Option<&str> {
        None
    }

    fn field(&self, path: &str) -> Value {
        value(&self.vhost, &self.record).field(path)
    }

    fn take(&mut self) -> Value {
        value(&self.vhost, &self.record)
    }
}

fn value(vhost: &VirtualHost, binding: &BindingRecord) -> Value {
    let kind = match binding.destination {
        DestinationName::Queue(_) => "queue",
        DestinationName::Exchange(_) => "exchange",
    };
    json!({
        "source": binding.source.as_str(),
        "vhost": vhost.name().as_str(),
        "destination": binding.destination.name().as_str(),
        "destination_type": kind,
        "routing_key": binding.routing_key.as_str(),
        "arguments": table_value(&binding.arguments),
        "properties_key": properties_key(&binding.routing_key, &binding.arguments),
    })
}

/// Returns the key that distinguishes bindings with the same source and destination: the routing key and a hash of the
/// arguments.
fn properties_key(routing_key: &str, arguments: &FieldTable) -> String {
    if arguments.0.is_empty() {
        return if routing_key.is_empty() { "~".to_owned() } else { quoted(routing_key) };
    }
    let mut bytes = Vec::new();
    arguments.encode(&mut bytes);
    let hash = URL_SAFE_NO_PAD.encode(&Sha256::digest(&bytes)[..16]);
    format!("{}~{hash}", quoted(routing_key))
}

/// Percent-encodes text for a path or a query. A tilde separates the parts of a properties key.
fn quoted(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'.' | b'-' | b'_' => quoted.push(byte.into()),
            b' ' => quoted.push('+'),
            other => quoted.push_str(&format!("%{other:02X}")),
        }
    }
    quoted
}

fn list_some(call: &Call<'_>, filter: &BindingFilter) -> Answer {
    let mut rows = Vec::new();
    let vhosts = call.vhosts()?;
    for (vhost, records) in vhosts.iter().zip(filter.of_all_nodes(call.broker(), &vhosts)) {
        let records = records.into_iter();
        let shown = records.filter(|record| !record.destination.name().starts_with(REPLY_QUEUE_PREFIX));
        rows.extend(shown.map(|record| Binding { vhost: vhost.clone(), record }));
    }
    listed(call.request, rows)
}

fn list(call: &Call<'_>) -> Answer {
    list_some(call, &BindingFilter::default())
}

// A deleted object has no bindings: RabbitMQ returns an empty list, by which programs see that a binding is gone.

fn list_from_exchange(call: &Call<'_>) -> Answer {
    let source = name(call.exchange(1))?;
    list_some(call, &BindingFilter { source: Some(source), destination: None })
}

fn list_into(call: &Call<'_>, destination: &DestinationName) -> Answer {
    list_some(call, &BindingFilter { source: None, destination: Some(destination.clone()) })
}

fn list_into_exchange(call: &Call<'_>) -> Answer {
    list_into(call, &DestinationName::Exchange(name(call.exchange(1))?))
}

fn list_into_queue(call: &Call<'_>) -> Answer {
    list_into(call, &DestinationName::Queue(name(call.part(1))?))
}

/// Returns the destination queue that the path names.
fn to_queue(call: &Call<'_>) -> Result<DestinationName, Refusal> {
    Ok(DestinationName::Queue(name(call.part(2))?))
}

/// Returns the destination exchange that the path names.
fn to_exchange(call: &Call<'_>) -> Result<DestinationName, Refusal> {
    Ok(DestinationName::Exchange(name(call.exchange(2))?))
}

/// Selects the bindings from the exchange that the path names to a queue or another exchange.
fn between(call: &Call<'_>, destination: &DestinationName) -> Result<BindingFilter, Refusal> {
    Ok(BindingFilter { source: Some(name(call.exchange(1))?), destination: Some(destination.clone()) })
}

fn list_between(call: &Call<'_>, destination: &DestinationName) -> Answer {
    list_some(call, &between(call, destination)?)
}

fn list_to_queue(call: &Call<'_>) -> Answer {
    list_between(call, &to_queue(call)?)
}

fn list_to_exchange(call: &Call<'_>) -> Answer {
    list_between(call, &to_exchange(call)?)
}

/// Finds the binding that the path names. Programs send its key either as received or encoded a second time.
fn find(call: &Call<'_>, destination: &DestinationName) -> Result<BindingRecord, Refusal> {
    let (filter, given) = (between(call, destination)?, call.part(3));
    let is_meant = |binding: &BindingRecord| {
        let key = properties_key(&binding.routing_key, &binding.arguments);
        key == given || decode(&key) == given || decode(&key.replace('+', " ")) == given
    };
    let all = call.vhost()?.with_topology(|topology| filter.select(topology));
    all.into_iter().find(is_meant).ok_or_else(Refusal::not_found)
}

fn show_to_queue(call: &Call<'_>) -> Answer {
    let binding = find(call, &to_queue(call)?)?;
    shown(call.request, value(&*call.vhost()?, &binding))
}

fn show_to_exchange(call: &Call<'_>) -> Answer {
    let binding = find(call, &to_exchange(call)?)?;
    shown(call.request, value(&*call.vhost()?, &binding))
}

fn bind(call: &Call<'_>, destination: DestinationName) -> Answer {
    let (vhost, body) = (call.vhost()?, call.body()?);
    let (source, routing_key) = (name(call.exchange(1))?, name(text(&body, "routing_key")?)?);
    let arguments = sorted_arguments(table(&body)?);
    let binding = BindingRecord { source, destination, routing_key, arguments };
    let properties = properties_key(&binding.routing_key, &binding.arguments);
    let [destination, properties] = [&**binding.destination.name(), &*properties].map(quoted);
    topology::bind(&mut call.client(&vhost)?, &binding)?;
    // Relative to the request's path, as RabbitMQ's.
    Ok(Reply::Created(Some(format!("{destination}/{properties}"))))
}

fn bind_queue(call: &Call<'_>) -> Answer {
    bind(call, to_queue(call)?)
}

fn bind_exchange(call: &Call<'_>) -> Answer {
    bind(call, to_exchange(call)?)
}

fn unbind(call: &Call<'_>, destination: &DestinationName) -> Answer {
    let (vhost, binding) = (call.vhost()?, find(call, destination)?);
    topology::unbind(&mut call.client(&vhost)?, binding)?;
    Ok(Reply::Done)
}

fn unbind_queue(call: &Call<'_>) -> Answer {
    unbind(call, &to_queue(call)?)
}

fn unbind_exchange(call: &Call<'_>) -> Answer {
    unbind(call, &to_exchange(call)?)
}

#[cfg(test)]
mod tests {
    use posthouse_model::field::FieldValue;

    use super::*;

    #[test]
    fn properties_key_is_rabbitmqs_without_arguments() {
        let none = FieldTable::default();
        let keys = ["", "a.b", "a.#", "a b", "a~b"].map(|key| properties_key(key, &none));
        assert_eq!(keys, ["~", "a.b", "a.%23", "a+b", "a%7Eb"]);
    }

    #[test]
    fn properties_key_depends_on_arguments() {
        let with = |value| properties_key("k", &FieldTable(vec![("x".to_owned(), FieldValue::I64(value))]));
        assert!(with(1).starts_with("k~") && with(1) != with(2) && with(1) == with(1));
    }
}
