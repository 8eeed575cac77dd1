//! Shovels that an earlier release has stored.

use std::sync::Arc;

use posthouse_storage::meta::{MetaOp, MetaStore, MetaTable};
use posthouse_testkit::{Broker, Options};
use serde_json::{Value, json};

use super::amqp10::ends;
use super::{await_links, links, set};
use crate::management::eventually;

/// Waits until the shovels run or are held, and returns the names of the held ones.
fn held(broker: &Broker) -> Vec<String> {
    let is_settled =
        |link: &Value| link["state"] == "running" || link["error"].to_string().contains("review it");
    let mut all =
        eventually(|| Some(links(broker)).filter(|all| all.len() == 10 && all.iter().all(is_settled)));
    all.retain(|link| link["state"] == "down");
    all.iter().map(|link| link["name"].as_str().unwrap().to_owned()).collect()
}

fn restart_without_approvals(broker: &mut Broker) {
    broker.stop();
    let (fatal, table) = (Arc::new(|why: &str| panic!("{why}")), MetaTable::Parameters);
    let meta = MetaStore::open(&broker.data_dir().join("meta.redb"), fatal).unwrap();
    let keys = meta.scan(table).unwrap().into_iter().map(|(key, _)| key);
    let approvals = keys.filter(|key| String::from_utf8_lossy(key).contains("approval"));
    meta.store(approvals.map(|key| MetaOp::Delete { table, key }).collect());
    meta.close().unwrap();
    drop(meta);
    broker.start_again();
}

#[test]
fn shovel_is_held_only_if_a_policy_maker_may_have_passed_the_weaker_check() {
    let mut broker = Broker::start(Options::log().http().standalone("it changes the files of one process"));
    let (login, copies) = ("amqp://guest:guest@", json!({"headers": {"BCC": ["c"]}}));
    for (name, more) in [
        ("copies", json!({"dest-queue": "b", "dest-publish-properties": copies})),
        ("default", json!({"dest-exchange": "", "dest-exchange-key": "b"})),
        ("source", json!({"src-queue": "sec\nret", "dest-queue": "b"})),
        ("target", json!({"dest-queue": "sec\rret"})),
        ("topic", json!({"dest-exchange": "amq.topic", "dest-exchange-key": "ann"})),
        ("foreign key", json!({"dest-exchange": "amq.topic", "dest-exchange-key": "bob"})),
        (
            "foreign source",
            json!({"src-queue": "secret", "dest-exchange": "amq.topic", "dest-exchange-key": "ann"}),
        ),
        ("plain", json!({"dest-queue": "b"})),
        ("direct", json!({"dest-exchange": "amq.direct", "dest-exchange-key": "b"})),
        ("logins", json!({"src-uri": login, "src-queue": "a\n", "dest-uri": login, "dest-queue": "b\n"})),
    ] {
        let ends = json!({"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://"});
        set(&broker, "shovel", name, ends, &more);
    }
    restart_without_approvals(&mut broker);
    assert!(held(&broker).is_empty(), "there is no policy maker");

    broker.ctl(&["add_user", "ann", "secret"]);
    broker.ctl(&["set_user_tags", "ann", "policymaker"]);
    broker.ctl(&["set_permissions", "ann", "^(?!secret)", "^(?!secret)", "^(?!secret)"]);
    broker.ctl(&["set_topic_permissions", "ann", "amq.topic", "^ann", "^ann"]);
    assert_eq!(broker.stop_for_log().matches("review this shovel").count(), 7);
    broker.start_again();
    assert!(held(&broker).is_empty(), "the policy maker came later");

    restart_without_approvals(&mut broker);
    assert_eq!(held(&broker), ["copies", "default", "source", "target", "topic"]);
    let problems = || broker.http().get("problems").to_string();
    eventually(|| problems().contains("review it").then_some(()));
    broker.ctl(&["resume_link", "topic"]);
    broker.stop();
    broker.start_again();
    assert_eq!(held(&broker), ["copies", "default", "source", "target"]);
    let ends = json!({"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://"});
    set(&broker, "shovel", "target", ends, &json!({"dest-queue": "b"}));
    eventually(|| (held(&broker) == ["copies", "default", "source"]).then_some(()));
}

#[test]
fn imported_shovel_of_amqp_1_0_does_not_start_by_the_upgrade() {
    let mut broker = Broker::start(Options::log().http().standalone("it changes the files of one process"));
    set(&broker, "shovel", "s", ends(["amqp://", "queue://a"], ["amqp://", "b"]), &json!({}));
    restart_without_approvals(&mut broker);
    await_links(&broker, 1, "paused");
    broker.ctl(&["resume_link", "s"]);
    await_links(&broker, 1, "running");
}
