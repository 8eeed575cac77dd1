//! Queues with `x-dead-letter-exchange`: which messages are dead-lettered, with which headers, and what happens when no
//! queue takes them.

use std::time::Instant;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{
    Broker, Consume, Exchange, FieldTable, FieldValue, Handshake, Method, Options, Peer, Properties, Publish,
    Queue, Received, TIMEOUT, table, text,
};

use crate::behaviour::{broker, unique};

const ACCESS_REFUSED: u16 = 403;

/// Declares a queue that dead-letters to `target` by the default exchange, with more arguments.
fn dead_lettering(peer: &mut Peer, target: &str, more: &[(&str, FieldValue)]) -> String {
    let queue = unique("work");
    let mut arguments =
        table([("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text(target))]);
    arguments.0.extend(more.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
    peer.declare(1, &Queue { arguments, exclusive: true, ..Queue::named(&queue) });
    queue
}

fn exclusive(peer: &mut Peer, base: &str) -> String {
    let queue = unique(base);
    peer.declare(1, &Queue::exclusive(&queue));
    queue
}

/// Waits for the next message of a queue.
#[track_caller]
pub(crate) fn arrives(peer: &mut Peer, queue: &str) -> Received {
    let patience = Instant::now() + TIMEOUT;
    loop {
        if let Some(message) = peer.get(1, queue, true) {
            return message;
        }
        assert!(Instant::now() < patience, "nothing arrived in {queue}");
    }
}

/// Takes the next message and rejects it without requeue.
pub(crate) fn nack(peer: &mut Peer, queue: &str) {
    let got = peer.get(1, queue, false).expect("a message to reject");
    peer.send(1, &Method::BasicNack { delivery_tag: got.tag, multiple: false, requeue: false });
}

fn reject(peer: &mut Peer, queue: &str) {
    let got = peer.get(1, queue, false).expect("a message to reject");
    peer.send(1, &Method::BasicReject { delivery_tag: got.tag, requeue: false });
}

fn headers(message: &Received) -> FieldTable {
    message.properties().headers.unwrap_or_default()
}

fn header(message: &Received, name: &str) -> String {
    match headers(message).get(name) {
        Some(FieldValue::LongStr(text)) => String::from_utf8_lossy(text).into_owned(),
        other => panic!("{name}: {other:?}"),
    }
}

/// Returns `queue reason count` of each entry of `x-death`, the last one first.
fn deaths(message: &Received) -> Vec<String> {
    let Some(FieldValue::Array(deaths)) = headers(message).get("x-death").cloned() else { return Vec::new() };
    let text = |death: &FieldTable, name| match death.get(name) {
        Some(FieldValue::LongStr(text)) => String::from_utf8_lossy(text).into_owned(),
        other => panic!("{name}: {other:?}"),
    };
    let one = |death: FieldValue| match death {
        FieldValue::Table(death) => {
            let count = death.get("count").and_then(FieldValue::as_int).expect("a count");
            format!("{} {} {count}", text(&death, "queue"), text(&death, "reason"))
        }
        other => panic!("{other:?}"),
    };
    deaths.into_iter().map(one).collect()
}

/// Returns the number of messages that `list_queues` shows as being dead-lettered.
fn pending_dead_letters(broker: &Broker, queue: &str) -> u64 {
    let rows = broker.ctl(&["list_queues", "name,messages_dlx"]);
    let row = rows.lines().find_map(|row| row.strip_prefix(queue)?.strip_prefix('\t'));
    row.and_then(|count| count.trim().parse().ok()).expect("the queue's row")
}

#[track_caller]
pub(crate) fn await_pending_dead_letters(broker: &Broker, queue: &str, expected: u64) {
    let patience = Instant::now() + TIMEOUT;
    while pending_dead_letters(broker, queue) != expected {
        assert!(Instant::now() < patience, "{} pending, not {expected}", pending_dead_letters(broker, queue));
    }
}

#[test]
fn headers_name_the_first_and_the_last_death() {
    let mut peer = broker().peer();
    let grave = exclusive(&mut peer, "grave");
    let second = dead_lettering(&mut peer, &grave, &[]);
    let first = dead_lettering(&mut peer, &second, &[]);
    peer.publish(1, "", &first, "m");
    nack(&mut peer, &first);
    let patience = Instant::now() + TIMEOUT;
    while peer.counts(1, &second).0 == 0 {
        assert!(Instant::now() < patience, "it did not come to the second queue");
    }
    nack(&mut peer, &second);
    let letter = arrives(&mut peer, &grave);
    assert_eq!(deaths(&letter), [format!("{second} rejected 1"), format!("{first} rejected 1")]);
    assert_eq!(
        (header(&letter, "x-first-death-queue"), header(&letter, "x-last-death-queue")),
        (first, second)
    );
    assert_eq!((letter.text(), letter.routing_key), ("m".to_owned(), grave));
}

#[test]
fn only_basic_reject_marks_dead_letters_as_redelivered() {
    let mut peer = broker().peer();
    let grave = exclusive(&mut peer, "grave");
    let queue = dead_lettering(&mut peer, &grave, &[]);
    for body in ["nacked", "rejected"] {
        peer.publish(1, "", &queue, body);
    }
    nack(&mut peer, &queue);
    assert!(!arrives(&mut peer, &grave).redelivered);
    reject(&mut peer, &queue);
    assert!(arrives(&mut peer, &grave).redelivered);
}

#[test]
fn dead_letters_are_delivered_to_a_waiting_consumer() {
    let mut peer = broker().peer();
    let grave = exclusive(&mut peer, "grave");
    let queue = dead_lettering(&mut peer, &grave, &[("x-max-length", FieldValue::I32(0))]);
    peer.open_channel(2);
    peer.consume(2, &Consume::no_ack(&grave));
    for number in 0..50 {
        peer.publish(1, "", &queue, &number.to_string());
    }
    for number in 0..50 {
        let letter = peer.message(2);
        assert_eq!((letter.text(), deaths(&letter)), (number.to_string(), vec![format!("{queue} maxlen 1")]));
    }
}

#[test]
fn refused_publish_is_nacked_and_dead_lettered() {
    let mut peer = broker().peer();
    let grave = exclusive(&mut peer, "grave");
    let limits = [("x-max-length", FieldValue::I32(1)), ("x-overflow", text("reject-publish-dlx"))];
    let queue = dead_lettering(&mut peer, &grave, &limits);
    peer.select_confirms(1);
    let mut batch = Vec::new();
    for body in [&b"kept"[..], b"refused"] {
        Publish { body, ..Publish::to("", &queue) }.write(1, 131_072, &mut batch);
    }
    peer.send_bytes(&batch);
    let answers: Vec<_> = (0..2).map(|_| peer.method(1)).collect();
    let said = |expected: fn(&Method<'_>) -> bool| answers.iter().any(|answer| expected(&answer.get()));
    assert!(said(|method| matches!(method, Method::BasicAck { delivery_tag: 1, .. })), "{answers:?}");
    assert!(said(|method| matches!(method, Method::BasicNack { delivery_tag: 2, .. })), "{answers:?}");
    let letter = arrives(&mut peer, &grave);
    assert_eq!((letter.text(), deaths(&letter)), ("refused".to_owned(), vec![format!("{queue} maxlen 1")]));
    assert_eq!(peer.drain(1, &queue), ["kept"]);
}

#[test]
fn dead_letters_are_routed_by_bcc_keys_without_showing_them() {
    let mut peer = broker().peer();
    let (grave, second) = (exclusive(&mut peer, "grave"), exclusive(&mut peer, "second"));
    let exchange = unique("dlx");
    let declared = Exchange { auto_delete: true, ..Exchange::named(&exchange, "direct") };
    peer.declare_exchange(1, &declared);
    peer.bind(1, &grave, &exchange, "hidden");
    let work = unique("work");
    let arguments = table([("x-dead-letter-exchange", text(&exchange))]);
    peer.declare(1, &Queue { arguments, exclusive: true, ..Queue::named(&work) });
    let keys = FieldValue::Array(vec![text("hidden"), text(&second)]);
    let properties = Properties { headers: Some(table([("BCC", keys)])), ..Properties::default() };
    peer.publish_with(1, &Publish { properties, ..Publish::to("", &work) });
    let copy = arrives(&mut peer, &second);
    assert_eq!((&copy.routing_key, headers(&copy).0.len()), (&work, 0));
    nack(&mut peer, &work);
    let letter = arrives(&mut peer, &grave);
    assert_eq!((&letter.routing_key, headers(&letter).get("BCC")), (&work, None));
}

#[test]
fn dead_letter_routing_key_replaces_cc_keys_for_routing() {
    let mut peer = broker().peer();
    let (copies, last) = (exclusive(&mut peer, "copies"), exclusive(&mut peer, "last"));
    let exchange = unique("dlx");
    peer.declare_exchange(1, &Exchange { auto_delete: true, ..Exchange::named(&exchange, "direct") });
    let second = unique("second");
    let arguments = table([("x-dead-letter-exchange", text(&exchange))]);
    peer.declare(1, &Queue { arguments, ..Queue::exclusive(&second) });
    peer.bind(1, &copies, &exchange, "copy");
    peer.bind(1, &last, &exchange, &second);
    let first = dead_lettering(&mut peer, &second, &[]);
    let cc = FieldValue::Array(vec![text("copy")]);
    let properties = Properties { headers: Some(table([("CC", cc.clone())])), ..Properties::default() };
    peer.publish_with(1, &Publish { properties, ..Publish::to("", &first) });
    nack(&mut peer, &first);
    peer.await_counts(1, &second, (1, 0));
    nack(&mut peer, &second);
    let letter = arrives(&mut peer, &last);
    assert_eq!((&letter.routing_key, headers(&letter).get("CC")), (&second, Some(&cc)));
    let Some(FieldValue::Array(deaths)) = headers(&letter).get("x-death").cloned() else { panic!() };
    let keys = |death: &FieldValue| match death {
        FieldValue::Table(death) => death.get("routing-keys").cloned(),
        other => panic!("{other:?}"),
    };
    let list = |keys: &[&str]| Some(FieldValue::Array(keys.iter().map(|key| text(key)).collect()));
    assert_eq!(deaths.iter().map(keys).collect::<Vec<_>>(), [list(&[&second]), list(&[&first, "copy"])]);
    assert_eq!(peer.counts(1, &copies).0, 0);
}

#[test]
fn unroutable_dead_letters_are_stored_with_at_least_once_only() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    for (queue, strategy) in [("once", "at-most-once"), ("sure", "at-least-once")] {
        let arguments = table([
            ("x-dead-letter-exchange", text("later")),
            ("x-dead-letter-strategy", text(strategy)),
            ("x-overflow", text("reject-publish")),
        ]);
        peer.declare(1, &Queue { arguments, ..Queue::named(queue) });
        for body in ["1", "2"] {
            peer.publish(1, "", queue, body);
            nack(&mut peer, queue);
        }
    }
    await_pending_dead_letters(&broker, "once", 0);
    await_pending_dead_letters(&broker, "sure", 2);
    assert_eq!(peer.counts(1, "sure").0, 0);
    peer.declare_exchange(1, &Exchange::named("later", "fanout"));
    peer.declare(1, &Queue::named("grave"));
    peer.publish(1, "", "sure", "3");
    nack(&mut peer, "sure");
    await_pending_dead_letters(&broker, "sure", 3);
    assert_eq!(peer.get(1, "grave", true).map(|_| ()), None, "bound to nothing yet");
    peer.bind(1, "grave", "later", "");
    let bodies: Vec<String> = (0..3).map(|_| arrives(&mut peer, "grave").text()).collect();
    assert_eq!(bodies, ["1", "2", "3"]);
    await_pending_dead_letters(&broker, "sure", 0);
}

#[test]
fn dead_letters_wait_for_a_full_target() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    let limits = table([("x-max-length", FieldValue::I32(2)), ("x-overflow", text("reject-publish"))]);
    peer.declare(1, &Queue { arguments: limits, ..Queue::durable("full") });
    let arguments =
        table([("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text("full"))]);
    peer.declare(1, &Queue { arguments, ..Queue::durable("work") });
    for number in 0..5 {
        let body = number.to_string();
        peer.publish_with(
            1,
            &Publish { properties: persistent(), body: body.as_bytes(), ..Publish::to("", "work") },
        );
        nack(&mut peer, "work");
    }
    await_pending_dead_letters(&broker, "work", 3);
    assert_eq!(peer.counts(1, "full").0, 2);
    // Messages that are being dead-lettered are not ready: they are neither purged nor delivered.
    assert_eq!(peer.drain(1, "work"), [] as [&str; 0]);
    let bodies: Vec<String> = (0..5).map(|_| arrives(&mut peer, "full").text()).collect();
    assert_eq!(bodies, ["0", "1", "2", "3", "4"]);
    await_pending_dead_letters(&broker, "work", 0);
}

#[test]
fn queue_with_waiting_dead_letters_can_be_deleted() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    let arguments = table([
        ("x-dead-letter-exchange", text("nowhere")),
        ("x-dead-letter-strategy", text("at-least-once")),
        ("x-overflow", text("reject-publish")),
    ]);
    for _ in 0..2 {
        peer.declare(1, &Queue { arguments: arguments.clone(), ..Queue::durable("work") });
        peer.publish_with(1, &Publish { properties: persistent(), ..Publish::to("", "work") });
        nack(&mut peer, "work");
        await_pending_dead_letters(&broker, "work", 1);
        assert_eq!(peer.delete(1, "work"), 0);
    }
}

#[test]
fn policies_turn_dead_lettering_on_and_off() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    for queue in ["work", "grave"] {
        peer.declare(1, &Queue::named(queue));
    }
    let kept = |peer: &mut Peer| {
        peer.publish(1, "", "work", "m");
        nack(peer, "work");
        peer.await_counts(1, "work", (0, 0));
    };
    let definition = r#"{"dead-letter-exchange":"","dead-letter-routing-key":"grave"}"#;
    broker.ctl(&["set_policy", "dlx", "^work$", definition]);
    kept(&mut peer);
    let letter = arrives(&mut peer, "grave");
    assert_eq!(deaths(&letter), ["work rejected 1"]);
    broker.ctl(&["clear_policy", "dlx"]);
    kept(&mut peer);
    let text = broker.ctl(&["list_queues", "name,messages_dlx,messages_rejected"]);
    assert!(text.contains("work\t0\t2"), "{text}");
    assert_eq!(peer.get(1, "grave", true).map(|_| ()), None);
}

#[test]
fn declaration_needs_write_permission_on_the_dead_letter_exchange() {
    let broker = Broker::start(Options::log());
    broker.ctl(&["add_user", "limited", "secret"]);
    broker.ctl(&["set_permissions", "limited", ".*", "^mine$", "^mine$"]);
    let mut peer = broker.peer_with(&Handshake::plain("limited", "secret"));
    for (queue, exchange, what) in [
        ("mine", "other", "write access to exchange 'other' in vhost '/'"),
        ("other", "mine", "read access to queue 'other' in vhost '/'"),
    ] {
        let arguments = table([("x-dead-letter-exchange", text(exchange))]);
        let declare = Queue { arguments, ..Queue::named(queue) };
        let refusal = format!("ACCESS_REFUSED - {what} refused for user 'limited'");
        peer.refused(1, &declare.method(), ACCESS_REFUSED, &refusal);
    }
    let arguments = table([("x-dead-letter-exchange", text("mine"))]);
    peer.declare(1, &Queue { arguments, ..Queue::named("mine") });
}

#[test]
fn paged_out_backlog_is_dead_lettered_completely_and_in_order() {
    let broker = Broker::start(Options::log().set("POSTHOUSE__MEMORY__BUDGET", "16MiB"));
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("grave"));
    peer.declare(1, &Queue::durable("work"));
    peer.select_confirms(1);
    let padding = "x".repeat(20_000);
    for number in 0..1500 {
        let body = format!("{number} {padding}");
        peer.publish_with(
            1,
            &Publish { properties: persistent(), body: body.as_bytes(), ..Publish::to("", "work") },
        );
    }
    peer.confirmed(1, 1500);
    let policy = r#"{"dead-letter-exchange":"","dead-letter-routing-key":"grave","max-length":10}"#;
    broker.ctl(&["set_policy", "short", "^work$", policy]);
    for number in 0..1490 {
        let letter = arrives(&mut peer, "grave");
        assert_eq!(letter.text().split(' ').next(), Some(number.to_string().as_str()));
    }
    assert_eq!(peer.counts(1, "work").0, 10);
    await_pending_dead_letters(&broker, "work", 0);
}

#[test]
fn thousand_queues_are_dead_lettered_in_turn() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    peer.declare(1, &Queue::named("grave"));
    let policy = r#"{"dead-letter-exchange":"","dead-letter-routing-key":"grave","max-length":0}"#;
    for number in 0..1000 {
        peer.declare(1, &Queue::named(&format!("q{number}")));
        peer.publish(1, "", &format!("q{number}"), "m");
    }
    peer.counts(1, "grave");
    let started = Instant::now();
    broker.ctl(&["set_policy", "none", "^q", policy]);
    let patience = started + TIMEOUT;
    while peer.counts(1, "grave").0 < 1000 {
        assert!(Instant::now() < patience, "{} of 1000 arrived", peer.counts(1, "grave").0);
    }
}

#[test]
fn dropped_dead_letters_are_counted_by_reason_and_logged() {
    let mut broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    let columns = ["messages_dlx_no_exchange", "messages_dlx_unroutable", "messages_dlx_cycle"];
    for (queue, exchange, key) in
        [("lost", "nowhere", "k"), ("unbound", "amq.direct", "k"), ("circle", "", "circle")]
    {
        let arguments = table([
            ("x-dead-letter-exchange", text(exchange)),
            ("x-dead-letter-routing-key", text(key)),
            ("x-message-ttl", FieldValue::I32(0)),
        ]);
        peer.declare(1, &Queue { arguments, ..Queue::named(queue) });
        peer.publish(1, "", queue, "1");
        peer.publish(1, "", queue, "2");
    }
    let patience = Instant::now() + TIMEOUT;
    let expected = ["circle\t0\t0\t2", "lost\t2\t0\t0", "unbound\t0\t2\t0"];
    loop {
        let listed = broker.ctl(&["list_queues", "-s", "name", columns[0], columns[1], columns[2]]);
        let mut rows: Vec<&str> = listed.lines().collect();
        rows.sort_unstable();
        if rows == expected {
            break;
        }
        assert!(Instant::now() < patience, "{listed}");
    }
    let log = broker.stop_for_log();
    for (queue, reason) in [("lost", "no_exchange="), ("unbound", "unroutable="), ("circle", "cycle=")] {
        let named = format!("queue={queue} ");
        let lines: Vec<&str> = log
            .lines()
            .filter(|line| line.contains("dead letters dropped") && line.contains(&named))
            .collect();
        let count = |line: &&str| {
            let value =
                line.split_once(reason).and_then(|(_, rest)| rest.split(' ').next()?.parse::<u64>().ok());
            value.unwrap_or_else(|| panic!("{line}"))
        };
        // The first one is logged at once, the others a minute later or when the broker stops.
        assert!((1..=2).contains(&lines.len()), "{queue}: {log}");
        assert_eq!(lines.iter().map(count).sum::<u64>(), 2, "{queue}: {log}");
    }
}
