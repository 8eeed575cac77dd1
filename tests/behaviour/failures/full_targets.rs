//! Dead letters for full queues: they block no others, keep their order, and are limited in number.

use std::time::{Duration, Instant};

use posthouse_testkit::{
    Broker, Consume, Exchange, FieldValue, Method, Options, Peer, Publish, Queue, expect_method, table, text,
};

use super::dead_letters::{arrives, await_pending_dead_letters, nack};

/// The number of dead letters that a queue with `drop-head` always keeps.
const KEPT_MIN: usize = 1_000;

/// Declares a queue that refuses messages beyond a limit.
fn refusing(peer: &mut Peer, queue: &str, limit: &str, value: i32) {
    let arguments = table([(limit, FieldValue::I32(value)), ("x-overflow", text("reject-publish"))]);
    peer.declare(1, &Queue { arguments, ..Queue::named(queue) });
}

/// Declares the queue `work`, whose dead letters go to the queue named by their routing key, with more arguments.
fn dead_lettering(peer: &mut Peer, targets: &[&str], more: &[(&str, FieldValue)]) {
    let mut arguments = table([("x-dead-letter-exchange", text(""))]);
    arguments.0.extend(more.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
    peer.declare(1, &Queue { arguments, ..Queue::named("work") });
    peer.declare_exchange(1, &Exchange::named("in", "direct"));
    for target in targets {
        peer.bind(1, "work", "in", target);
    }
}

fn number_of(peer: &mut Peer, queue: &str) -> String {
    arrives(peer, queue).text()
}

#[test]
fn dead_letters_for_other_targets_overtake_those_for_a_full_one() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    refusing(&mut peer, "full", "x-max-length", 1);
    peer.declare(1, &Queue::named("open"));
    dead_lettering(&mut peer, &["full", "open"], &[]);
    for number in 0..40 {
        let target = if number % 2 == 0 { "full" } else { "open" };
        peer.publish(1, "in", target, &number.to_string());
        nack(&mut peer, "work");
    }
    for number in (1..40).step_by(2) {
        assert_eq!(number_of(&mut peer, "open"), number.to_string());
    }
    await_pending_dead_letters(&broker, "work", 19);
    // Each message that is taken frees capacity for the next dead letter, also while others arrive.
    for number in (0..40).step_by(2) {
        assert_eq!(number_of(&mut peer, "full"), number.to_string());
        if number == 10 {
            peer.publish(1, "in", "full", "last");
            nack(&mut peer, "work");
        }
    }
    assert_eq!(number_of(&mut peer, "full"), "last");
    await_pending_dead_letters(&broker, "work", 0);
}

#[test]
fn dead_letter_too_large_for_its_target_holds_up_no_others() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    let limit = |bytes: u32| {
        let policy = format!(r#"{{"max-length-bytes":{bytes},"overflow":"reject-publish"}}"#);
        broker.ctl(&["set_policy", "limit", "^small$", &policy]);
    };
    limit(10);
    peer.declare(1, &Queue::named("small"));
    dead_lettering(&mut peer, &["small"], &[]);
    for body in ["1", "too large for it", "2", "3"] {
        peer.publish(1, "in", "small", body);
    }
    let got: Vec<_> = (0..4).map(|_| peer.get(1, "work", false).expect("a message")).collect();
    peer.send(1, &Method::BasicNack { delivery_tag: got[3].tag, multiple: true, requeue: false });
    for expected in ["1", "2", "3"] {
        assert_eq!(number_of(&mut peer, "small"), expected);
    }
    await_pending_dead_letters(&broker, "work", 1);
    broker.ctl(&["set_policy", "unrelated", "^none$", r#"{"max-length":1}"#]);
    await_pending_dead_letters(&broker, "work", 1);
    limit(20);
    assert_eq!(number_of(&mut peer, "small"), "too large for it");
    await_pending_dead_letters(&broker, "work", 0);
}

#[test]
fn queue_with_drop_head_stays_limited_behind_a_full_target() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    refusing(&mut peer, "full", "x-max-length", 500);
    dead_lettering(&mut peer, &["full"], &[("x-max-length", FieldValue::I32(5))]);
    peer.select_confirms(1);
    let publishes = KEPT_MIN + 2_000;
    let mut batch = Vec::new();
    for number in 0..publishes {
        let body = number.to_string();
        Publish { body: body.as_bytes(), ..Publish::to("in", "full") }.write(1, 131_072, &mut batch);
    }
    peer.send_bytes(&batch);
    peer.confirmed(1, publishes as u64);
    await_pending_dead_letters(&broker, "work", KEPT_MIN as u64);
    assert_eq!(peer.counts(1, "work").0, 5);
    let dropped = broker.ctl(&["list_queues", "-s", "name", "messages_dlx_dropped"]);
    let expected = publishes - 500 - KEPT_MIN - 5;
    assert!(dropped.contains(&format!("work\t{expected}\n")), "{expected}: {dropped}");
    // The target has the first ones, the next ones wait for it, and those after them were dropped.
    for number in 0..500 + KEPT_MIN {
        assert_eq!(number_of(&mut peer, "full"), number.to_string());
    }
    await_pending_dead_letters(&broker, "work", 0);
    assert_eq!(peer.get(1, "full", true).map(|_| ()), None);
    let newest: Vec<String> = (publishes - 5..publishes).map(|number| number.to_string()).collect();
    assert_eq!(peer.drain(1, "work"), newest);
}

#[test]
fn waiting_dead_letters_count_for_limits_with_reject_publish() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    refusing(&mut peer, "full", "x-max-length", 1);
    let more = [("x-max-length", FieldValue::I32(2)), ("x-overflow", text("reject-publish"))];
    dead_lettering(&mut peer, &["full"], &more);
    peer.select_confirms(1);
    for number in 0..3 {
        peer.publish(1, "in", "full", &number.to_string());
        expect_method!(peer, 1, Method::BasicAck { .. });
        nack(&mut peer, "work");
        await_pending_dead_letters(&broker, "work", number);
    }
    // A dead letter counts against the limit after the first attempt to move it.
    loop {
        peer.publish(1, "in", "full", "refused");
        let accepted = match peer.method(1).get() {
            Method::BasicAck { .. } => true,
            Method::BasicNack { .. } => false,
            other => panic!("expected a confirm, got {other:?}"),
        };
        if !accepted {
            break;
        }
        peer.get(1, "work", true).expect("what was accepted");
    }
    for number in 0..3 {
        assert_eq!(number_of(&mut peer, "full"), number.to_string());
    }
    peer.publish(1, "in", "full", "welcome");
    expect_method!(peer, 1, Method::BasicAck { .. });
}

