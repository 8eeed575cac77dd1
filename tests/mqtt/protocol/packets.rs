//! Single packets: what the broker answers to good ones, and which end the connection. The notation is that of
//! [`crate::mqtt::conversation`].

use std::thread;

use posthouse_mqtt::packet::Version;
use posthouse_testkit::{Broker, Options};

use crate::mqtt::conversation::{Talk, each, each_of_5};

#[test]
fn malformed_packets_end_the_connection() {
    let broker = Broker::start(Options::memory());
    each(
        &broker,
        &[
            // Reserved flags: v3:2.2.2-1,2.2.2-2,3.6.1-1,3.8.1-1,3.10.1-1,3.14.1-1
            // v5:2.1.3-1,3.6.1-1,3.8.1-1,3.10.1-1,3.14.1-1
            "> c1[] ~81",
            "> 60[0001] ~81",
            "> 80[0001 {} 'a' 00] ~81",
            "> a0[0001 {} 'a'] ~81",
            "> e1[] ~81",
            // Text: v3:1.5.3-1,1.5.3-2,3.3.2-1,3.8.3-1,3.10.3-1,4.7.3-2
            // v5:1.5.4-1,1.5.4-2,3.3.2-1,3.8.3-1,3.10.3-1,4.7.3-2
            "> 30[0002 c328 {}] ~81",
            "> 30[0003 eda080 {}] ~81",
            "> 30[0003 610062 {}] ~81",
            "> 82[0001 {} 0001 ff 00] ~81",
            "> 82[0001 {} 0001 00 00] ~81",
            "> a2[0001 {} 0001 ff] ~81",
            "> 30[] ~81",
            // Lengths: v5:1.5.5-1
            "> c0 8000 ~81",
            "> c0 ffffffff01 ~81",
            "> c0[00] ~81",
            // Topics: v3:3.3.2-2,4.7.1-1,4.7.3-1 v5:3.3.2-2,4.7.0-1,4.7.3-1
            "> 30['a/+' {}] ~90",
            "> 30['#' {}] ~90",
            "> 30['' {}] ~90",
            // QoS: v3:3.3.1-2,3.3.1-4,3.8.3-4 v5:3.3.1-2,3.3.1-4
            "> 36['a' 0001 {}] ~81",
            "> 38['a' {}] ~81",
            "> 82[0001 {} 'a' 03] ~81",
            // Packet identifiers: v3:2.3.1-1 v5:2.2.1-3
            "> 32['a' 0000 {}] ~82",
            "> 82[0000 {} 'a' 00] ~82",
            "> a2[0000 {} 'a'] ~82",
            // No filters: v3:3.8.3-3,3.10.3-2 v5:3.8.3-2,3.10.3-2
            "> 82[0001 {}] ~82",
            "> a2[0001 {}] ~82",
            // Packets that only servers send: v3:4.8.0-1 v5:3.14.2-1,3.14.4-1,3.14.4-2,4.13.1-1,4.13.2-1
            "> 20[00 00 {}] ~82",
            "> 90[0001 {} 00] ~82",
            "> d0[] ~82",
            "> 00[] ~81",
            // A second CONNECT: v3:3.1.0-2 v5:3.1.0-2,3.2.0-2
            "> 10[{version} 02 0000 {} 'again'] ~82",
        ],
    );
}

#[test]
fn malformed_properties_end_the_connection() {
    let broker = Broker::start(Options::memory());
    each_of_5(
        &broker,
        &[
            // Text: v5:1.5.7-1,3.3.2-13,3.3.2-19
            "> 30['a' [26 'name' 0001 ff]] ~81",
            "> 30['a' [26 0001 00 'value']] ~81",
            "> 30['a' [08 0001 ff]] ~81",
            "> 30['a' [03 0001 ff]] ~81",
            // Twice, unknown, not in this packet.
            "> 30['a' [0100 0100]] ~82",
            "> 30['a' [7f00]] ~81",
            "> 30['a' [11 00000001]] ~81",
            // Response Topic and Subscription Identifier: v5:3.3.2-14,3.3.4-6
            "> 30['a' [08 'a/+']] ~90",
            "> 30['a' [0b01]] ~82",
            // Topic aliases: 0, more than there are, and one that another connection has introduced:
            // v5:3.3.2-8,3.3.2-9,3.2.2-17
            "> 30['a' [23 0000]] ~94",
            "> 30['a' [23 0011]] ~94",
            "> 30['a' [23 0002]] c0[] < d0[]",
            // v5:3.3.2-7
            "> 30['' [23 0002]] ~94",
            // Reserved bits, and No Local of a shared subscription: v5:3.8.3-4,3.8.3-5
            "> 82[0001 {} 'a' 40] ~81",
            "> 82[0001 {} 'a' 30] ~81",
            "> 82[0001 {} '$share/g/a' 04] ~82",
            // AUTH, which no method was agreed on for: v5:3.15.1-1,4.12.0-7
            "> f1[] ~81",
            "> f0[] ~82",
            // DISCONNECT with an unknown reason, or a session that CONNECT did not ask for.
            "> e0[03] ~81",
            "> e0[00 [11 00000001]] ~82",
        ],
    );
}

