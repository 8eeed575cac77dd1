//! The overview of a cluster: the past of its charts, and the problems of backups.

use std::net::TcpListener;

use posthouse_testkit::{Broker, HttpClient, Queue};
use serde_json::{Value, json};

use crate::cluster::{Cluster, name};
use crate::management::eventually;
use crate::protection::{Vault, send};

/// Messages in queues, messages published, and open connections.
type Point = [u64; 3];

/// The points of the charts with their times, latest first.
fn chart(http: &HttpClient) -> Vec<(u64, Point)> {
    let overview = http.get("overview?lengths_age=600&lengths_incr=1&msg_rates_age=600&msg_rates_incr=1");
    let read = |path: &str, at: usize, field: &str| {
        overview.pointer(&format!("/{path}_details/samples/{at}/{field}"))?.as_u64()
    };
    let point = |at| {
        let sample = |path| read(path, at, "sample");
        let open = sample("churn_rates/connection_created")? - sample("churn_rates/connection_closed")?;
        let point = [sample("queue_totals/messages")?, sample("message_stats/publish")?, open];
        Some((read("queue_totals/messages", at, "timestamp")?, point))
    };
    (0..).map_while(point).collect()
}

/// Waits until the charts have ended in this point for long enough that thinning keeps it. Returns a time within that.
fn settled(http: &HttpClient, expected: Point) -> u64 {
    eventually(|| {
        let chart = chart(http);
        chart.get(..7)?.iter().all(|(_, point)| *point == expected).then(|| chart[3].0)
    })
}

fn user(node: &Broker, name: &str) -> HttpClient {
    HttpClient::new(node.http_address(), name, "a password")
}

/// Adds a user that is called like its tag.
fn add_user(node: &Broker, tag: &str) {
    node.ctl(&["add_user", tag, "a password"]);
    node.ctl(&["set_user_tags", tag, tag]);
}

#[test]
fn charts_keep_their_past_when_a_node_dies_and_returns() {
    let mut cluster = Cluster::start();
    let nodes = &mut cluster.nodes;
    nodes[0].ctl(&["add_vhost", "other"]);
    for (tag, vhost) in [("management", "/"), ("policymaker", "other")] {
        add_user(&nodes[0], tag);
        nodes[0].ctl(&["set_permissions", "-p", vhost, tag, "", "", ""]);
    }
    let mut peer = nodes[2].peer();
    peer.declare(1, &Queue::durable("q"));
    send(&nodes[2], "q", ["m"; 3]);
    let alive = (settled(&nodes[0].http(), [3, 3, 1]), [3, 3, 1]);
    nodes[2].kill();
    assert!(chart(&user(&nodes[1], "management")).contains(&alive));
    assert!(chart(&user(&nodes[1], "policymaker")).contains(&(alive.0, [0, 0, 1])));
    let vhost = nodes[1].http().get("vhosts/%2F?lengths_age=60&lengths_incr=1");
    let samples = vhost["messages_details"]["samples"].as_array().unwrap();
    assert!(samples.contains(&json!({"timestamp": alive.0, "sample": 3})), "{samples:?}");

    let dead = (settled(&nodes[0].http(), [0, 3, 0]), [0, 3, 0]);
    nodes[2].start_again();
    for node in nodes {
        let is_back = |chart: &Vec<(u64, Point)>| chart.first().is_some_and(|(_, point)| *point == [3, 3, 0]);
        let chart = eventually(|| Some(chart(&node.http())).filter(is_back));
        assert!(chart.contains(&alive) && chart.contains(&dead), "{alive:?} {dead:?} {chart:?}");
    }
}

fn backup_problem(http: &HttpClient, node: usize) -> Option<Value> {
    let problems = http.get("problems");
    problems.as_array()?.iter().find(|it| it["problem"] == "backup" && it["node"] == name(node)).cloned()
}

#[test]
fn failing_and_hanging_backups_are_problems_on_another_node() {
    let (vault, silent) = (Vault::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let cluster = Cluster::start_nodes(3, |node, options| match node {
        0 => options,
        1 => options.set("POSTHOUSE__BACKUP__TO", vault.target()),
        _ => options
            .set("POSTHOUSE__BACKUP__TO", "s3://backups/prod")
            .set("POSTHOUSE__BACKUP__EVERY", "1s")
            .set("POSTHOUSE__S3__ENDPOINT", format!("http://{}", silent.local_addr().unwrap()))
            .set("AWS_ACCESS_KEY_ID", "a")
            .set("AWS_SECRET_ACCESS_KEY", "b"),
    });
    let (first, http) = (&cluster.nodes[0], cluster.nodes[0].http());
    let [watcher, tenant] = ["monitoring", "management"].map(|tag| {
        add_user(first, tag);
        user(first, tag)
    });
    let running = |node| format!("backups/{}/running", name(node));
    let begin = |http: &HttpClient, node| http.ask("PUT", &running(node)).0;
    let has_metric = |line| cluster.nodes[1].http().page("metrics").2.contains(line);
    assert_eq!([begin(&watcher, 1), begin(&http, 0), begin(&http, 7)], [401, 400, 404]);
    assert_eq!([&watcher, &http].map(|http| http.ask("DELETE", &running(1)).0), [401, 404]);
    assert_eq!(["backups", "encryption"].map(|path| tenant.ask("GET", path).0), [401; 2]);

    std::fs::write(vault.target(), "a file is no directory").unwrap();
    first.ctl_refused(&["backup", &vault.target()]);
    assert_eq!(backup_problem(&watcher, 0), None, "that node has never used the target");
    assert_eq!(begin(&http, 1), 204);
    assert_eq!(eventually(|| backup_problem(&watcher, 1))["state"], "failing");
    assert_eq!(eventually(|| backup_problem(&watcher, 2))["state"], "overdue");
    assert_eq!([1, 2].map(|node| backup_problem(&tenant, node)), [None, None]);
    assert!(has_metric("\nposthouse_backup_failing 1\n"));

    std::fs::remove_file(vault.target()).unwrap();
    assert_eq!(begin(&http, 1), 204);
    let row =
        eventually(|| Some(watcher.get("backups")[1].take()).filter(|it| it["last_success_at"].is_u64()));
    assert_eq!([0, 1].map(|at| row["latest"][at]["state"].clone()), ["failed", "done"]);
    assert_eq!(row["last_success_at"], row["latest"][1]["began_at"]);
    assert_eq!(backup_problem(&watcher, 1), None);
    assert!(has_metric("\nposthouse_backup_failing 0\n"));
}

#[test]
fn backup_by_another_node_ends_a_failure() {
    let vault = Vault::new();
    let cluster = Cluster::start_nodes(3, |_, options| options.set("POSTHOUSE__BACKUP__TO", vault.target()));
    let http = cluster.nodes[0].http();
    std::fs::write(vault.target(), "a file is no directory").unwrap();
    cluster.nodes[1].ctl_refused(&["backup"]);
    eventually(|| backup_problem(&http, 1));
    std::fs::remove_file(vault.target()).unwrap();
    cluster.nodes[0].ctl(&["backup"]);
    eventually(|| backup_problem(&http, 1).is_none().then_some(()));
}
