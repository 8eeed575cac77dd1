//! The stored bytes of users are correct after clean restarts and crashes.

use std::time::Instant;

use posthouse_testkit::calls::persistent;
use posthouse_testkit::{Broker, Handshake, Method, Options, Peer, Publish, Queue, TIMEOUT};

const LIMIT: &str = r#"{"max-stored-bytes":1000000}"#;

/// Polls until the stored bytes of these users are close to `expected`.
fn await_stored(broker: &Broker, expected: &[(&str, u64)]) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let rows = broker.ctl(&["list_user_limits", "-s", "user", "stored_bytes"]);
        let stored: Vec<(&str, u64)> = rows
            .lines()
            .filter_map(|row| row.split_once('\t'))
            .map(|(user, bytes)| (user, bytes.parse().expect("a number")))
            .collect();
        let near = |(found, wanted): (&(&str, u64), &(&str, u64))| {
            // Properties, routing keys and the other fields of a record.
            found.0 == wanted.0 && (wanted.1..wanted.1 + wanted.1 / 5 + 1).contains(&found.1)
        };
        if stored.len() == expected.len() && stored.iter().zip(expected).all(near) {
            return;
        }
        assert!(Instant::now() < deadline, "expected about {expected:?}, got {stored:?}");
    }
}

/// Publishes persistent messages of 500 bytes in turn, so that the users share chunks.
fn publish_in_turn(peers: &mut [(Peer, u64)], messages: u64) {
    for (peer, _) in &mut *peers {
        peer.select_confirms(1);
    }
    for sent in 0..messages {
        for (peer, every) in &mut *peers {
            if sent % *every == 0 {
                peer.publish_with(
                    1,
                    &Publish { properties: persistent(), body: &[b'x'; 500], ..Publish::to("", "q") },
                );
                let confirm = peer.method(1);
                let Method::BasicAck { delivery_tag, .. } = confirm.get() else { panic!("{confirm:?}") };
                assert_eq!(delivery_tag, sent / *every + 1);
            }
        }
    }
}

#[test]
fn stored_bytes_of_users_survive_restarts() {
    let options = Options::log().set("POSTHOUSE__LOG__FILE_SIZE", "1MiB").set("POSTHOUSE__LOG__FILES", "4");
    let mut broker = Broker::start(options);
    for user in ["alice", "bob"] {
        broker.ctl(&["add_user", user, "pw"]);
        broker.ctl(&["set_permissions", user, ".*", ".*", ".*"]);
        broker.ctl(&["set_user_limits", user, LIMIT]);
    }
    broker.peer().declare(1, &Queue::durable("q"));
    let peer = |user| broker.peer_with(&Handshake::plain(user, "pw"));
    publish_in_turn(&mut [(peer("alice"), 1), (peer("bob"), 4), (broker.peer(), 2)], 400);
    let expected = [("alice", 200_000), ("bob", 50_000)];
    await_stored(&broker, &expected);
    // First read from the log, then from a checkpoint and the log after it.
    broker.kill();
    broker.start_again();
    await_stored(&broker, &expected);
    broker.stop();
    broker.start_again();
    await_stored(&broker, &expected);
    let peer = |user| broker.peer_with(&Handshake::plain(user, "pw"));
    publish_in_turn(&mut [(peer("alice"), 1), (peer("bob"), 4)], 400);
    broker.kill();
    broker.start_again();
    await_stored(&broker, &[("alice", 400_000), ("bob", 100_000)]);
    broker.ctl(&["purge_queue", "q"]);
    await_stored(&broker, &[("alice", 0), ("bob", 0)]);
}

#[test]
fn user_over_the_stored_bytes_limit_is_throttled_after_a_restart() {
    let mut broker = Broker::start(Options::log());
    let mut peer = broker.peer();
    peer.declare(1, &Queue::durable("q"));
    peer.select_confirms(1);
    let publish = Publish { properties: persistent(), body: &vec![b'x'; 1_000_000], ..Publish::to("", "q") };
    peer.publish_with(1, &publish);
    peer.confirmed(1, 1);
    broker.ctl(&["set_user_limits", "guest", LIMIT]);
    broker.kill();
    broker.start_again();
    let (mut peer, mut consumer) = (broker.peer(), broker.peer());
    peer.publish(1, "", "q", "when there is room");
    await_stored(&broker, &[("guest", 1_000_000)]);
    crate::behaviour::admin::first_messages::await_states(&broker, "throttled", 1);
    assert_eq!(consumer.counts(1, "q"), (1, 0));
    assert!(consumer.get(1, "q", true).is_some());
    consumer.await_counts(1, "q", (1, 0));
}