#[test]
fn reserved_bits_of_subscriptions_end_connections_of_3_1_1() {
    let broker = Broker::start(Options::memory());
    // v3:3.8.3-4
    Talk::open(&broker, Version::V311).go("> 82[0001 'a' 04] ~81");
}

#[test]
fn first_packet_must_be_a_connect() {
    let broker = Broker::start(Options::memory());
    // v3:3.1.0-1,3.2.0-1 v5:3.1.0-1,3.14.0-1
    for script in ["> c0[] ~", "> e0[] ~", "> 82[0001 'a' 00] ~"] {
        // A client of another protocol gets no response.
        Talk::connect(&broker, Version::V311).go(script);
    }
}

#[test]
fn refused_clients_are_told_why_and_disconnected() {
    let broker = Broker::start(Options::memory());
    let long = format!("> 10[{{version}} 02 0000 {{}} '{}']", "c".repeat(240));
    let refused = [
        // Malformed packets. The first column is the end in 3.1.1, where it has no answer; the second in 5.0.
        // Reserved flag, will, user name and password that are not as the flags say:
        // v3:3.1.2-3,3.1.2-9,3.1.2-11,3.1.2-13,3.1.2-14,3.1.2-15,3.1.2-18,3.1.2-19,3.1.2-20,3.1.2-21,3.1.4-1,3.2.2-6
        // v5:3.1.2-3,3.1.2-9,3.1.2-11,3.1.2-12,3.1.2-13,3.1.2-16,3.1.2-17,3.1.2-18,3.1.2-19,3.1.4-1
        ("81", "81", "> 10[{version} 03 0000 {} 'c']"),
        ("81", "81", "> 10[{version} 06 0000 {} 'c']"),
        ("81", "81", "> 10[{version} 0a 0000 {} 'c']"),
        ("81", "81", "> 10[{version} 22 0000 {} 'c']"),
        ("81", "81", "> 10[{version} 1e 0000 {} 'c' {} 'gone' 'x']"),
        ("81", "81", "> 10[{version} 02 0000 {} 'c' 'guest']"),
        ("81", "81", "> 10[{version} 82 0000 {} 'c']"),
        ("81", "81", "> 10[{version} 82 0000 {} 'c' 'guest' 'guest']"),
        ("81", "81", "> 10[{version} c2 0000 {} 'c' 'guest']"),
        // 5.0 allows a password alone: v3:3.1.2-22
        ("81", "", "> 10[{version} 42 0000 {} 'c' 'guest']"),
        // Text: v3:3.1.3-3,3.1.3-4,3.1.3-10,3.1.3-11 v5:3.1.3-3,3.1.3-4,3.1.3-11,3.1.3-12
        ("81", "81", "> 10[{version} 02 0000 {}]"),
        ("81", "81", "> 10[{version} 02 0000 {} 0001 ff]"),
        ("81", "81", "> 10[{version} 06 0000 {} 'c' {} 0001 ff 'x']"),
        ("81", "81", "> 10[{version} 82 0000 {} 'c' 0001 ff]"),
        // Other protocols and versions, which cannot know what the code means in 5.0: v3:3.1.2-1,3.1.2-2
        ("01", "", "> 10['MQTT' 06 02 0000 'c']"),
        ("01", "", "> 10['HTTP' 04 02 0000 'c']"),
        // Client identifiers: v3:3.1.3-7,3.1.3-8,3.1.3-9,3.2.2-4,3.2.2-5 v5:3.1.3-8,3.2.2-6,3.2.2-7,3.2.2-8
        ("02", "", "> 10[{version} 00 0000 {} '']"),
        ("02", "85", &long[..]),
        // Logins: v5:3.1.4-2,4.12.0-1
        ("", "8c", "> 10[{version} 02 0000 [15 'unknown'] 'c']"),
        ("04", "86", "> 10[{version} c2 0000 {} 'c' 'guest' 'wrong']"),
        // Later packets are ignored: v3:3.1.4-5 v5:3.1.4-6
        ("04", "86", "> 10[{version} c2 0000 {} 'c' 'guest' 'wrong'] 31['unseen' {} =x]"),
    ];
    // The broker waits for a moment before it closes: all at once.
    thread::scope(|scope| {
        for (of_3, of_5, script) in refused {
            for (version, code) in [(Version::V311, of_3), (Version::V5, of_5)] {
                let broker = &broker;
                let talk = move || Talk::connect(broker, version).go(&format!("{script} ~{code}"));
                if !code.is_empty() {
                    scope.spawn(talk);
                }
            }
        }
    });
    Talk::open(&broker, Version::V311).go("> 82[0001 'unseen' 00] c0[] < 90[0001 00] d0[]");
}

