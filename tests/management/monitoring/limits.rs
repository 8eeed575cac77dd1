//! Operators hear of a limit before it refuses anybody, and watching costs little memory.

use posthouse_testkit::kafka::{ApiKey, KafkaPeer, read_partition};
use posthouse_testkit::{Broker, HttpClient, Options};
use serde_json::{Value, json};

use crate::management::eventually;

/// The virtual host, kind and percentage of each limit on the overview.
pub(crate) fn near(http: &HttpClient) -> Value {
    let problems = http.get("problems");
    let limits = problems.as_array().unwrap().iter().filter(|row| row["problem"] == "limit");
    limits.map(|row| json!([row["vhost"], row["kind"], row["percent"]])).collect()
}

fn scrape(broker: &Broker, path: &str) -> String {
    HttpClient::stranger(broker.metrics_address()).text(path).1
}

#[test]
fn limit_is_reported_from_80_percent_to_those_who_see_its_virtual_host() {
    let options = Options::memory().http().standalone("it reads the log of one node");
    let broker = Broker::start(options.set("POSTHOUSE__LIMITS__VHOSTS", 2));
    let http = broker.http();
    http.send("PUT", "vhosts/shop", &json!({}));
    http.send("PUT", "users/ann", &json!({"password": "a password", "tags": "management"}));
    http.send("PUT", "vhost-limits/shop/max-queues", &json!({"value": 5}));
    let declare =
        |name| assert_eq!(http.send("PUT", &format!("queues/shop/{name}"), &json!({"durable": true})).0, 201);
    (0..3).for_each(declare);
    eventually(|| {
        broker.ctl(&["list_limits", "vhost", "kind", "percent"]).contains("shop\tqueues\t60").then_some(())
    });
    eventually(|| (near(&http) == json!([[null, "vhosts", 100]])).then_some(()));

    declare(3);
    eventually(|| broker.log().contains("limit of queues is 80% used").then_some(()));
    assert_eq!(near(&http), json!([[null, "vhosts", 100], ["shop", "queues", 80]]));
    assert!(
        scrape(&broker, "metrics")
            .contains("posthouse_limit_used_ratio{vhost=\"shop\",kind=\"queues\"} 0.8\n")
    );

    let ann = HttpClient::new(broker.http_address(), "ann", "a password");
    assert_eq!((near(&ann), ann.get("limits")), (json!([]), json!([])));
    broker.ctl(&["set_permissions", "-p", "shop", "ann", "", "", ""]);
    assert_eq!(near(&ann), json!([["shop", "queues", 80]]));
    assert_eq!(ann.get("limits")[0]["vhost"], "shop");

    broker.ctl(&["delete_vhost", "shop"]);
    eventually(|| (near(&http) == json!([])).then_some(()));
    assert!(!scrape(&broker, "metrics/per-object").contains("\"shop\""));
}

#[test]
fn scrape_does_not_hold_all_partitions_of_all_groups() {
    const GROUPS: usize = 300;
    const PARTITIONS: usize = 200;
    let mut broker = Broker::start(Options::log().http().kafka());
    let topic = "t".repeat(200);
    let created = broker.http().send(
        "PUT",
        &format!("stream/super-streams/%2F/{topic}"),
        &json!({"partitions": PARTITIONS}),
    );
    assert!(created.0 < 300, "{created:?}");
    let mut peer = KafkaPeer::log_in(broker.kafka_address(), "guest", "guest");
    for group in (0..GROUPS).map(|number| format!("{number:0200}")) {
        assert_eq!(
            peer.call((ApiKey::FindCoordinator, 0), |request| request.string(&group), |answer| answer.i16()),
            0
        );
        let code = peer.call(
            (ApiKey::OffsetCommit, 0),
            |request| {
                let request = request.string(&group).i32(1).string(&topic).i32(PARTITIONS as i32);
                (0..PARTITIONS as i32).fold(request, |request, index| request.i32(index).i64(0).string(""))
            },
            read_partition,
        );
        assert_eq!(code, 0);
    }
    let before = broker.process().peak_anonymous_bytes();
    let text = scrape(&broker, "metrics/per-object");
    for (name, series) in [("members", GROUPS), ("lag", GROUPS), ("partition_lag", GROUPS * PARTITIONS)] {
        let start = format!("posthouse_consumer_group_{name}{{");
        assert_eq!(text.lines().filter(|line| line.starts_with(&start)).count(), series);
    }
    let grown = broker.process().peak_anonymous_bytes().saturating_sub(before);
    assert!(grown < text.len() as u64 / 2, "{grown} bytes for a text of {}", text.len());
}
