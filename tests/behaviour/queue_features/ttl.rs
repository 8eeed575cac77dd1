//! Expiry of messages, by `x-message-ttl`, `expiration` and policy, and of queues, by `x-expires`.

use std::time::{Duration, Instant};

use posthouse_testkit::{
    Broker, Consume, FieldTable, FieldValue, Method, Options, Peer, Properties, Publish, Queue, TIMEOUT,
    expect_method, repeat_if_slow, table, text,
};

use crate::behaviour::{broker, unique};

fn queue_with(peer: &mut Peer, argument: &str, ms: i64) -> String {
    let queue = unique("ttl");
    let arguments = table([(argument, FieldValue::I64(ms))]);
    peer.declare(1, &Queue { arguments, ..Queue::named(&queue) });
    queue
}

fn expiring(ms: u64) -> Properties {
    Properties { expiration: Some(ms.to_string()), ..Properties::default() }
}

fn publish(peer: &mut Peer, queue: &str, ms: Option<u64>, body: &str) {
    let properties = ms.map(expiring).unwrap_or_default();
    peer.publish_with(1, &Publish { properties, body: body.as_bytes(), ..Publish::to("", queue) });
}

/// Whether the queue exists, found out by a mandatory message, which does not count as use.
fn exists(peer: &mut Peer, channel: u16, queue: &str) -> bool {
    let publish = Publish { mandatory: true, body: b"?", ..Publish::to("", queue) };
    let mut out = Vec::new();
    publish.write(channel, 131_072, &mut out);
    peer.send_bytes(&out);
    let routed = match peer.method(channel).get() {
        Method::BasicReturn { .. } => false,
        Method::BasicAck { .. } => true,
        other => panic!("expected a return or a confirm, got {other:?}"),
    };
    if !routed {
        peer.frame(channel);
        peer.frame(channel);
        expect_method!(peer, channel, Method::BasicAck { .. });
    }
    routed
}

/// Waits until a queue is deleted.
fn until_gone(peer: &mut Peer, channel: u16, queue: &str) {
    let start = Instant::now();
    while exists(peer, channel, queue) {
        assert!(start.elapsed() < TIMEOUT, "{queue} is still there");
    }
}

#[test]
fn messages_expire_by_the_time_of_their_queue() {
    repeat_if_slow(300, |limit| {
        let mut peer = broker().peer();
        let queue = queue_with(&mut peer, "x-message-ttl", limit.ms.into());
        limit.start();
        let start = Instant::now();
        for number in 0..50 {
            publish(&mut peer, &queue, None, &number.to_string());
        }
        assert_eq!(peer.counts(1, &queue).0, 50);
        limit.stop();
        peer.await_counts(1, &queue, (0, 0));
        let waited = start.elapsed();
        assert!(waited >= limit.duration() - Duration::from_millis(1), "{waited:?}");
        assert!(peer.get(1, &queue, true).is_none());
    });
}

#[test]
fn message_expires_behind_one_with_a_longer_time_to_live() {
    let mut peer = broker().peer();
    let queue = peer.server_named(1);
    publish(&mut peer, &queue, Some(600_000), "long");
    publish(&mut peer, &queue, Some(50), "short");
    publish(&mut peer, &queue, None, "for ever");
    peer.await_counts(1, &queue, (2, 0));
    let message = peer.get(1, &queue, true).expect("the long one");
    assert_eq!((message.text(), message.properties()), ("long".to_owned(), expiring(600_000)));
    assert_eq!(peer.drain(1, &queue), ["for ever"]);
}

#[test]
fn shorter_of_queue_and_message_ttl_applies() {
    let mut peer = broker().peer();
    let queue = queue_with(&mut peer, "x-message-ttl", 600_000);
    publish(&mut peer, &queue, Some(20), "own");
    peer.await_counts(1, &queue, (0, 0));
    let queue = queue_with(&mut peer, "x-message-ttl", 20);
    publish(&mut peer, &queue, Some(600_000), "queue's");
    peer.await_counts(1, &queue, (0, 0));
}