/// A recent history exchange records a dead letter when a queue takes it, not at each attempt.
#[test]
fn waiting_dead_letters_are_not_in_exchange_histories() {
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    peer.declare_exchange(1, &Exchange::named("history", "x-recent-history"));
    refusing(&mut peer, "full", "x-max-length", 1);
    peer.bind(1, "full", "history", "");
    let arguments = table([("x-dead-letter-exchange", text("history"))]);
    peer.declare(1, &Queue { arguments, ..Queue::named("work") });
    let history = |peer: &mut Peer| {
        let late = peer.server_named(1);
        peer.bind(1, &late, "history", "late");
        let all = peer.drain(1, &late);
        peer.delete(1, &late);
        all
    };
    for body in ["1", "2", "3"] {
        peer.publish(1, "", "work", body);
        nack(&mut peer, "work");
    }
    await_pending_dead_letters(&broker, "work", 2);
    // A changed route causes another attempt.
    for _ in 0..3 {
        assert_eq!(history(&mut peer), ["1"]);
    }
    for body in ["1", "2", "3"] {
        assert_eq!(number_of(&mut peer, "full"), body);
    }
    await_pending_dead_letters(&broker, "work", 0);
    assert_eq!(history(&mut peer), ["1", "2", "3"]);
}

/// The target notifies the dead letters' queue; nothing polls.
#[test]
fn waiting_dead_letters_move_as_soon_as_the_target_has_capacity() {
    const LETTERS: usize = 2_000;
    const STRETCHES: u32 = 20;
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    refusing(&mut peer, "full", "x-max-length", 1);
    dead_lettering(&mut peer, &["full"], &[]);
    for number in 0..LETTERS {
        peer.publish(1, "in", "full", &number.to_string());
    }
    let started = Instant::now();
    let last = (0..LETTERS).filter_map(|_| peer.get(1, "work", false)).last().expect("a message");
    let round_trips = started.elapsed();
    peer.send(1, &Method::BasicNack { delivery_tag: last.tag, multiple: true, requeue: false });
    await_pending_dead_letters(&broker, "work", LETTERS as u64 - 1);
    peer.open_channel(2);
    peer.consume(2, &Consume::no_ack("full"));
    let mut numbers = 0..LETTERS;
    let stretches = (0..STRETCHES).map(|_| {
        let started = Instant::now();
        for number in numbers.by_ref().take(LETTERS / STRETCHES as usize) {
            assert_eq!(peer.message(2).text(), number.to_string());
        }
        started.elapsed()
    });
    // Polling slows every stretch, a stalled machine only some.
    let took = stretches.min().unwrap() * STRETCHES;
    // It takes a fifth of a second, as that many round trips do; polling for each would take ten seconds. Beside other
    // work both take longer.
    let limit = Duration::from_secs(5) + 10 * round_trips;
    assert!(took < limit, "{took:?} with round trips of {round_trips:?}");
}

/// Each queue dead-letters to the next one and the last one to the first; a single one to itself.
#[test]
fn dead_letters_in_a_cycle_of_full_queues_are_exchanged() {
    const LIMIT: i32 = 3;
    let broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    for queues in [&["own"][..], &["ping", "pong"], &["one", "two", "three"]] {
        let pairs = || queues.iter().zip(queues.iter().cycle().skip(1));
        for (queue, target) in pairs() {
            let arguments = table([
                ("x-max-length", FieldValue::I32(LIMIT)),
                ("x-overflow", text("reject-publish")),
                ("x-dead-letter-exchange", text("")),
                ("x-dead-letter-routing-key", text(target)),
                ("x-dead-letter-strategy", text("at-least-once")),
            ]);
            peer.declare(1, &Queue { arguments, ..Queue::named(queue) });
        }
        // A consumer may hold more than the limit.
        let mut last = 0;
        for number in 0..2 * LIMIT {
            for queue in queues {
                peer.publish(1, "", queue, &format!("{queue} {number}"));
                last = peer.get(1, queue, false).expect("a message").tag;
            }
        }
        peer.send(1, &Method::BasicNack { delivery_tag: last, multiple: true, requeue: false });
        // Read the queues in turn: some messages may have moved before the others were rejected, and a queue full of
        // them blocks further dead letters until it is read.
        for number in 0..2 * LIMIT {
            for (queue, target) in pairs() {
                assert_eq!(number_of(&mut peer, target), format!("{queue} {number}"));
            }
        }
        queues.iter().for_each(|queue| await_pending_dead_letters(&broker, queue, 0));
    }
}
