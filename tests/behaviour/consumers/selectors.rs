//! Consumers with `x-selector`, and browsers (`x-browse`).

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{
    Broker, Consume, FieldTable, FieldValue, Method, Options, Peer, Properties, Publish, Queue,
    expect_method, table, text,
};

use crate::behaviour::{broker, unique};

const YES: FieldValue = FieldValue::Bool(true);

pub(crate) fn selecting<'a>(queue: &'a str, selector: &str) -> Consume<'a> {
    Consume { arguments: table([("x-selector", text(selector))]), ..Consume::from(queue) }
}

pub(crate) fn browsing<'a>(queue: &'a str, selector: &str) -> Consume<'a> {
    with(selecting(queue, selector), "x-browse", YES)
}

fn with<'a>(mut consume: Consume<'a>, argument: &str, value: FieldValue) -> Consume<'a> {
    consume.arguments.0.push((argument.to_owned(), value));
    consume
}

/// Publishes numbers, which are also in the header `n`, on a channel of their own, and waits for the confirms.
pub(crate) fn publish_as(
    peer: &mut Peer,
    queue: &str,
    numbers: impl IntoIterator<Item = i32>,
    properties: impl Fn(i32) -> Properties,
) {
    peer.open_channel(9);
    peer.select_confirms(9);
    let mut count = 0;
    for number in numbers {
        let mut properties = properties(number);
        properties.headers.get_or_insert_default().0.push(("n".to_owned(), FieldValue::I32(number)));
        let body = number.to_string();
        peer.publish_with(9, &Publish { properties, body: body.as_bytes(), ..Publish::to("", queue) });
        count += 1;
    }
    peer.confirmed_up_to(9, count);
    peer.close_channel(9);
}

pub(crate) fn publish(peer: &mut Peer, queue: &str, numbers: impl IntoIterator<Item = i32>) {
    publish_as(peer, queue, numbers, |_| persistent());
}

/// Declares a queue. Returns a connection for publishing and counting, another for consumers, and the queue's name.
fn queue(arguments: FieldTable) -> (Peer, Peer, String) {
    let (mut owner, queue) = (broker().peer(), unique("selected"));
    owner.declare(1, &Queue { arguments, ..Queue::durable(&queue) });
    (owner, broker().peer(), queue)
}

#[test]
fn consumer_gets_what_matches_and_leaves_the_rest_in_order() {
    for kind in ["classic", "quorum"] {
        let (mut owner, mut peer, queue) = queue(table([("x-queue-type", text(kind))]));
        publish(&mut owner, &queue, 0..6);
        peer.consume(1, &selecting(&queue, "n IN (1, 4, 7)"));
        let [one, four] = [(); 2].map(|()| peer.message(1));
        assert_eq!([one.text(), four.text()], ["1", "4"]);
        peer.ack(1, one.tag);
        peer.send(1, &Method::BasicReject { delivery_tag: four.tag, requeue: true });
        let again = peer.message(1);
        assert_eq!((again.text().as_str(), again.redelivered), ("4", true));
        publish(&mut owner, &queue, 6..9);
        assert_eq!(peer.messages(1, 1), ["7"]);
        peer.close();
        owner.await_counts(1, &queue, (8, 0));
        for number in [0, 2, 3, 4, 5, 6, 7, 8] {
            let message = owner.get(1, &queue, true).unwrap();
            assert_eq!((message.text(), message.redelivered), (number.to_string(), [4, 7].contains(&number)));
        }
    }
}

#[test]
fn consumer_gets_a_match_that_another_one_returns() {
    let (mut owner, mut peer, queue) = queue(FieldTable::default());
    publish(&mut owner, &queue, 0..3);
    let held = owner.get(1, &queue, false).unwrap();
    peer.consume(1, &Consume { no_ack: true, ..selecting(&queue, "n <> 1") });
    assert_eq!(peer.messages(1, 1), ["2"]);
    owner.send(1, &Method::BasicReject { delivery_tag: held.tag, requeue: true });
    assert_eq!(peer.messages(1, 1), ["0"]);
    assert_eq!(owner.drain(1, &queue), ["1"]);
}

