//! Reading, searching and sending the records of topics.

use posthouse_testkit::kafka::{KafkaPeer, Record};
use posthouse_testkit::{Broker, HttpClient, Options};
use serde_json::{Value, json};

use crate::durability::tiered::{Tier, await_local, keep};
use crate::management::eventually;
use crate::protection::alone;

pub(crate) const SEND: &str = "topics/%2F/t/records";
pub(crate) const READ: &str = "topics/%2F/t/records/read";

fn start(options: Options, partitions: &str) -> (Broker, HttpClient, KafkaPeer) {
    let broker = Broker::start(options.kafka().http());
    broker.ctl(&["add_super_stream", "t", "--partitions", partitions]);
    let (http, kafka) = (broker.http(), KafkaPeer::log_in(broker.kafka_address(), "guest", "guest"));
    (broker, http, kafka)
}

#[track_caller]
pub(crate) fn post(http: &HttpClient, path: &str, body: &Value) -> Value {
    let (status, answer) = http.send("POST", path, body);
    assert_eq!(status, 200, "{body}: {answer}");
    answer
}

#[track_caller]
fn refuses(http: &HttpClient, path: &str, body: &Value, reason: &str) {
    let (status, answer) = http.send("POST", path, body);
    assert!(status == 400 && answer["reason"].to_string().contains(reason), "{body}: {status} {answer}");
}

/// Returns the values of all steps, which are numbers, and checks that the progress adds up.
#[track_caller]
pub(crate) fn values(http: &HttpClient, mut query: Value) -> Vec<i64> {
    let (mut found, mut left) = (Vec::new(), None);
    while left != Some(0) {
        let step = post(http, READ, &query);
        let texts =
            step["records"].as_array().unwrap().iter().map(|row| row["value"]["text"].as_str().unwrap());
        found.extend(texts.map(|text| text.trim().parse::<i64>().unwrap()));
        let [examined, remaining] = ["examined", "remaining"].map(|name| step[name].as_u64().unwrap());
        assert!(left.is_none_or(|left| left == examined + remaining), "{left:?} {examined} {remaining}");
        assert_eq!(step["cursor"].is_null(), remaining == 0);
        (query["cursor"], left) = (step["cursor"].clone(), Some(remaining));
    }
    found
}

fn record(number: i64, bytes: usize) -> Record {
    let (key, headers) =
        (Some(format!("k{}", number % 100).into()), vec![("n".into(), Some(number.to_string().into()))]);
    Record { time_ms: 1_000 + number, key, headers, ..Record::of(&(number.to_string() + &" ".repeat(bytes))) }
}

#[test]
fn compressed_and_tiered_records_are_paged_and_searched_in_both_directions() {
    let tier = Tier::new();
    let (broker, http, mut kafka) = start(tier.of(alone()), "2");
    for first in (0..300).step_by(30) {
        kafka.produce_compressed("t", &Vec::from_iter((first..first + 30).map(|it| record(it, 0)))).unwrap();
    }
    let check = || {
        assert_eq!(values(&http, json!({"count": 70})), Vec::from_iter((0..300).rev()));
        assert_eq!(values(&http, json!({"count": 70, "from": "oldest"})), Vec::from_iter(0..300));
        assert_eq!(values(&http, json!({"from": "298"})), [298, 299]);
        assert_eq!(values(&http, json!({"from": "1970-01-01T00:00:01.297Z"})), [297, 298, 299]);
        assert_eq!(values(&http, json!({"key": "k7", "count": 1})), [207, 107, 7]);
        assert_eq!(values(&http, json!({"value": "99", "from": "100"})), [199, 299]);
        assert_eq!(values(&http, json!({"header": "n=12"})), [12]);
        assert_eq!(broker.ctl(&["browse_queue", "t-0", "--filter", "key=k7", "key"]), "k7\nk7\nk7\n");
    };
    check();
    keep(&broker, 0);
    await_local(&broker, "t-0", 0);
    check();
}

#[test]
fn large_records_behind_small_ones_are_all_found_in_bounded_steps() {
    let (_broker, http, mut kafka) = start(alone(), "1");
    (0..40).for_each(|number| kafka.produce("t", &record(number, 1 << 20)).unwrap());
    kafka.produce_compressed("t", &Vec::from_iter((40..140).map(|it| record(it, 0)))).unwrap();
    assert_eq!(values(&http, json!({"body_bytes": 9, "count": 1_000})), Vec::from_iter((0..140).rev()));
    assert_eq!(values(&http, json!({"key": "k39", "from": "oldest"})), [39, 139]);
    let step = post(&http, READ, &json!({"from": "oldest", "body_bytes": 2 << 20}));
    assert!((1..8).contains(&step["records"].as_array().unwrap().len()));
}

