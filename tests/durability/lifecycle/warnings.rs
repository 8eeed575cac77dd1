//! The warnings of a start about stored settings that acted differently in an earlier release.

use std::sync::Arc;

use posthouse_storage::meta::{MetaOp, MetaStore, MetaTable};
use posthouse_testkit::{Broker, FieldValue, Options, Queue, table, text};

fn start() -> Broker {
    Broker::start(Options::log().standalone("it reads the log of one process"))
}

/// Starts and stops a stopped broker, so that its log is whole. Returns the lines with these words.
fn logged_by_a_start(broker: &mut Broker, words: &str) -> String {
    broker.start_again();
    broker.stop_for_log().lines().filter(|line| line.contains(words)).collect()
}

#[test]
fn first_start_names_limited_subscribers_and_the_rules_of_super_streams() {
    let (mut broker, schema) = (start(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&schema, "{}").unwrap();
    broker.peer().declare(1, &Queue::durable("jms.durable.app.news"));
    for command in [
        "add_vhost other",
        "add_user ann ann",
        "add_user bob bob",
        "set_permissions ann .* .* .*",
        "set_topic_permissions ann amq.topic .* ^public",
        "set_permissions bob .* .* ^jms",
        "set_permissions -p other bob .* .* ^jms",
        "add_super_stream orders",
        &format!("set_schema order --type json {}", schema.path().display()),
        "set_validation wider --exchange orders --schema order",
        "set_validation same --exchange amq.topic --schema order",
    ] {
        broker.ctl(&Vec::from_iter(command.split(' ')));
    }
    broker.stop();
    let fatal = Arc::new(|why: &str| panic!("{why}"));
    let meta = MetaStore::open(&broker.data_dir().join("meta.redb"), fatal).unwrap();
    let forget = |key: &str| MetaOp::Delete { table: MetaTable::System, key: key.into() };
    meta.store(["subscriptions_checked", "validations_checked"].map(forget).into());
    meta.close().unwrap();
    drop(meta);
    let warnings = logged_by_a_start(&mut broker, "check these settings");
    for named in ["its topic ('ann' in '/', 'bob' in '/')", "a partition ('wider' in '/')"] {
        assert!(warnings.contains(named), "{warnings}");
    }
    assert_eq!(logged_by_a_start(&mut broker, "check these settings"), "");
}

#[test]
fn start_names_streams_with_segments_above_half_of_their_limit() {
    let mut broker = start();
    for (name, segment_bytes) in [("coarse", 500_001), ("fine", 500_000)] {
        let arguments = table([
            ("x-queue-type", text("stream")),
            ("x-max-length-bytes", FieldValue::I64(1_000_000)),
            ("x-stream-max-segment-size-bytes", FieldValue::I64(segment_bytes)),
        ]);
        broker.peer().declare(1, &Queue { arguments, ..Queue::durable(name) });
    }
    broker.stop();
    let warnings = logged_by_a_start(&mut broker, "up to a segment more");
    assert!(warnings.contains("coarse") && !warnings.contains("fine"), "{warnings}");
}
