//! Federated exchanges and queues.

use posthouse_testkit::{Broker, Consume, Exchange, FieldValue, Properties, Publish, Queue, text};
use serde_json::json;

use super::{await_links, declare, links, numbers, queue_names, set, site, take, uri};
use crate::management::eventually;
use crate::mqtt::bridges::relay::Relay;
use crate::protection::send;

fn federate(broker: &Broker, upstream: &Broker, pattern: &str, more: &serde_json::Value) {
    set(broker, "federation-upstream", "up", json!({"uri": uri(upstream)}), more);
    broker.ctl(&["set_policy", "p", pattern, r#"{"federation-upstream-set": "all"}"#]);
}

/// Waits until the exchange `events` has bindings to exchanges with exactly these keys.
#[track_caller]
fn await_copies(broker: &Broker, keys: &[&str]) {
    eventually(|| {
        let all = broker.http().get("exchanges/%2F/events/bindings/source");
        let copies = all.as_array()?.iter().filter(|binding| binding["destination_type"] == "exchange");
        let mut found: Vec<_> = copies.map(|binding| binding["routing_key"].as_str().unwrap()).collect();
        found.sort_unstable();
        (found == keys).then_some(())
    });
}

fn with_exchange(name: &str) -> Broker {
    let broker = site(name);
    broker.peer().declare_exchange(1, &Exchange { durable: true, ..Exchange::named("events", "topic") });
    declare(&broker, &["q"]);
    broker
}

#[test]
fn bindings_go_upstream_and_stale_ones_vanish_while_the_queue_stays() {
    let (down, up) = (with_exchange("down"), site("up"));
    let mut peer = down.peer();
    peer.bind(1, "q", "events", "a.*");
    federate(&down, &up, "^events$", &json!({}));
    await_links(&down, 1, "running");
    peer.bind(1, "q", "events", "b");
    await_copies(&up, &["a.*", "b"]);
    let properties = Properties { user_id: Some("guest".to_owned()), ..Properties::default() };
    let mut sender = up.peer();
    sender.publish_with(1, &Publish { properties, ..Publish::to("events", "a.1") });
    let got = eventually(|| peer.get(1, "q", true));
    let headers = got.properties().headers.unwrap();
    let Some(FieldValue::Array(hops)) = headers.get("x-received-from") else { panic!("{headers:?}") };
    assert!(matches!(&hops[..], [FieldValue::Table(hop)] if hop.get("cluster-name") == Some(&text("up"))));
    assert_eq!((&*got.routing_key, got.properties().user_id), ("a.1", None));
    assert_eq!(down.http().get("federation-links/%2F")[0]["upstream_exchange"], "events");

    down.ctl(&["pause_link", "up"]);
    await_links(&down, 1, "paused");
    sender.publish(1, "events", "b", "meanwhile");
    peer.unbind(1, "q", "events", "a.*");
    set(&down, "federation-upstream", "up", json!({"uri": uri(&up) + "?heartbeat=9"}), &json!({}));
    down.ctl(&["resume_link", "up"]);
    assert_eq!(take(&down, "q", 1), ["meanwhile"]);
    await_copies(&up, &["b"]);
    assert_eq!(queue_names(&up), "federation: events -> down\n");
    down.ctl(&["clear_policy", "p"]);
    await_copies(&up, &[]);
    eventually(|| queue_names(&up).is_empty().then_some(()));
}

#[test]
fn queue_stays_when_another_upstream_is_the_same_broker() {
    let (down, up, relay) = (with_exchange("down"), site("up"), Relay::start());
    relay.lead_to(Some(up.address()));
    down.peer().bind(1, "q", "events", "a");
    federate(&down, &up, "^events$", &json!({}));
    await_links(&down, 1, "running");
    set(
        &down,
        "federation-upstream",
        "relayed",
        json!({"uri": format!("amqp://{}", relay.address)}),
        &json!({}),
    );
    ["up", "relayed"].iter().for_each(|name| _ = down.ctl(&["pause_link", name]));
    await_links(&down, 2, "paused");
    up.peer().publish(1, "events", "a", "waiting");
    down.ctl(&["clear_parameter", "federation-upstream", "up"]);
    eventually(|| down.log().contains("at a broker of the same name").then_some(()));
    down.ctl(&["resume_link", "relayed"]);
    assert_eq!(take(&down, "q", 1), ["waiting"]);
}

#[test]
fn message_goes_round_a_ring_once() {
    let sites = ["a", "b", "c"].map(with_exchange);
    for (index, site) in sites.iter().enumerate() {
        site.peer().bind(1, "q", "events", &index.to_string());
        federate(site, &sites[(index + 1) % 3], "^events$", &json!({"max-hops": 5}));
    }
    sites.iter().for_each(|site| site.peer().bind(1, "q", "events", "all"));
    // Each has the bindings of both others, and its own do not come back.
    await_copies(&sites[0], &["1", "2", "all", "all"]);
    await_copies(&sites[1], &["0", "2", "all", "all"]);
    await_copies(&sites[2], &["0", "1", "all", "all"]);
    let mut peer = sites[0].peer();
    peer.publish(1, "events", "all", "first");
    sites.iter().for_each(|site| assert_eq!(take(site, "q", 1), ["first"]));
    // It would follow a copy that went round again.
    sites[1].peer().publish(1, "events", "0", "last");
    assert_eq!(take(&sites[0], "q", 1), ["last"]);
    assert!(sites.iter().all(|site| site.peer().counts(1, "q").0 == 0));
}

#[test]
fn queue_takes_messages_only_for_its_consumers_and_after_those_upstream() {
    let (down, up) = (site("down"), site("up"));
    declare(&down, &["work"]);
    federate(&down, &up, "^work$", &json!({"prefetch-count": 5}));
    await_links(&down, 1, "running");
    send(&up, "work", numbers(0..40));
    eventually(|| links(&down).pop().filter(|row| row["lag"] == 40 && row["forwarded"] == 0));
    let mut worker = down.peer();
    worker.prefetch(1, 1, false);
    worker.consume(1, &Consume::from("work"));
    let first = worker.message(1);
    assert_eq!(first.properties().headers.unwrap().get("x-original-routing-key"), Some(&text("work")));
    // The worker is busy, so the link lets go of the rest.
    let mut other = up.peer();
    eventually(|| (other.counts(1, "work").1 == 0).then_some(()));
    assert!(other.counts(1, "work").0 >= 30);
    worker.ack(1, first.tag);
    for number in 1..40 {
        let message = worker.message(1);
        assert_eq!(message.text(), number.to_string());
        worker.ack(1, message.tag);
    }
    other.consume(1, &Consume::no_ack("work"));
    eventually(|| (up.peer().counts(1, "work").1 == 2).then_some(()));
    send(&up, "work", ["own"]);
    assert_eq!(other.message(1).text(), "own");
}

#[test]
fn links_of_one_upstream_share_a_connection() {
    let (down, up) = (site("down"), site("up"));
    let mut peer = down.peer();
    (0..20).for_each(|number| _ = peer.declare(1, &Queue::durable(&format!("work {number}"))));
    federate(&down, &up, "^work", &json!({}));
    let link = await_links(&down, 20, "running");
    assert!(up.http().get("connections").as_array().unwrap().len() <= if down.is_balanced() { 3 } else { 1 });
    let (id, node) = (link["id"].as_str().unwrap(), link["node"].as_str().unwrap());
    assert_eq!(down.http().ask("DELETE", &format!("federation-links/vhost/%2F/{id}/{node}/restart")).0, 204);
    eventually(|| links(&down).into_iter().find(|row| row["id"] == id && row["since"] != link["since"]));
}
