//! Shovels that an earlier release has stored.

use std::sync::Arc;

use posthouse_storage::meta::{MetaOp, MetaStore, MetaTable};
use posthouse_testkit::{Broker, Options};
use serde_json::json;

use super::set;

#[test]
fn first_start_names_the_shovels_that_may_have_passed_a_weaker_check() {
    let mut broker = Broker::start(Options::log().standalone("it reads the log of one process"));
    let (login, copies) = ("amqp://guest:guest@", json!({"headers": {"BCC": ["c"]}}));
    for (name, more) in [
        ("copies", json!({"dest-queue": "b", "dest-publish-properties": copies})),
        ("default", json!({"dest-exchange": "", "dest-exchange-key": "b"})),
        ("source", json!({"src-queue": "a\n", "dest-queue": "b"})),
        ("target", json!({"dest-queue": "b\r"})),
        ("topic", json!({"dest-exchange": "amq.topic", "dest-exchange-key": "b"})),
        ("plain", json!({"dest-queue": "b"})),
        ("direct", json!({"dest-exchange": "amq.direct", "dest-exchange-key": "b"})),
        ("logins", json!({"src-uri": login, "src-queue": "a\n", "dest-uri": login, "dest-queue": "b\n"})),
    ] {
        let ends = json!({"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://"});
        set(&broker, "shovel", name, ends, &more);
    }
    broker.stop();
    let fatal = Arc::new(|why: &str| panic!("{why}"));
    let meta = MetaStore::open(&broker.data_dir().join("meta.redb"), fatal).unwrap();
    meta.store(vec![MetaOp::Delete { table: MetaTable::System, key: b"shovels_checked".to_vec() }]);
    meta.close().unwrap();
    drop(meta);
    let named =
        "authors ('copies' in '/', 'default' in '/', 'source' in '/', 'target' in '/', 'topic' in '/')";
    for is_first in [true, false] {
        broker.start_again();
        let log = broker.stop_for_log();
        assert_eq!(log.contains(named), is_first, "{log}");
    }
}
