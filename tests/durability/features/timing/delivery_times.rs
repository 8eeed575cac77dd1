//! Messages with `x-opt-delivery-time` across restarts: none is lost, and none is delivered early.

use std::time::{SystemTime, UNIX_EPOCH};

use posthouse_testkit::{Broker, FieldValue, Options, Peer, Properties, Publish, Queue, table, text};

use crate::durability::sync;

const MESSAGES: i64 = 300;
const LONG_MS: i64 = 3_600_000;

fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64
}

/// Publishes messages of which every third has the delivery time `due_ms`.
fn publish(peer: &mut Peer, queue: &str, due_ms: impl Fn(i64) -> i64) {
    peer.select_confirms(1);
    for number in 0..MESSAGES {
        let headers =
            (number % 3 == 0).then(|| table([("x-opt-delivery-time", FieldValue::I64(due_ms(number)))]));
        let properties = Properties { headers, delivery_mode: Some(2), ..Properties::default() };
        let body = number.to_string();
        peer.publish_with(1, &Publish { properties, body: body.as_bytes(), ..Publish::to("", queue) });
    }
    peer.confirmed(1, MESSAGES as u64);
}

fn take(peer: &mut Peer, queue: &str) -> Vec<i64> {
    let mut found = Vec::new();
    while let Some(message) = peer.get(1, queue, true) {
        found.push(message.text().parse().unwrap());
    }
    found
}

fn delayed(broker: &Broker, queue: &str) -> i64 {
    let rows = broker.ctl(&["list_queues", "name,messages_delayed"]);
    let row = rows.lines().find_map(|row| row.strip_prefix(&format!("{queue}\t")));
    row.unwrap().parse().unwrap()
}

fn declare(peer: &mut Peer, name: &str) {
    let arguments = match name {
        "groups" => table([("x-message-groups", FieldValue::Bool(true))]),
        "priorities" => table([("x-max-priority", FieldValue::I32(3))]),
        kind => table([("x-queue-type", text(kind))]),
    };
    peer.declare(1, &Queue { arguments, ..Queue::durable(name) });
}

/// Alternates between a kill, after which the log is read, and a clean stop, after which the checkpoint is.
#[test]
fn messages_keep_their_delivery_time_after_a_restart() {
    let mut broker = Broker::start(Options::log());
    let queues = ["classic", "quorum", "groups", "priorities"];
    for queue in queues {
        let mut peer = broker.peer();
        declare(&mut peer, queue);
        publish(&mut peer, queue, |number| now_ms() + LONG_MS + 7 * (number % 50));
    }
    broker.kill();
    broker.start_again();
    let mut peer = broker.peer();
    for queue in queues {
        assert_eq!(delayed(&broker, queue), MESSAGES / 3, "{queue}");
        let ready = (0..MESSAGES).filter(|number| number % 3 != 0);
        assert_eq!(take(&mut peer, queue), ready.collect::<Vec<_>>(), "{queue}");
    }
    sync(&mut peer);
    drop(peer);
    for _ in 0..2 {
        broker.restart();
        let mut peer = broker.peer();
        for queue in queues {
            assert_eq!((delayed(&broker, queue), take(&mut peer, queue).len()), (MESSAGES / 3, 0), "{queue}");
        }
    }
    broker.stop();
    broker.check();
}

#[test]
fn delivery_times_pass_while_the_broker_is_down() {
    let mut broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    declare(&mut peer, "classic");
    let due_ms = now_ms() + 1_500;
    publish(&mut peer, "classic", |_| due_ms);
    drop(peer);
    broker.kill();
    broker.start_again();
    let mut peer = broker.peer();
    peer.await_counts(1, "classic", (MESSAGES as u32, 0));
    assert!(now_ms() >= due_ms);
    let mut found = take(&mut peer, "classic");
    found.sort_unstable();
    assert_eq!(found, (0..MESSAGES).collect::<Vec<_>>());
}
