//! Nothing that was confirmed is lost, whatever happens to either end.

use std::collections::BTreeSet;

use posthouse_testkit::{Broker, Consume, FieldValue, Properties, Publish, Queue, table, text};
use serde_json::json;

use super::{await_error, await_links, declare, links, numbers, set, shovel, site, start, take, uri};
use crate::management::eventually;
use crate::mqtt::bridges::relay::Relay;
use crate::protection::{confirming, send};

#[test]
fn full_destination_uses_up_no_delivery_limit_and_a_deleted_one_is_declared_again() {
    let (near, far) = (start(), start());
    let arguments = table([("x-queue-type", text("quorum")), ("x-delivery-limit", FieldValue::I32(0))]);
    near.peer().declare(1, &Queue { arguments, ..Queue::durable("from") });
    let full = json!({"dest-queue-args": {"x-max-length": 10, "x-overflow": "reject-publish"}});
    send(&near, "from", numbers(0..30));
    shovel(&near, "amqp://", &uri(&far), &full);
    let row = await_error(&near, "refuses messages");
    assert_eq!(row["state"], "blocked");
    eventually(|| links(&near).pop().filter(|row| row["lag"] == 20));
    eventually(|| {
        near.http().get("problems").as_array()?.iter().find(|row| row["problem"] == "link").cloned()
    });
    let (mut peer, mut got) = (far.peer(), Vec::new());
    eventually(|| {
        got.extend(peer.drain(1, "to"));
        (got.len() >= 30).then_some(())
    });
    got.sort_by_key(|number| number.parse::<u32>().unwrap());
    assert_eq!(got, numbers(0..30));
    peer.delete(1, "to");
    send(&near, "from", numbers(30..35));
    eventually(|| links(&near).pop().filter(|row| row["forwarded"] == 35));
    assert_eq!(take(&far, "to", 5), numbers(30..35));
}

#[test]
fn wrong_password_and_foreign_user_id_are_named_while_messages_wait() {
    let (near, far) = (start(), start());
    declare(&near, &["from"]);
    let mut peer = confirming(&near);
    let foreign = Properties { user_id: Some("guest".to_owned()), ..Properties::default() };
    peer.publish_with(1, &Publish { properties: foreign, body: b"a", ..Publish::to("", "from") });
    peer.confirmed(1, 1);
    shovel(&near, "amqp://", &format!("amqp://ann:SECRET@{}", far.address()), &json!({}));
    await_error(&near, "ACCESS_REFUSED");
    eventually(|| links(&near).pop().filter(|row| row["lag"] == 1));
    assert_eq!(peer.counts(1, "from"), (1, 0));
    far.ctl(&["add_user", "ann", "SECRET"]);
    far.ctl(&["set_permissions", "ann", ".*", ".*", ".*"]);
    await_error(&near, "user_id");
    far.ctl(&["set_user_tags", "ann", "impersonator"]);
    assert_eq!(take(&far, "to", 1), ["a"]);
    let shown = near.log() + &near.ctl(&["list_links"]) + &near.http().get("shovels").to_string();
    assert!(!shown.contains("SECRET"));
}

const PREFETCH: u32 = 20;

