//! Limits that 5.0 clients set in CONNECT: sizes, quotas and aliases. The notation is that of
//! [`crate::mqtt::conversation`].

use posthouse_mqtt::packet::Version;
use posthouse_testkit::{Broker, Options};

use crate::mqtt::conversation::Talk;

/// Connects with a clean session and these properties.
fn open_with(broker: &Broker, id: &str, properties: &str) -> Talk {
    let script = format!("> 10[{{version}} 02 0000 [{properties}] '{id}'] < 20[0000 {{server}}]");
    Talk::open_as(broker, Version::V5, &script)
}

#[test]
fn packets_are_never_larger_than_the_client_accepts() {
    let broker = Broker::start(Options::memory());
    // 24 bytes. The message after the one that is too large comes: v5:3.1.2-24,3.1.2-25
    let mut talk = open_with(&broker, "narrow", "27 00000018");
    talk.go("> 82[0001 {} 'size' 01] < 90[0001 {} 01]");
    let (fits, too_large) = ("x".repeat(13), "x".repeat(14));
    talk.go(&format!("> 32['size' 0001 {{}} ={too_large}] < 40[0001]"));
    talk.go(&format!("> 32['size' 0002 {{}} ={fits}] < 40[0002] 32['size' 0002 {{}} ={fits}]"));
    // So many results do not fit either.
    let filters = "'a' 00 ".repeat(20);
    talk.go(&format!("> 82[0001 {{}} {filters}] ~95"));
    // A reason that does not fit is left out: v5:3.14.2-2,3.14.2-3,3.14.2-4
    open_with(&broker, "narrow", "27 00000018").go("> d0[] < e0[82 {}]");
    // v5:3.2.2-19,3.2.2-20
    let long = "c".repeat(240);
    let refused = format!("> 10[{{version}} 02 0000 [27 00000018] '{long}'] < 20[00 85 {{}}]");
    Talk::open_as(&broker, Version::V5, &refused);
    Talk::open_as(&broker, Version::V5, "> 10[{version} 02 0000 [27 0000000a] 'c'] < 20[00 95 {}]");
}

#[test]
fn messages_in_flight_are_no_more_than_the_client_wants() {
    let broker = Broker::start(Options::memory());
    let mut talk = open_with(&broker, "slow", "21 0002");
    talk.go("> 82[0001 {} 'flight' 02] < 90[0001 {} 02]");
    let mut publisher = Talk::open(&broker, Version::V5);
    publisher.go("> 32['flight' 0001 {} =1] < 40[0001] > 34['flight' 0002 {} =2] < 50[0002]");
    publisher.go("> 32['flight' 0003 {} =3] < 40[0003] > 30['flight' {} =4]");
    // Two, each with an identifier of its own, and answers to anything else meanwhile:
    // v3:2.3.1-4 v5:2.2.1-4,3.3.4-9,3.3.4-10,4.3.2-1,4.3.2-2,4.9.0-1,4.9.0-2,4.9.0-3
    talk.go("< 32['flight' 0001 {} =1] 34['flight' 0002 {} =2] > c0[] < d0[]");
    talk.go("> 82[0005 {} 'more' 00] < 90[0005 {} 00]");
    // PUBREC alone ends nothing.
    talk.go("> 50[0002] < 62[0002] > c0[] < d0[]");
    talk.go("> 40[0001] < 32['flight' 0003 {} =3] > 70[0002] < 30['flight' {} =4]");
}

#[test]
fn topic_aliases_are_as_many_as_the_client_wants() {
    let broker = Broker::start(Options::memory());
    // v5:3.1.2-26,3.3.2-11
    let mut talk = open_with(&broker, "short", "22 0001");
    talk.go("> 82[0001 {} '+' 00] < 90[0001 {} 00]");
    talk.go("> 30['a' {} =1] < 30['a' [23 0001] =1] > 30['b' {} =2] < 30['b' {} =2] > 30['a' {} =3] < 30['' [23 0001] \
             =3]");
    // None, unless the client says so: v5:3.1.2-27
    let mut talk = Talk::open(&broker, Version::V5);
    talk.go("> 82[0001 {} '+' 00] < 90[0001 {} 00] > 30['a' {} =1] < 30['a' {} =1]");
    // All that the broker allows: v5:3.3.2-12
    for alias in 1..=16 {
        talk.go(&format!("> 30['t{alias}' [23 00{alias:02x}] =1] < 30['t{alias}' {{}} =1]"));
    }
    for alias in 1..=16 {
        talk.go(&format!("> 30['' [23 00{alias:02x}] =2] < 30['t{alias}' {{}} =2]"));
    }
}

#[test]
fn refusals_have_no_words_when_the_client_wants_none() {
    let broker = Broker::start(Options::memory());
    let none = "$queue/nosuch";
    // v5:3.1.2-29
    open_with(&broker, "curt", "17 00")
        .go(&format!("> 32['{none}' 0001 {{}} =x] < 40[0001 90] > 34['{none}' 0001 {{}} =x] < 50[0001 90]"));
    // The identifier is free after a refusal: v5:4.3.3-9
    let mut talk = open_with(&broker, "curt", "17 00");
    talk.go(&format!(
        "> 82[0001 {{}} 'free' 00] < 90[0001 {{}} 00] > 34['{none}' 0001 {{}} =x] < 50[0001 90]"
    ));
    talk.go("> 34['free' 0001 {} =x] < 50[0001] 30['free' {} =x]");
}
