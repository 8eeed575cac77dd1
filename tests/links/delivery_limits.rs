//! A link's failure is not a message's: cuts do not use up the delivery limit of a quorum queue.

use std::collections::BTreeSet;

use posthouse_testkit::{Broker, Consume, FieldValue, Queue, table, text};
use serde_json::json;

use super::migration::await_clients;
use super::{await_error, await_links, declare, links, numbers, set, shovel, start};
use crate::management::eventually;
use crate::mqtt::bridges::relay::Relay;
use crate::protection::send;

/// Without this property a broker counts a link's cuts, as RabbitMQ does.
const KNOWS_LINKS: &str = "posthouse_links";

fn bodies() -> Vec<String> {
    (0..200).map(|number| format!("body {number:03}")).collect()
}

/// Starts a broker behind a relay, with [`bodies`] in the quorum queue `from`.
fn source(limit: i32) -> (Broker, Relay, String) {
    let (broker, relay) = (start(), Relay::start());
    let arguments = table([("x-queue-type", text("quorum")), ("x-delivery-limit", FieldValue::I32(limit))]);
    broker.peer().declare(1, &Queue { arguments, ..Queue::durable("from") });
    send(&broker, "from", bodies());
    relay.lead_to(Some(broker.address()));
    let uri = format!("amqp://{}", relay.address);
    (broker, relay, uri)
}

/// Consumes until so many different messages have come. Returns their first arrivals.
fn firsts(broker: &Broker, queue: &str, count: usize) -> Vec<String> {
    let (mut peer, mut seen) = (broker.peer(), BTreeSet::new());
    peer.consume(1, &Consume::no_ack(queue));
    std::iter::repeat_with(|| peer.message(1).text())
        .filter(|body| seen.insert(body.clone()))
        .take(count)
        .collect()
}

#[test]
fn cuts_of_a_shovel_or_a_federated_queue_are_not_counted() {
    let ((far, relay, uri), near) = (source(0), start());
    declare(&near, &["from", "to"]);
    relay.cut_at("body 003", 3);
    shovel(&near, &uri, "amqp://", &json!({}));
    assert_eq!(firsts(&near, "to", 200), bodies());
    near.ctl(&["delete_shovel", "s"]);
    far.peer().await_counts(1, "from", (0, 0));
    send(&far, "from", bodies());
    relay.cut_at("body 000", 3);
    set(&near, "federation-upstream", "far", json!({"uri": uri}), &json!({}));
    near.ctl(&["set_policy", "p", "^from$", r#"{"federation-upstream": "far"}"#]);
    assert_eq!(
        firsts(&near, "from", 200).into_iter().collect::<BTreeSet<_>>(),
        BTreeSet::from_iter(bodies())
    );
}

#[test]
fn end_of_a_local_shovel_that_holds_messages_is_not_counted() {
    let (broker, ..) = source(0);
    let full = json!({"dest-queue-args": {"x-max-length": 0, "x-overflow": "reject-publish"}});
    shovel(&broker, "amqp://", "amqp://", &full);
    await_error(&broker, "refuses messages");
    broker.ctl(&["delete_shovel", "s"]);
    broker.peer().await_counts(1, "from", (200, 0));
}

#[test]
fn source_that_counts_has_few_messages_under_way_after_a_cut() {
    let ((far, relay, uri), near) = (source(3), start());
    declare(&near, &["to"]);
    relay.hide(KNOWS_LINKS);
    // Four cuts hit the first message, whose limit nothing can save, and two the second.
    relay.cut_at("body ", 6);
    shovel(&near, &uri, "amqp://", &json!({"src-consumer-name": "mine", "src-prefetch-count": 50}));
    assert_eq!(firsts(&near, "to", 199), bodies()[1..]);
    eventually(|| links(&near).pop().filter(|row| row["lag"] == 0));
    eventually(|| {
        (far.ctl(&["list_consumers", "-s", "consumer_tag", "prefetch_count"]).trim() == "mine\t50")
            .then_some(())
    });
}

#[test]
fn growing_window_skips_nothing_of_a_stream() {
    let ((far, relay, uri), near) = (source(0), start());
    far.peer()
        .declare(1, &Queue { arguments: table([("x-queue-type", text("stream"))]), ..Queue::durable("log") });
    relay.hide(KNOWS_LINKS);
    shovel(&near, &uri, "amqp://", &json!({"src-queue": "log"}));
    let await_window = |window: &str| {
        eventually(|| (far.ctl(&["list_consumers", "-s", "prefetch_count"]).trim() == window).then_some(()))
    };
    await_window("1000");
    relay.lead_to(Some(far.address()));
    await_window("1");
    send(&far, "log", numbers(0..100));
    assert_eq!(firsts(&near, "to", 100), numbers(0..100));
}

#[test]
fn migration_names_the_cure_and_is_not_finished_if_a_limit_was_exceeded() {
    let ((old, relay, uri), mut new) = (source(1), start());
    relay.hide(KNOWS_LINKS);
    let from = format!("http://guest:guest@{}", old.http_address());
    let words = |step| ["migrate", step, "--from", &from, "--amqp-uri", &uri];
    let plan = new.ctl(&words("plan"));
    new.ctl(&words("start"));
    await_clients(&old, 0);
    relay.cut_at("body ", 2);
    assert_eq!(firsts(&new, "from", 1), ["body 001"]);
    // Its new links have seen no cut.
    new.stop();
    new.start_again();
    let said = new.ctl_refused(&words("finish"));
    assert!(said.contains(r#"may have dropped or dead-lettered messages of "from""#), "{said}");
    assert!(plan.contains(r#""delivery-limit": -1"#), "{plan}");
    await_links(&new, 0, "");
}

/// Cuts a migration's link too often, then lifts the limit, and takes a last step.
fn assert_lifted_limit_is_reported(step: &str) {
    let (old, new, relay) = (start(), start(), Relay::start());
    let set_limit =
        |limit: i32| old.ctl(&["set_policy", "p", "^from$", &json!({"delivery-limit": limit}).to_string()]);
    set_limit(1);
    old.peer().declare(
        1,
        &Queue { arguments: table([("x-queue-type", text("quorum"))]), ..Queue::durable("from") },
    );
    send(&old, "from", bodies());
    relay.lead_to(Some(old.address()));
    relay.hide(KNOWS_LINKS);
    let (from, uri) =
        (format!("http://guest:guest@{}", old.http_address()), format!("amqp://{}", relay.address));
    let words = |step| ["migrate", step, "--from", &from, "--amqp-uri", &uri];
    new.ctl(&words("start"));
    relay.cut_at("body ", 2);
    assert_eq!(firsts(&new, "from", 1), ["body 001"]);
    set_limit(-1);
    [&old, &new].iter().for_each(|broker| await_clients(broker, 0));
    let said = new.ctl_refused(&words(step));
    assert!(said.contains(r#"may have dropped or dead-lettered messages of "from""#), "{said}");
    await_links(&new, 0, "");
}

#[test]
fn finish_reports_a_limit_that_was_lifted_too_late() {
    assert_lifted_limit_is_reported("finish");
}

#[test]
fn abort_reports_a_limit_that_was_lifted_too_late() {
    assert_lifted_limit_is_reported("abort");
}
