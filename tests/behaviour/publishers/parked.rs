//! Recurring messages that cannot be published, and what else a deleted user leaves behind.

use posthouse_testkit::{Broker, Consume, Handshake, HttpClient, Options, Properties, Queue};
use serde_json::{Value, json};

use super::recurring::{every, expect_no_copy};
use super::scheduled::{delayed, publish};
use crate::cluster::faults::clocks::Clock;
use crate::management::eventually;
use crate::protection::{Vault, alone};
use crate::shell::dry_runs::{ctl, losses};

const HOUR_MS: i32 = 3_600_000;

/// Starts a broker with the queue `q` and the user `ann`.
fn start(options: Options) -> Broker {
    let broker = Broker::start(options.http());
    broker.peer().declare(1, &Queue::durable("q"));
    add(&broker, "ann");
    broker
}

pub(crate) fn add(broker: &Broker, user: &str) {
    ctl(broker, &format!("add_user {user} secret; set_user_tags {user} policymaker"));
    ctl(broker, &format!("set_permissions {user} .* .* .*"));
}

fn http(broker: &Broker, user: &str) -> HttpClient {
    HttpClient::new(broker.http_address(), user, "secret")
}

pub(crate) fn schedule(broker: &Broker, user: &str, (exchange, key): (&str, &str), properties: Properties) {
    let mut peer = broker.peer_with(&Handshake::plain(user, "secret"));
    peer.select_confirms(1);
    publish(&mut peer, exchange, key, properties, "tick");
    peer.confirmed_up_to(1, 1);
    peer.close();
}

#[track_caller]
pub(crate) fn await_parked(broker: &Broker, count: usize) {
    eventually(|| (ctl(broker, "list_vhosts messages_parked").trim() == count.to_string()).then_some(()));
}

fn problem(broker: &Broker, kind: &str) -> Option<Value> {
    broker.http().get("problems").as_array().unwrap().iter().find(|row| row["problem"] == kind).cloned()
}

#[test]
fn message_of_a_deleted_user_rests_over_restart_and_backup_until_an_operator_resumes_it() {
    let (mut broker, vault) = (start(alone()), Vault::new());
    schedule(&broker, "ann", ("", "q"), every(100, 5_000));
    ctl(&broker, "delete_user ann");
    await_parked(&broker, 1);
    let listed = |broker: &Broker| ctl(broker, "list_scheduled --parked remaining due_at user parked");
    let before = listed(&broker);
    assert!(before.ends_with("\tann\tuser_deleted\n"), "{before}");
    let row = json!({"problem": "parked", "vhost": "/", "reason": "user_deleted", "count": 1});
    assert_eq!(problem(&broker, "parked"), Some(row));
    let metric = r#"posthouse_limit_objects{vhost="/",kind="parked_messages"} 1"#;
    eventually(|| broker.metrics().text("/metrics").1.contains(metric).then_some(()));
    ctl(&broker, &format!("purge_queue q; backup {}", vault.target()));
    broker.kill();
    broker.start_again();
    for mut broker in [broker, vault.restored(alone(), &[])] {
        add(&broker, "ann");
        let mut peer = broker.peer();
        expect_no_copy(&mut peer);
        await_parked(&broker, 1);
        assert_eq!(listed(&broker), before, "each rewrite would change the time");
        assert_eq!(broker.ctl_refused(&["resume_scheduled", "bob", "--parked"]), "user 'bob' does not exist");
        ctl(&broker, "resume_scheduled ann --user ann");
        let remaining: u32 = before.split('\t').next().unwrap().parse().unwrap();
        assert_eq!(peer.message(1).properties().message_id, Some(format!("m:{}", 5_002 - remaining)));
        assert_eq!(problem(&broker, "parked"), None);
        broker.restart();
        assert_eq!(ctl(&broker, "list_scheduled user parked").trim(), "ann");
    }
}

#[test]
fn long_series_waits_for_a_route_and_a_short_one_ends() {
    let broker = start(Options::log());
    ctl(&broker, "declare_exchange e --type fanout");
    schedule(&broker, "ann", ("e", ""), every(100, -1));
    schedule(&broker, "ann", ("e", ""), every(1, 2));
    eventually(|| (ctl(&broker, "list_scheduled parked") == "unroutable\n").then_some(()));
    ctl(&broker, "declare_binding e q");
    let mut peer = broker.peer();
    peer.consume(1, &Consume::no_ack("q"));
    assert_eq!(peer.message(1).properties().message_id.unwrap(), "m:1");
    await_parked(&broker, 0);
    ctl(&broker, "delete_exchange e");
    await_parked(&broker, 1);
    ctl(&broker, "cancel_scheduled --parked");
    let counts = "list_vhosts messages_parked messages_scheduled messages_scheduled_dropped";
    eventually(|| (ctl(&broker, counts) == "0\t0\t3\n").then_some(()));
}