#[test]
fn message_with_zero_ttl_is_for_waiting_consumers_only() {
    repeat_if_slow(100, |limit| {
        let mut peer = broker().peer();
        peer.open_channel(2);
        let queue = queue_with(&mut peer, "x-message-ttl", 0);
        publish(&mut peer, &queue, None, "for nobody");
        assert_eq!(peer.counts(1, &queue).0, 0, "at once");
        peer.prefetch(2, 1, false);
        let consumer = peer.consume(2, &Consume::from(&queue));
        // The broker gives the consumer 100 ms to take it.
        limit.start();
        publish(&mut peer, &queue, None, "for the consumer");
        peer.counts(1, &queue);
        limit.stop();
        let message = peer.message(2);
        assert_eq!(message.text(), "for the consumer");
        publish(&mut peer, &queue, None, "beyond its credit");
        peer.await_counts(1, &queue, (0, 1));
        // A requeued message with a time to live of 0 expires.
        let back = Method::BasicNack { delivery_tag: message.tag, multiple: false, requeue: true };
        peer.send(2, &back);
        peer.cancel(2, &consumer);
        peer.await_counts(1, &queue, (0, 0));
        let plain = peer.server_named(1);
        publish(&mut peer, &plain, Some(0), "for nobody");
        assert_eq!(peer.drain(1, &plain), [] as [&str; 0]);
        peer.consume(2, &Consume::no_ack(&plain));
        limit.start();
        publish(&mut peer, &plain, Some(0), "for the consumer");
        peer.counts(1, &plain);
        limit.stop();
        assert_eq!(peer.message(2).text(), "for the consumer");
    });
}

#[test]
fn unacknowledged_message_expires_when_it_is_requeued() {
    repeat_if_slow(50, |limit| {
        let mut peer = broker().peer();
        let [queue, marker] = [(); 2].map(|()| queue_with(&mut peer, "x-message-ttl", limit.ms.into()));
        limit.start();
        publish(&mut peer, &queue, None, "held");
        publish(&mut peer, &marker, None, "not held");
        let message = peer.get(1, &queue, false).expect("the message");
        limit.stop();
        peer.await_counts(1, &marker, (0, 0));
        peer.send(1, &Method::BasicNack { delivery_tag: message.tag, multiple: false, requeue: true });
        assert!(peer.get(1, &queue, false).is_none());
    });
}