/// Starts a shovel in each direction, a federated exchange and a federated queue.
fn link_through(near: &Broker, relay: &Relay) {
    let through = format!("amqp://{}?heartbeat=1&connection_timeout=2000", relay.address);
    declare(near, &["pulled", "out", "events", "work"]);
    near.peer().bind(1, "events", "amq.direct", "key");
    for (name, ends) in [
        (
            "pull",
            json!({"src-uri": through, "src-queue": "from", "dest-uri": "amqp://", "dest-queue": "pulled"}),
        ),
        (
            "push",
            json!({"src-uri": "amqp://", "src-queue": "out", "dest-uri": through, "dest-queue": "pushed"}),
        ),
    ] {
        set(near, "shovel", name, ends, &json!({"src-prefetch-count": PREFETCH}));
    }
    set(near, "federation-upstream", "far", json!({"uri": through}), &json!({"prefetch-count": PREFETCH}));
    near.ctl(&["set_policy", "p", "^(amq.direct|work)$", r#"{"federation-upstream": "far"}"#]);
    await_links(near, 4, "running");
}

/// A shovel, a federated exchange and a federated queue bring messages through one relay. Its connections are cut or
/// fall silent, and either broker is killed, while messages are under way.
#[test]
fn cuts_stalls_and_kills_lose_nothing() {
    const OF_ROUND: u32 = 60;
    let rounds = if std::env::var_os("POSTHOUSE_LONG").is_some() { 240 } else { 16 };
    let (mut near, mut far, relay) = (site("near"), site("far"), Relay::start());
    relay.lead_to(Some(far.address()));
    // A link may reconnect through another node before the messages of its last connection are requeued.
    let may_overtake = far.is_balanced();
    let arguments = table([("x-single-active-consumer", FieldValue::Bool(may_overtake))]);
    far.peer().declare(1, &Queue { arguments, ..Queue::durable("from") });
    link_through(&near, &relay);
    let (mut worker, mut worked) = (near.peer(), BTreeSet::new());
    for round in 0..rounds {
        let bodies = numbers(round * OF_ROUND..(round + 1) * OF_ROUND);
        let mut peer = confirming(&far);
        for body in &bodies {
            for (exchange, key) in [("", "from"), ("amq.direct", "key"), ("", "work")] {
                let properties = posthouse_testkit::calls::persistent();
                peer.publish_with(
                    1,
                    &Publish { properties, body: body.as_bytes(), ..Publish::to(exchange, key) },
                );
            }
        }
        // It takes one message and keeps it, so the others wait in its queue.
        worker.prefetch(1, 1, false);
        worker.consume(1, &Consume::from("work"));
        peer.confirmed_up_to(1, u64::from(3 * OF_ROUND));
        send(&near, "out", &bodies);
        match round % 8 {
            1 => near.kill(),
            3 => far.kill(),
            5 => relay.stall(),
            6 => relay.cut_after(&[300 + 131 * round as usize % 3000; 3]),
            _ => relay.lead_to(Some(far.address())),
        }
        match round % 8 {
            1 => near.start_again(),
            3 => far.start_again(),
            _ => {}
        }
        if matches!(round % 8, 3 | 6) {
            relay.lead_to(Some(far.address()));
        }
        worker = near.peer();
        // Every other round begins while the links are still recovering.
        if round % 2 == 1 {
            let is_back = |row: &serde_json::Value| {
                row["state"] == "running"
                    && row["pending"] == 0
                    && (row["kind"] == "queue" || row["lag"] == 0)
            };
            eventually(|| Some(links(&near)).filter(|all| all.len() == 4 && all.iter().all(is_back)));
        }
    }
    let all: BTreeSet<_> = numbers(0..rounds * OF_ROUND).into_iter().collect();
    worker.consume(1, &Consume::no_ack("work"));
    while worked.len() < all.len() {
        worked.insert(worker.message(1).text());
    }
    for (broker, queue) in [(&near, "pulled"), (&far, "pushed"), (&near, "events")] {
        let (mut peer, mut firsts, mut seen, mut count) = (broker.peer(), Vec::new(), BTreeSet::new(), 0);
        peer.consume(1, &Consume::no_ack(queue));
        while seen.len() < all.len() {
            let body = peer.message(1).text();
            count += 1;
            firsts.extend(seen.insert(body.clone()).then_some(body));
        }
        let firsts: Vec<u32> = firsts.iter().map(|body| body.parse().unwrap()).collect();
        let jumps: Vec<_> = firsts.windows(2).filter(|pair| pair[0] + 1 != pair[1]).collect();
        let is_ordered = jumps.is_empty() || may_overtake && queue == "events";
        assert!(is_ordered, "first arrivals in {queue} are out of order: {jumps:?}");
        assert!(count <= rounds * (OF_ROUND + 2 * PREFETCH), "{queue} has got {count}");
    }
}
