//! Compares the names in `docs/reference/metrics.md` with the broker's own metrics.
//!
//! Metrics have no single table, so the page is written by hand. A scrape gives the names that every broker has. Those
//! that need a cluster, a bridge, a backup and so on are read from their modules.

use std::collections::BTreeSet;
use std::fs;

use posthouse_testkit::manual::{Page, codes, in_repository};
use posthouse_testkit::{Broker, Options, free_address, program};

const PREFIX: &str = "posthouse_";

/// The modules that also have RabbitMQ's metrics, or no metrics. Only a scrape tells which prefix their names get.
const SCRAPED: [&str; 9] =
    ["global", "mod", "node", "objects", "queue_details", "queue_lines", "queues", "storage", "text"];

/// The texts in the other modules that look like the name of a metric, but are labels or their values.
const LABELS: [&str; 17] = [
    "bridge",
    "component",
    "database",
    "group",
    "invalid",
    "key",
    "kind",
    "name",
    "partition",
    "result",
    "rule",
    "running",
    "standby",
    "state",
    "topic",
    "valid",
    "vhost",
];

fn scraped() -> BTreeSet<String> {
    let files = tempfile::tempdir().unwrap();
    assert!(
        program().args(["ctl", "make_certificates"]).arg(files.path()).output().unwrap().status.success()
    );
    let options = Options::log()
        .http()
        .standalone("its TLS listener has one address")
        .listen("--amqps", free_address())
        .set("POSTHOUSE__TLS__CERTFILE", files.path().join("server_certificate.pem").display())
        .set("POSTHOUSE__TLS__KEYFILE", files.path().join("server_key.pem").display());
    let broker = Broker::start(options);
    let paths =
        ["metrics", "metrics/per-object", "metrics/detailed?family=queue_rates&family=stream_tiering"];
    let text = paths.map(|path| broker.metrics().text(path).1).concat();
    let names = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    names.filter(|name| name.starts_with(PREFIX)).map(str::to_owned).collect()
}

fn in_modules() -> BTreeSet<String> {
    let is_name = |text: &&str| {
        let is_snake_case = text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
        is_snake_case && !["", PREFIX, "rabbitmq_"].contains(text) && !LABELS.contains(text)
    };
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(in_repository("crates/management/src/metrics")).unwrap() {
        let path = entry.unwrap().path();
        if !SCRAPED.contains(&path.file_stem().unwrap().to_str().unwrap()) {
            let source = fs::read_to_string(path).unwrap();
            let texts = source.split('"').skip(1).step_by(2);
            names.extend(texts.filter(is_name).map(|name| format!("{PREFIX}{name}")));
        }
    }
    names
}

#[test]
fn page_names_the_brokers_own_metrics_and_no_others() {
    let page = Page::read("docs/reference/metrics.md");
    let first_cells = page.text().lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let named = first_cells.flat_map(codes).filter(|name| name.starts_with(PREFIX));
    let (named, existing) = (named.map(str::to_owned).collect::<BTreeSet<_>>(), &scraped() | &in_modules());
    let (missing, unknown) = (&existing - &named, &named - &existing);
    assert!(missing.is_empty(), "docs/reference/metrics.md lacks {missing:?}; a new label belongs in LABELS");
    assert!(
        unknown.is_empty(),
        "docs/reference/metrics.md names {unknown:?}, which the broker does not have"
    );
}