#[test]
fn expired_messages_are_dead_lettered_and_may_come_back() {
    let mut peer = broker().peer();
    let (work, wait) = (unique("work"), unique("wait"));
    let to = |queue: &str, more: [(&str, FieldValue); 1]| {
        let mut arguments =
            table([("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text(queue))]);
        arguments.0.extend(table(more).0);
        arguments
    };
    let arguments = to(&work, [("x-message-ttl", FieldValue::I32(50))]);
    peer.declare(1, &Queue { arguments, ..Queue::named(&wait) });
    let arguments = to(&wait, [("x-made-up", FieldValue::Void)]);
    peer.declare(1, &Queue { arguments, ..Queue::named(&work) });
    peer.open_channel(2);
    peer.consume(2, &Consume::from(&work));
    publish(&mut peer, &work, Some(600_000), "again");
    let first = peer.message(2);
    assert_eq!(first.properties().expiration.as_deref(), Some("600000"));
    peer.send(2, &Method::BasicNack { delivery_tag: first.tag, multiple: false, requeue: false });
    let second = peer.message(2);
    let headers = second.properties().headers.expect("headers");
    assert_eq!((second.text(), second.properties().expiration), ("again".to_owned(), None));
    assert_eq!(headers.get("x-last-death-reason"), Some(&text("expired")));
    assert_eq!(headers.get("x-last-death-queue"), Some(&text(&wait)));
    peer.ack(2, second.tag);
    peer.await_counts(1, &wait, (0, 0));
}

#[test]
fn invalid_expirations_are_refused() {
    let broker = broker();
    for (value, reason) in [
        ("", "no_integer"),
        ("soon", "no_integer"),
        ("-1", "{value_negative,-1}"),
        ("1.5", "{leftover_string,\".5\"}"),
        ("315360000001", "{value_too_large,315360000001}"),
    ] {
        let mut peer = broker.peer();
        let queue = peer.server_named(1);
        let properties = Properties { expiration: Some(value.into()), ..Properties::default() };
        peer.publish_with(1, &Publish { properties, ..Publish::to("", &queue) });
        let expected = format!("PRECONDITION_FAILED - invalid expiration '{value}': {reason}");
        peer.expect_channel_close(1, 406, &expected, (60, 40));
    }
}

#[test]
fn redeclaration_with_other_times_is_refused() {
    let mut peer = broker().peer();
    for argument in ["x-message-ttl", "x-expires"] {
        let queue = queue_with(&mut peer, argument, 600_000);
        let same = table([(argument, FieldValue::I32(600_000))]);
        peer.declare(1, &Queue { arguments: same, ..Queue::named(&queue) });
        let text = format!(
            "PRECONDITION_FAILED - inequivalent arg '{argument}' for queue '{queue}' in vhost '/': \
             received none but current is the value '600000' of type 'long'"
        );
        peer.refused(1, &Queue::named(&queue).method(), 406, &text);
        peer.delete(1, &queue);
    }
}

#[test]
fn unused_queue_expires() {
    let mut peer = broker().peer();
    peer.open_channel(2);
    peer.select_confirms(2);
    let start = Instant::now();
    let queue = queue_with(&mut peer, "x-expires", 300);
    until_gone(&mut peer, 2, &queue);
    assert!(start.elapsed() >= Duration::from_millis(299), "{:?}", start.elapsed());
    let text = format!("NOT_FOUND - no queue '{queue}' in vhost '/'");
    peer.refused(1, &Queue::passive(&queue).method(), 404, &text);
}

#[test]
fn queue_in_use_does_not_expire() {
    repeat_if_slow(1_000, |limit| {
        let mut peer = broker().peer();
        peer.open_channel(2);
        peer.select_confirms(2);
        let (expires, expires_ms) = (limit.duration(), i64::from(limit.ms));
        limit.start();
        let queue = queue_with(&mut peer, "x-expires", expires_ms);
        let consumer = peer.consume(1, &Consume::no_ack(&queue));
        limit.stop();
        let witness = queue_with(&mut peer, "x-expires", expires_ms);
        until_gone(&mut peer, 2, &witness);
        limit.start();
        peer.cancel(1, &consumer);
        // Each use restarts the time.
        let declared =
            Queue { arguments: table([("x-expires", FieldValue::I64(expires_ms))]), ..Queue::named(&queue) };
        let uses: [&dyn Fn(&mut Peer); 3] = [
            &|peer| drop(peer.get(1, &queue, true)),
            &|peer| assert_eq!(peer.counts(1, &queue).1, 0),
            &|peer| drop(peer.declare(1, &declared)),
        ];
        let mut used = Instant::now();
        for use_it in uses {
            let before = Instant::now();
            // It is in use for longer than its time.
            while before.elapsed() < expires + expires / 4 {
                limit.start();
                used = Instant::now();
                use_it(&mut peer);
            }
            assert!(exists(&mut peer, 2, &queue));
        }
        limit.stop();
        until_gone(&mut peer, 2, &queue);
        assert!(used.elapsed() >= expires / 2);
    });
}

#[test]
fn policies_set_and_remove_times() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    peer.open_channel(2);
    peer.select_confirms(2);
    let argument = table([("x-message-ttl", FieldValue::I64(600_000))]);
    let declare = |peer: &mut Peer, name: &str, arguments: FieldTable| {
        peer.declare(1, &Queue { arguments, ..Queue::named(name) });
    };
    declare(&mut peer, "short", argument);
    declare(&mut peer, "idle", FieldTable::default());
    for body in ["a", "b"] {
        peer.publish(1, "", "short", body);
    }
    broker.ctl(&["set_policy", "ttl", "^short$", r#"{"message-ttl":1}"#, "--apply-to", "queues"]);
    peer.await_counts(1, "short", (0, 0));
    broker.ctl(&["clear_policy", "ttl"]);
    peer.publish(1, "", "short", "stays");
    assert_eq!(peer.counts(1, "short").0, 1);
    let rows = broker.ctl(&["list_queues", "name", "messages_expired", "messages"]);
    assert!(rows.contains("short\t2\t1\n"), "{rows}");
    broker.ctl(&["set_policy", "idle", "^idle$", r#"{"expires":100}"#, "--apply-to", "queues"]);
    until_gone(&mut peer, 2, "idle");
    assert_eq!(peer.drain(1, "short"), ["stays"]);
}

#[test]
fn many_queues_expire_on_time() {
    const QUEUES: usize = 500;
    const TTL: Duration = Duration::from_millis(1_000);
    let broker = Broker::start(Options::memory());
    let mut peer = broker.peer();
    let arguments = || table([("x-message-ttl", FieldValue::I64(TTL.as_millis() as i64))]);
    for number in 0..QUEUES {
        peer.declare(1, &Queue { arguments: arguments(), ..Queue::named(&format!("q{number}")) });
    }
    let mut rounds = Vec::new();
    // A stalled machine makes one round late, a slow broker all of them.
    let is_on_time = (0..3).any(|_| {
        for number in 0..QUEUES {
            peer.publish(1, "", &format!("q{number}"), "x");
        }
        peer.counts(1, "q0");
        let published = Instant::now();
        for number in 0..QUEUES {
            peer.await_counts(1, &format!("q{number}"), (0, 0));
        }
        let late = published.elapsed().saturating_sub(TTL);
        let asked = Instant::now();
        for number in 0..QUEUES {
            peer.counts(1, &format!("q{number}"));
        }
        let round_trips = asked.elapsed();
        // Beside other work both take longer.
        let limit = Duration::from_secs(2) + 10 * round_trips;
        rounds.push(format!("{late:?} late with round trips of {round_trips:?}"));
        late < limit
    });
    assert!(is_on_time, "{rounds:?}");
}