#[test]
fn jump_of_the_clock_gives_one_copy_and_leaves_a_parked_message_alone() {
    let clock = Clock::ahead_by(0);
    let broker = start(clock.of_first_node(0, alone()));
    add(&broker, "bob");
    schedule(&broker, "bob", ("", "q"), every(HOUR_MS, 9));
    schedule(&broker, "ann", ("", "q"), every(HOUR_MS, 9));
    schedule(&broker, "ann", ("", "q"), delayed(HOUR_MS));
    ctl(&broker, "delete_user ann");
    for (days, copies) in [(3, 1), (40, 2), (400, 3)] {
        clock.set_ahead(days * 86_400 + 1_800);
        let expected = format!("ann\t10\nbob\t{}\n", 10 - copies);
        eventually(|| (ctl(&broker, "list_scheduled user remaining") == expected).then_some(()));
        broker.peer().await_counts(1, "q", (copies + 1, 0));
    }
}

#[test]
fn tenants_list_and_cancel_their_own_messages_and_no_others() {
    let broker = start(Options::log());
    let schedule_both = |user, key| {
        schedule(&broker, user, ("", key), every(HOUR_MS, -1));
        schedule(&broker, user, ("", key), delayed(HOUR_MS));
    };
    schedule_both("ann", "former");
    let left =
        "1 owners of recurring messages that get parked, 1 owners of scheduled messages that still come";
    assert!(losses(&broker, "delete_user ann").ends_with(left));
    ctl(&broker, "delete_user ann");
    for user in ["ann", "bob"] {
        add(&broker, user);
        schedule_both(user, user);
    }
    let (ann, all) = (http(&broker, "ann"), broker.http().get("scheduled/%2F"));
    let (own, others): (Vec<_>, Vec<_>) =
        all.as_array().unwrap().iter().partition(|row| row["routing_key"] == "ann");
    assert_eq!((ann.get("scheduled/%2F"), others.len()), (json!(own), 4));
    for row in others {
        let path = format!("scheduled/%2F/{}", row["id"].as_str().unwrap());
        assert!(ann.ask("DELETE", &path).1.to_string().contains("no scheduled message with id"));
        assert_eq!(ann.send("POST", &format!("{path}/resume"), &json!({"to": "ann"})).0, 401);
    }
    assert_eq!(["GET", "DELETE"].map(|method| ann.ask(method, "scheduled/%2F?user=bob").0), [401; 2]);
    assert_eq!(ann.ask("DELETE", "scheduled/%2F?parked=true").1["messages"], 0);
    assert_eq!(ann.ask("DELETE", "scheduled/%2F?user=ann").1["messages"], 2);
    assert_eq!(ctl(&broker, "list_scheduled routing_key"), "former\nformer\nbob\nbob\n");
}

#[test]
fn shovel_of_a_deleted_user_runs_and_is_shown_until_an_operator_takes_it_over() {
    let mut broker = start(Options::log());
    for (name, uri) in [("own", "amqp://"), ("login", "amqp://ann:secret@")] {
        let value = json!({"src-uri": uri, "src-queue": name, "dest-uri": uri, "dest-queue": "q"});
        let author = if name == "own" { http(&broker, "ann") } else { broker.http() };
        assert_eq!(
            author.send("PUT", &format!("parameters/shovel/%2F/{name}"), &json!({"value": value})).0,
            201
        );
    }
    assert!(
        losses(&broker, "delete_user ann")
            .ends_with("1 logins of links, 1 owners of links that keep running")
    );
    ctl(&broker, "delete_shovel login; delete_user ann");
    // No message has the number of the deleted user.
    broker.restart();
    add(&broker, "ann");
    eventually(|| {
        (ctl(&broker, "list_links state user user_deleted") == "running\tann\ttrue\n").then_some(())
    });
    assert_eq!(eventually(|| problem(&broker, "orphaned_link"))["user"], "ann");
    ctl(&broker, "resume_link own");
    assert_eq!(problem(&broker, "orphaned_link"), None);
}

#[test]
fn single_message_of_a_deleted_user_is_flagged_even_if_the_name_returns() {
    let broker = start(alone());
    schedule(&broker, "ann", ("", "q"), delayed(HOUR_MS));
    ctl(&broker, "delete_user ann");
    add(&broker, "ann");
    schedule(&broker, "ann", ("", "q"), delayed(2 * HOUR_MS));
    assert_eq!(ctl(&broker, "list_scheduled user_deleted"), "true\nfalse\n");
}