#[test]
fn unknown_versions_are_refused_in_their_words() {
    let broker = Broker::start(Options::memory());
    let broker = &broker;
    thread::scope(|scope| {
        // v5:3.1.2-1,3.1.2-2
        for script in ["> 10['MQTT' 06 02 0000 00 'c'] ~01", "> 10['MQIsdp' 05 02 0000 00 'c'] ~01"] {
            scope.spawn(move || Talk::connect(broker, Version::V311).go(script));
        }
    });
}

#[test]
fn clients_are_accepted_with_all_that_a_connect_can_have() {
    let broker = Broker::start(Options::memory());
    for version in [Version::V311, Version::V5] {
        for script in [
            // v3:3.1.3-1,3.1.3-5,3.1.4-4,3.2.2-1,7.1.1-1
            // v5:2.2.2-1,3.1.2-28,3.1.3-1,3.1.3-5,3.1.4-5,3.2.2-1,3.2.2-2,4.2-1,4.12.0-6
            "> 10[{version} c6 0000 {} '0123456789abcdefghijXYZ' {} 'gone' 'x' 'guest' 'guest'] < 20[0000 {server}]",
            // Nothing waits for CONNACK, which comes first: v3:3.2.0-1 v5:3.2.0-1
            "> 10[{version} 02 0000 {} 'hasty'] 82[0001 {} 'a' 00] c0[] < 20[0000 {server}] 90[0001 {} 00] d0[]",
        ] {
            Talk::open_as(&broker, version, script);
        }
    }
    // One without an identifier gets one: v3:3.1.3-6
    Talk::open_as(&broker, Version::V311, "> 10[{version} 02 0000 ''] < 20[0000]").go("> c0[] < d0[]");
}