#[test]
fn names_of_jms_select_by_properties_and_priorities_keep_their_order() {
    let (mut owner, mut peer, queue) = queue(table([("x-max-priority", FieldValue::I32(9))]));
    publish_as(&mut owner, &queue, 0..9, |number| Properties {
        priority: Some(number as u8),
        message_type: Some(["even", "odd"][number as usize % 2].to_owned()),
        ..persistent()
    });
    peer.consume(
        1,
        &selecting(&queue, "JMSType = 'odd' AND JMSPriority > 1 AND JMSDeliveryMode = 'PERSISTENT'"),
    );
    assert_eq!(peer.messages(1, 3), ["7", "5", "3"]);
    assert_eq!(owner.drain(1, &queue), ["8", "6", "4", "2", "1", "0"]);
}

#[test]
fn texts_are_numbers_only_for_a_selector_that_converts() {
    let (mut owner, mut peer, queue) = queue(FieldTable::default());
    let sizes = [text("7"), text("3"), FieldValue::I32(6)];
    publish_as(&mut owner, &queue, 0..3, |number| Properties {
        headers: Some(table([("x-size", sizes[number as usize].clone())])),
        ..persistent()
    });
    peer.consume(1, &selecting(&queue, "\"x-size\" > 5"));
    assert_eq!(peer.messages(1, 1), ["2"]);
    peer.consume(1, &with(selecting(&queue, "\"x-size\" > 5"), "x-selector-converts", YES));
    assert_eq!(peer.messages(1, 1), ["0"]);
}

#[test]
fn consumer_that_discards_removes_what_does_not_match() {
    let (mut owner, mut peer, queue) = queue(FieldTable::default());
    publish(&mut owner, &queue, 0..5);
    peer.consume(1, &with(selecting(&queue, "n = 2"), "x-selector-discards", YES));
    assert_eq!(peer.messages(1, 1), ["2"]);
    owner.await_counts(1, &queue, (0, 1));
    peer.close();
    owner.await_counts(1, &queue, (1, 0));
    assert_eq!(owner.drain(1, &queue), ["2"]);
}

#[test]
fn waiting_selector_spares_nothing_from_limits_and_expiry_and_rejects_to_dead_letters() {
    let (mut undertaker, _, grave) = queue(FieldTable::default());
    let (mut owner, mut peer, queue) = queue(table([
        ("x-max-length", FieldValue::I32(2)),
        ("x-dead-letter-exchange", text("")),
        ("x-dead-letter-routing-key", text(&grave)),
    ]));
    undertaker.consume(1, &Consume::no_ack(&grave));
    peer.consume(1, &selecting(&queue, "n = 9"));
    publish_as(&mut owner, &queue, [0], |_| Properties { expiration: Some("1".to_owned()), ..persistent() });
    assert_eq!(undertaker.messages(1, 1), ["0"]);
    publish(&mut owner, &queue, 1..4);
    assert_eq!(undertaker.messages(1, 1), ["1"]);
    assert_eq!(owner.get(1, &queue, true).unwrap().text(), "2");
    publish(&mut owner, &queue, [9]);
    let delivery_tag = peer.message(1).tag;
    peer.send(1, &Method::BasicReject { delivery_tag, requeue: false });
    assert_eq!(undertaker.messages(1, 1), ["9"]);
    assert_eq!(owner.drain(1, &queue), ["3"]);
}

#[test]
fn browser_changes_nothing_whatever_it_settles() {
    let (mut owner, mut peer, queue) = queue(FieldTable::default());
    publish(&mut owner, &queue, 0..7);
    assert_eq!(owner.get(1, &queue, false).unwrap().text(), "0");
    peer.prefetch(1, 4, false);
    let tag = peer.consume(1, &browsing(&queue, "n <> 2"));
    let copies = [(); 4].map(|()| peer.message(1));
    assert_eq!(copies.each_ref().map(|copy| copy.text()), ["1", "3", "4", "5"]);
    peer.ack(1, copies[0].tag);
    assert_eq!(peer.messages(1, 1), ["6"]);
    assert_eq!(peer.counts(1, &queue), (6, 0));
    // Another client takes the messages of which the browser has unsettled copies.
    let held = [(); 5].map(|()| owner.get(1, &queue, false).unwrap());
    assert!(held.iter().all(|message| !message.redelivered));
    peer.send(1, &Method::BasicReject { delivery_tag: copies[1].tag, requeue: false });
    peer.cancel(1, &tag);
    peer.send(1, &Method::BasicReject { delivery_tag: copies[2].tag, requeue: true });
    peer.close();
    assert_eq!(owner.counts(1, &queue), (1, 0));
    owner.close_channel(1);
    owner.open_channel(1);
    owner.consume(1, &Consume { no_ack: true, ..browsing(&queue, "") });
    assert_eq!(owner.messages(1, 7), ["0", "1", "2", "3", "4", "5", "6"]);
    assert_eq!(owner.counts(1, &queue), (7, 0));
}

