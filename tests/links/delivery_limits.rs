//! A link's failure is not a message's: cuts do not use up the delivery limit of a quorum queue.

use std::collections::BTreeSet;

use posthouse_testkit::{Broker, Consume, FieldValue, Peer, Queue, table, text};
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

/// A migration of [`bodies`] from a broker that counts cuts.
struct Migration {
    old: Broker,
    new: Broker,
    relay: Relay,
}

impl Migration {
    fn start(limit: i32) -> Self {
        let it = Self { old: start(), new: start(), relay: Relay::start() };
        it.set_limit(limit);
        let arguments = table([("x-queue-type", text("quorum"))]);
        it.old.peer().declare(1, &Queue { arguments, ..Queue::durable("from") });
        send(&it.old, "from", bodies());
        it.relay.lead_to(Some(it.old.address()));
        it.relay.hide(KNOWS_LINKS);
        assert!(it.step("plan", Broker::ctl).contains(r#""delivery-limit": -1"#));
        it.step("start", Broker::ctl);
        it
    }

    fn set_limit(&self, limit: i32) {
        self.old.ctl(&["set_policy", "p", "^from$", &json!({"delivery-limit": limit}).to_string()]);
    }

    fn step(&self, step: &str, ctl: fn(&Broker, &[&str]) -> String) -> String {
        let from = format!("http://guest:guest@{}", self.old.http_address());
        let uri = format!("amqp://{}", self.relay.address);
        [&self.old, &self.new].iter().for_each(|broker| await_clients(broker, 0));
        ctl(&self.new, &["migrate", step, "--from", &from, "--amqp-uri", &uri])
    }

    /// Cuts the first message off so many times, and restarts the link when it halts. Returns the first arrival.
    fn cut(&self, times: usize, while_halted: impl FnOnce()) -> String {
        let mut peer = self.consume_with_cuts(times);
        await_error(&self.new, "halted");
        self.old.peer().await_counts(1, "from", (200, 0));
        while_halted();
        self.restart_link();
        peer.message(1).text()
    }

    fn consume_with_cuts(&self, times: usize) -> Peer {
        self.relay.cut_at("body ", times);
        let mut peer = self.new.peer();
        peer.consume(1, &Consume::no_ack("from"));
        peer
    }

    fn restart_link(&self) {
        self.new.ctl(&["restart_federation_link", links(&self.new)[0]["id"].as_str().unwrap()]);
    }
}

const DROPPED: &str = r#"may have dropped or dead-lettered messages of "from""#;

#[test]
fn migration_halts_before_the_cut_that_would_drop_a_message() {
    let it = Migration::start(2);
    assert_eq!(it.cut(3, || it.set_limit(-1)), "body 000");
}

#[test]
fn limit_that_is_lifted_during_a_halt_is_not_exceeded() {
    let it = Migration::start(2);
    let peer = it.consume_with_cuts(2);
    await_error(&it.new, "halted");
    drop(peer);
    it.set_limit(-1);
    it.step("status", Broker::ctl);
    it.restart_link();
    assert_eq!(it.consume_with_cuts(3).message(1).text(), "body 000");
    assert!(!it.step("status", Broker::ctl).contains(DROPPED));
}

#[test]
fn restarted_link_puts_only_one_message_at_stake() {
    let it = Migration::start(1);
    let _peer = it.consume_with_cuts(2);
    await_error(&it.new, "halted");
    it.restart_link();
    it.old.peer().await_counts(1, "from", (199, 0));
}

/// Cuts a migration's link too often, hides that in every way, and takes a last step.
fn assert_drop_is_reported(step: &str) {
    let mut it = Migration::start(2);
    assert_eq!(it.cut(3, || ()), "body 001");
    it.set_limit(-1);
    it.step("start", Broker::ctl);
    it.new.stop();
    it.new.start_again();
    let said = it.step(step, Broker::ctl_refused);
    assert!(said.contains(DROPPED), "{said}");
    await_links(&it.new, 0, "");
    it.step("start", Broker::ctl);
    assert_eq!(links(&it.new)[0]["failed_deliveries"], 0);
}

#[test]
fn finish_reports_a_limit_that_was_lifted_too_late() {
    assert_drop_is_reported("finish");
}

#[test]
fn abort_reports_a_limit_that_was_lifted_too_late() {
    assert_drop_is_reported("abort");
}

#[test]
fn limit_that_was_lifted_in_time_is_not_exceeded() {
    let it = Migration::start(2);
    it.set_limit(-1);
    it.step("status", Broker::ctl);
    assert_eq!(it.consume_with_cuts(3).message(1).text(), "body 000");
    assert!(!it.step("status", Broker::ctl).contains(DROPPED));
}

#[test]
fn cuts_under_a_limit_that_no_step_has_seen_are_reported() {
    let it = Migration::start(2);
    it.set_limit(-1);
    assert!(!it.step("status", Broker::ctl).contains("were cut"));
    it.set_limit(2);
    assert_eq!(it.consume_with_cuts(3).message(1).text(), "body 001");
    it.set_limit(-1);
    let said = it.step("finish", Broker::ctl);
    assert!(said.contains("were cut while no delivery limit was known"), "{said}");
}

#[test]
fn kills_and_cuts_between_deliveries_add_up_and_an_orderly_stop_does_not() {
    let mut it = Migration::start(2);
    let restart = |it: &mut Migration, end: fn(&mut Broker)| {
        end(&mut it.new);
        it.new.start_again();
        await_links(&it.new, 1, "running");
        it.step("status", Broker::ctl)
    };
    assert!(!restart(&mut it, Broker::stop).contains("were cut"));
    assert!(restart(&mut it, Broker::kill).contains("were cut, but too rarely"));
    let mut peer = it.new.peer();
    peer.consume(1, &Consume::no_ack("from"));
    while peer.message(1).text() != "body 199" {}
    for body in ["one more", "the last"] {
        it.relay.cut_at(body, 1);
        // A first delivery ends the row of cuts, so the link does not halt.
        for body in [body.to_owned(), body.to_uppercase()] {
            send(&it.old, "from", [body.clone()]);
            while peer.message(1).text() != body {}
        }
    }
    drop(peer);
    assert!(it.step("status", Broker::ctl).contains(DROPPED));
}