#[test]
fn each_packet_has_its_answer() {
    let broker = Broker::start(Options::memory());
    each(
        &broker,
        &[
            // v3:3.12.4-1 v5:3.12.4-1
            "> c0[] < d0[]",
            // v3:2.3.1-7,3.8.4-1,3.8.4-2,3.8.4-5 v5:2.2.1-6,3.8.4-1,3.8.4-2,3.8.4-6,3.8.4-7,3.9.2-1,3.9.2-2
            "> 82[0102 {} 'a' 02] < 90[0102 {} 02]",
            // As often as it comes, with the lower QoS of the two: v3:3.8.4-6 v5:3.8.4-8
            // With the same identifier: v3:2.3.1-6,4.3.2-2 v5:2.2.1-5,3.4.2-1,3.4.2-2,3.4.2-3,4.3.2-4,4.3.2-5
            "> 82[0001 {} 'q1' 00] < 90[0001 {} 00]
             > 32['q1' 0007 {} =x] < 40[0007] 30['q1' {} =x] > 3a['q1' 0007 {} =x] < 40[0007] 30['q1' {} =x]",
            // Once, until PUBREL: v3:4.3.3-2
            // v5:3.5.2-1,3.5.2-2,3.5.2-3,3.7.2-1,3.7.2-2,3.7.2-3,4.3.3-8,4.3.3-10,4.3.3-11,4.3.3-12
            "> 82[0001 {} 'q2' 00] < 90[0001 {} 00]
             > 34['q2' 0007 {} =x] < 50[0007] 30['q2' {} =x] > 3c['q2' 0007 {} =x] < 50[0007] > 62[0007] < 70[0007]
             > 34['q2' 0007 {} =y] < 50[0007] 30['q2' {} =y]",
            // Whether it was sent again is between the broker and each client: v3:3.3.1-3 v5:3.3.1-3
            "> 82[0001 {} 'dup' 01] < 90[0001 {} 01] > 3a['dup' 0009 {} =x] < 40[0009] 32['dup' 0001 {} =x]",
            // The sender's part: v3:2.3.1-5,4.3.1-1,4.3.3-1
            // v5:2.2.1-2,3.6.2-1,3.6.2-2,3.6.2-3,4.3.1-1,4.3.3-1,4.3.3-2,4.3.3-4
            "> 82[0001 {} 'out' 02] < 90[0001 {} 02] > 30['out' {} =x] < 30['out' {} =x]
             > 34['out' 0005 {} =x] < 50[0005] 34['out' 0002 {} =x] > 50[0002] < 62[0002] > 70[0002]",
        ],
    );
    // Nothing was subscribed to, and what is not known: v3:3.10.4-4,3.10.4-5,3.10.4-6
    // v5:3.10.4-4,3.10.4-5,3.10.4-6,3.11.2-1,3.11.2-2
    Talk::open(&broker, Version::V311).go("> a2[0003 'a' 'b'] < b0[0003] > 62[0009] < 70[0009]");
    // v5:3.11.3-1,3.11.3-2
    Talk::open(&broker, Version::V5).go(
        "> 82[0001 {} 'b' 00] < 90[0001 {} 00] > a2[0003 {} 'a' 'b' 'a/#/b'] < b0[0003 {} 11 00 11] > 62[0009] < \
         70[0009 92]",
    );
}

#[test]
fn filters_are_granted_or_refused_one_by_one() {
    let broker = Broker::start(Options::memory());
    // v3:3.8.4-4,3.9.3-1,3.9.3-2,4.7.1-2,4.7.1-3 v5:3.8.4-5,3.9.3-1,3.9.3-2,4.7.1-1,4.7.1-2
    let bad = "'a/#/b' 02 'a#' 02 'a+' 00 '##' 00 '' 00";
    Talk::open(&broker, Version::V311)
        .go(&format!("> 82[0001 'a' 01 {bad} 'b/+/#' 02] < 90[0001 01 80 80 80 80 80 02]"));
    // v5:4.8.2-1,4.8.2-2
    let shares = "'$share/g' 00 '$share//a' 00 '$share/+/a' 00 '$share/g/' 00";
    Talk::open(&broker, Version::V5).go(&format!(
        "> 82[0001 {{}} 'a' 01 {bad} {shares} 'b/+/#' 02] < 90[0001 {{}} 01 8f 8f 8f 8f 8f 8f 8f 8f 8f 02]"
    ));
}

#[test]
fn properties_of_messages_are_passed_on_unaltered() {
    let broker = Broker::start(Options::memory());
    let mut talk = Talk::open(&broker, Version::V5);
    talk.go("> 82[0001 {} '#' 00] < 90[0001 {} 00]");
    for properties in [
        // v5:3.3.2-4,3.3.2-15,3.3.2-16,3.3.2-20
        "0101",
        "08 'answers/1.0'",
        "09 0003 00ff01",
        "03 'text/plain'",
        // v5:3.3.2-17,3.3.2-18
        "26 'b' '1' 26 'a' '2' 26 'b' '3' 26 'x-y' '4' 26 '' ''",
    ] {
        talk.go(&format!("> 30['a' [{properties}] =x] < 30['a' [{properties}] =x]"));
    }
    // Nor is text changed: a mark of the order of bytes, and accents that are characters of their own.
    // v3:1.5.3-3,4.7.3-4 v5:1.5.4-3,4.7.3-4
    for name in ["\u{feff}a", "e\u{301}", "\u{e9}", " a ", "/", "A//"] {
        talk.go(&format!("> 30['{name}' {{}} =x] < 30['{name}' {{}} =x]"));
    }
    let mut other = Talk::open(&broker, Version::V5);
    other.go("> 82[0001 {} 'e\u{301}' 00 'a' 00] < 90[0001 {} 00 00]");
    talk.go("> 30['\u{e9}' {} =x] 30['A' {} =x] 30['a' {} =x]");
    other.go("< 30['a' {} =x]");
}