#[test]
fn browser_neither_keeps_nor_deletes_an_auto_delete_queue_and_passes_an_exclusive_consumer() {
    let (mut owner, mut peer, queue) = (broker().peer(), broker().peer(), unique("browsed"));
    owner.declare(1, &Queue { auto_delete: true, ..Queue::durable(&queue) });
    let tag = peer.consume(1, &browsing(&queue, ""));
    peer.cancel(1, &tag);
    peer.consume(1, &browsing(&queue, "n = 0"));
    let tag = owner.consume(1, &Consume { exclusive: true, ..selecting(&queue, "n = 5") });
    peer.consume(1, &browsing(&queue, "n = 0"));
    publish(&mut owner, &queue, [0]);
    assert_eq!(peer.messages(1, 2), ["0", "0"]);
    owner.cancel(1, &tag);
    for _ in 0..2 {
        expect_method!(peer, 1, Method::BasicCancel { .. });
    }
}

#[test]
fn selector_filters_a_stream() {
    let (mut owner, mut peer, queue) = queue(table([("x-queue-type", text("stream"))]));
    publish(&mut owner, &queue, 0..9);
    peer.prefetch(1, 9, false);
    let refusal = format!(
        "PRECONDITION_FAILED - invalid arg 'x-browse' for queue '{queue}' in vhost '/': \"consumers of a stream never \
         remove messages\""
    );
    owner.prefetch(1, 9, false);
    owner.refused(1, &browsing(&queue, "").method(), 406, &refusal);
    peer.consume(1, &with(selecting(&queue, "n / 2 = 1 OR n = 8"), "x-stream-offset", text("first")));
    assert_eq!(peer.messages(1, 3), ["2", "3", "8"]);
}

#[test]
fn invalid_selectors_and_senseless_combinations_are_refused_by_name() {
    let (mut peer, _, queue) = queue(table([]));
    let invalid = |argument: &str, why: &str| {
        format!("invalid arg '{argument}' for queue '{queue}' in vhost '/': \"{why}\"")
    };
    for (consume, refusal) in [
        (
            selecting(&queue, "n = "),
            "invalid JMS selector: x-selector: expected a name, a literal or (, got the end at byte 4"
                .to_owned(),
        ),
        (
            Consume { exclusive: true, ..browsing(&queue, "") },
            invalid("x-browse", "a browser cannot be exclusive"),
        ),
        (
            with(browsing(&queue, ""), "x-selector-discards", YES),
            invalid("x-selector-discards", "a browser removes no messages"),
        ),
        (
            with(selecting(&queue, "n = 1"), "x-priority", FieldValue::I32(1)),
            invalid("x-selector", "cannot be combined with x-priority"),
        ),
    ] {
        peer.refused(1, &consume.method(), 406, &format!("PRECONDITION_FAILED - {refusal}"));
    }
}

#[test]
fn selector_and_browser_go_through_a_backlog_on_disk_and_after_a_restart() {
    let mut broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("long"));
    let headers = Some(table([("padding", text(&"x".repeat(8_000)))]));
    publish_as(&mut peer, "long", 0..1200, |_| Properties { headers: headers.clone(), ..persistent() });
    peer.prefetch(1, 1, false);
    let tag = peer.consume(1, &selecting("long", "n / 400 * 400 = n - 399"));
    for expected in ["399", "799", "1199"] {
        let message = peer.message(1);
        assert_eq!(message.text(), expected);
        if expected != "1199" {
            peer.ack(1, message.tag);
        }
    }
    peer.cancel(1, &tag);
    peer.close();
    broker.restart();
    let mut peer = broker.peer();
    for consume in [browsing, selecting].map(|kind| kind("long", "n IN (0, 399, 600, 799, 1199)")) {
        peer.consume(1, &Consume { no_ack: true, ..consume });
        assert_eq!(peer.messages(1, 3), ["0", "600", "1199"]);
    }
    let left: Vec<_> = (1..1199).filter(|n| ![399, 600, 799].contains(n)).map(|n| n.to_string()).collect();
    peer.consume(1, &Consume::no_ack("long"));
    assert_eq!(peer.messages(1, left.len()), left);
}
