//! `posthouse bench mqtt`, `stomp` and `amqp10`: what they publish arrives, and they count right.

use posthouse_testkit::{Broker, Options};
use serde_json::Value;

use crate::shell::{printed, refused, run};

/// Publishes 3,000 messages, of which the consumers must get `expected` copies and nothing else.
#[track_caller]
fn assert_verified(command: &[&str], words: &[&str], expected: u64) {
    let line = [command, &["--messages", "3000", "--json"], words].concat();
    let summary: Value = serde_json::from_str(&printed(&line, "")).expect("JSON");
    let verdict = &summary["verdict"];
    assert_eq!(verdict["received"], expected, "{words:?}: {summary}");
    for wrong in ["lost", "duplicated", "reordered", "corrupted"] {
        assert_eq!(verdict[wrong], 0, "{words:?}: {summary}");
    }
}

#[test]
fn mqtt_broker_is_measured_and_verified_at_each_qos() {
    let broker = Broker::start(Options::memory());
    let (uri, amqp) = (format!("mqtt://{}", broker.mqtt_address()), format!("amqp://{}", broker.address()));
    for (words, expected) in [
        ("--qos 0 --size 64", 3_000),
        ("--qos 1 --sessions --mqtt-version 5 --size 200", 3_000),
        ("--qos 2 --publishers 2 --topics 2 --subscribers 4 --window 7", 6_000),
        ("--qos 0 --publish-amqp AMQP --subscribers 2", 6_000),
        ("--qos 1 --publish-amqp AMQP --publishers 2 --size 200", 3_000),
        ("--qos 0 --subscribe-amqp AMQP --subscribers 2", 6_000),
        ("--qos 1 --subscribe-amqp AMQP --topics 3 --publishers 3 --subscribers 2", 3_000),
    ] {
        let words: Vec<&str> =
            words.split(' ').map(|word| if word == "AMQP" { &*amqp } else { word }).collect();
        assert_verified(&["bench", "mqtt", "--uri", &uri], &words, expected);
    }
    assert!(!broker.ctl(&["list_queues", "name", "durable"]).contains("true"), "a session is left behind");
    let idle = ["bench", "mqtt", "--uri", &uri, "--idle-connections", "20"];
    assert!(printed(&idle, "").starts_with("connections"));
    let (code, complaint) = refused(&["bench", "mqtt", "--window", "0"]);
    assert_eq!((code, &*complaint), (2, "posthouse: --window: expected 1 to 60000, got 0"));
}

#[test]
fn stream_broker_is_measured_and_verified() {
    let broker = Broker::start(Options::log().streams());
    let command = ["bench", "stream", "--port", &broker.stream_address().port().to_string()];
    for (words, expected) in [
        ("--size 100 --confirm 250", 3_000),
        ("--size 1024 --backlog --credit 1", 3_000),
        ("--streams 2 --producers 2 --consumers 4 --batch 1", 6_000),
    ] {
        assert_verified(&command, &Vec::from_iter(words.split(' ')), expected);
    }
    assert_eq!(broker.ctl(&["list_queues", "name"]), "");
}

#[test]
fn stomp_broker_is_measured_and_verified() {
    let broker = Broker::start(Options::memory().stomp());
    measure_queues(&broker, &["stomp", "--port", &broker.stomp_address().port().to_string()]);
}

#[test]
fn amqp10_broker_is_measured_and_verified() {
    measure_queues(&Broker::start(Options::memory()), &["amqp10"]);
}

#[test]
fn run_with_chosen_names_begins_with_a_warning() {
    let broker = Broker::start(Options::log().streams());
    let (uri, port) = (format!("amqp://{}", broker.address()), broker.stream_address().port().to_string());
    for protocol in [&["amqp"][..], &["amqp10"], &["stream", "--port", &port]] {
        let warns = |name: &[&str]| {
            let output = run(
                &[&["bench"], protocol, &["--uri", &uri, "--messages", "9", "--json"], name].concat(),
                "",
            );
            assert!(output.status.success() && output.stdout.starts_with(b"{"), "{output:?}");
            output.stderr.starts_with(b"posthouse: bench: warning: this run deletes")
        };
        assert_eq!([warns(&["--name", "jobs"]), warns(&[])], [true, false], "{protocol:?}");
    }
}

#[track_caller]
fn measure_queues(broker: &Broker, protocol: &[&str]) {
    let uri = format!("amqp://{}", broker.address());
    let command = [&["bench"], protocol, &["--uri", &uri]].concat();
    for words in [
        "--auto-ack",
        "--persistent --size 1024 --confirm 100 --prefetch 100",
        "--producers 3 --consumers 4 --queues 2 --confirm 70 --prefetch 50 --ack-every 5 --name a/b:c",
    ] {
        assert_verified(&command, &words.split(' ').collect::<Vec<_>>(), 3_000);
    }
    assert!(!broker.ctl(&["list_queues", "name", "durable"]).contains("true"), "a queue is left behind");
    assert!(printed(&[&command[..], &["--idle-connections", "20"]].concat(), "").starts_with("connections"));
    let (code, complaint) = refused(&[&command[..], &["--prefetch", "10", "--ack-every", "11"]].concat());
    assert_eq!((code, &*complaint), (2, "posthouse: --ack-every: expected 1 to 10, got 11"));
}