#[test]
fn compacted_topic_needs_keys_and_is_read_across_its_gaps() {
    let (broker, http, mut kafka) = start(alone(), "1");
    let policy = r#"{"stream-cleanup-policy": "compact", "stream-max-compaction-lag-ms": 1}"#;
    broker.ctl(&["set_policy", "compact", "^t", policy, "--apply-to", "streams"]);
    refuses(&http, SEND, &json!({"value": "1"}), "expected a key");
    let numbers = [1].into_iter().chain([100; 500]).chain([200, 2]);
    kafka.produce_compressed("t", &Vec::from_iter(numbers.map(|it| record(it, 0)))).unwrap();
    eventually(|| (values(&http, json!({"count": 1_000})) == [2, 200, 1]).then_some(()));
    assert_eq!(values(&http, json!({"from": "7"})), [200, 2]);
    broker.ctl(&["send_record", "t", "--key", "k\x1b", "--tombstone"]);
    let row = broker.ctl(&["browse_topic", "t", "--count", "1", "key", "notes"]);
    assert!(row.ends_with("\ttombstone\n") && !row.contains('\x1b'), "{row:?}");
}

#[test]
fn keys_choose_the_partitions_of_kafkas_clients_and_mistakes_store_nothing() {
    let (broker, http, mut kafka) = start(alone(), "7");
    for (path, body, reason) in [
        (READ, json!({"from": "1"}), "an offset from 0 to 0"),
        (READ, json!({"from": "2027-02-30"}), "from: expected"),
        (READ, json!({"from": "newest", "follow": true}), "cannot follow"),
        (READ, json!({"cursor": "0.0.9.0.1"}), "cursor"),
        (READ, json!({"count": 0}), "count"),
        (READ, json!({"count": 1, "from": 1}), "from: invalid type"),
        (SEND, json!({"value": "1", "partition": 7}), "a partition from 0 to 6"),
        (SEND, json!({"key": "k"}), "either a value or a tombstone"),
        (SEND, json!({"value": "?", "encoding": "base64"}), "base64"),
    ] {
        refuses(&http, path, &body, reason);
    }
    assert!(values(&http, json!({})).is_empty());
    assert_eq!(http.send("POST", "topics/%2F/missing/records/read", &json!({})).0, 404);
    broker.ctl(&["send_record", "t", "v", "--partition", "0", "--key", "k", "--header", "a=b"]);
    let (key, headers) = (Some("k".into()), vec![("a".into(), Some("b".into()))]);
    assert_eq!(
        Record { time_ms: 0, ..kafka.fetch("t", 0).unwrap() },
        Record { key, headers, ..Record::of("v") }
    );
    // As kafka-python computes them.
    for (key, partition) in
        [("", 2), ("a", 5), ("ab", 0), ("abc", 4), ("abcd", 5), ("customer-42", 1), ("\u{f6}", 1)]
    {
        assert_eq!(post(&http, SEND, &json!({"key": key, "value": ""}))["partition"], partition, "{key}");
    }
}

#[test]
fn sent_records_wait_for_the_users_quota() {
    let (broker, http, _) = start(alone(), "1");
    broker.ctl(&["set_user_limits", "guest", r#"{"max-publish-bytes-per-second": 10000}"#]);
    let began = std::time::Instant::now();
    (0..5).for_each(|_| drop(post(&http, SEND, &json!({"value": "x".repeat(6_000)}))));
    assert!(began.elapsed().as_secs() >= 1);
}

#[test]
fn schemas_encode_and_decode_for_those_who_may_see_them() {
    let (broker, http, _) = start(alone(), "1");
    for (subject, field) in [("t-value", "price"), ("hidden-value", "salary")] {
        let schema = json!({"type": "record", "name": "R", "fields": [{"name": field, "type": "int"}]});
        post(
            &http,
            &format!("registry/%2F/subjects/{subject}/versions"),
            &json!({"schema": schema.to_string()}),
        );
    }
    broker.ctl(&["send_record", "t", r#"{"price": 42}"#, "--schema", "latest"]);
    refuses(&http, SEND, &json!({"value": "{}", "schema": "latest"}), "price");
    broker.ctl(&["send_record", "t", "plain"]);
    broker.ctl(&["send_record", "t", "AAAAAAE=", "--encoding", "base64"]);
    broker.ctl(&["send_record", "t", r#"{"salary": 1}"#, "--schema", "2"]);
    assert_eq!(broker.ctl(&["browse_topic", "t", "--value", ":42", "value"]), "{\"price\":42}\n");
    let notes = broker.ctl(&["browse_topic", "t", "notes"]);
    let marks = notes.lines().map(|note| note.starts_with("value cannot be decoded"));
    assert!(marks.eq([false, true, true, false]), "{notes}");

    crate::shell::dry_runs::ctl(
        &broker,
        "add_user ann pw; set_user_tags ann management; set_permissions ann ^t ^t ^t",
    );
    let ann = HttpClient::new(broker.http_address(), "ann", "pw");
    let all = post(&ann, READ, &json!({})).to_string();
    assert!(all.contains("price") && !all.contains("salary"), "{all}");
    assert!(values(&ann, json!({"value": "salary"})).is_empty());
    refuses(&ann, SEND, &json!({"value": "{}", "schema": "2"}), "the id of a schema");

    let rule = json!({"exchange": "t", "schemas": ["subject:t-value"]});
    assert_eq!(http.send("PUT", "validations/%2F/rule", &rule), (201, Value::Null));
    refuses(&http, SEND, &json!({"value": "plain"}), "t-value");
}
