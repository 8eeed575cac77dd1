//! Shovels, federation and migration between two brokers. With `POSTHOUSE_TEST_CLUSTER` each is three nodes.

mod amqp10;
mod delivery_limits;
mod failures;
mod federation;
mod migration;
mod refusals;
mod shovels;
mod upgrading;

use posthouse_testkit::{Broker, Options, Queue};
use serde_json::{Value, json};

use crate::management::eventually;

fn start() -> Broker {
    Broker::start(Options::log().http())
}

/// Starts a broker that calls itself so.
fn site(name: &str) -> Broker {
    let broker = start();
    broker.ctl(&["set_cluster_name", name]);
    broker
}

fn uri(broker: &Broker) -> String {
    format!("amqp://guest:guest@{}", broker.address())
}

/// Sets a parameter whose links retry quickly. `more` adds keys.
fn set(broker: &Broker, component: &str, name: &str, mut value: Value, more: &Value) {
    value["reconnect-delay"] = json!(0.2);
    value.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap_or_default());
    broker.ctl(&["set_parameter", component, name, &value.to_string()]);
}

/// Sets the shovel `s` from the queue `from` to the queue `to`.
fn shovel(broker: &Broker, source: &str, destination: &str, more: &Value) {
    let ends = json!({"src-uri": source, "src-queue": "from", "dest-uri": destination, "dest-queue": "to"});
    set(broker, "shovel", "s", ends, more);
}

fn links(broker: &Broker) -> Vec<Value> {
    broker.http().get("links").as_array().unwrap().clone()
}

/// Waits until there are so many links, all in this state. Returns the first.
#[track_caller]
fn await_links(broker: &Broker, count: usize, state: &str) -> Value {
    let is_there = |all: &Vec<Value>| all.len() == count && all.iter().all(|link| link["state"] == state);
    eventually(|| Some(links(broker)).filter(is_there)).first().cloned().unwrap_or_default()
}

/// Waits until the only link does not run for a reason with this text.
#[track_caller]
fn await_error(broker: &Broker, text: &str) -> Value {
    let has_it = |link: &Value| {
        link["state"] != "running" && link["error"].as_str().is_some_and(|why| why.contains(text))
    };
    eventually(|| links(broker).pop().filter(has_it))
}

fn declare(broker: &Broker, queues: &[&str]) {
    let mut peer = broker.peer();
    queues.iter().for_each(|queue| _ = peer.declare(1, &Queue::durable(queue)));
}

fn numbers(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

/// Waits until a queue has so many messages, and takes them.
#[track_caller]
fn take(broker: &Broker, queue: &str, count: u32) -> Vec<String> {
    let mut peer = broker.peer();
    eventually(|| (peer.counts(1, queue).0 >= count).then_some(()));
    peer.drain(1, queue)
}

fn queue_names(broker: &Broker) -> String {
    broker.ctl(&["list_queues", "-s", "name"])
}
