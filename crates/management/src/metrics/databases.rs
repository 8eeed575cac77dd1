//! Metrics of databases. In a cluster each is reported by the node that owns it, or by those that find no owner.

use posthouse_admin::databases::{self, DatabaseRow};

use super::View;
use super::text::{Family, Kind, Text};

/// A metric and its value, if that is known.
type Row = (Family, fn(&DatabaseRow) -> Option<f64>);

const METRICS: [Row; 7] = [
    (family("database_up", Kind::Gauge, "Whether the database's queues work"), |row| {
        Some(u8::from(row.state == "running").into())
    }),
    (family("database_commits_total", Kind::Counter, "Transactions of the broker"), |row| {
        Some(row.commits as f64)
    }),
    (
        family("database_commit_lag_seconds", Kind::Gauge, "How long the present transaction has taken"),
        |row| row.commit_lag_ms.map(seconds),
    ),
    (family("database_outbox_lag_seconds", Kind::Gauge, "Age of the first row of the outbox"), |row| {
        row.outbox_lag_ms.map(seconds)
    }),
    (
        family("database_outbox_held_keys", Kind::Gauge, "Exchanges and keys whose rows wait for a queue"),
        |row| Some(row.outbox_held_keys as f64),
    ),
    (
        family("database_outbox_published_total", Kind::Counter, "Rows of the outbox that were published"),
        |row| Some(row.outbox_published as f64),
    ),
    (family("database_outbox_rejected_total", Kind::Counter, "Rows moved to posthouse_rejected"), |row| {
        Some(row.outbox_rejected as f64)
    }),
];

const fn family(name: &'static str, kind: Kind, help: &'static str) -> Family {
    Family { name, kind, help }
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

/// Writes the metrics of the databases, if there is any.
pub(super) fn write(text: &mut Text, view: &View) {
    let mut rows = databases::known(&view.shared.broker);
    rows.retain(|row| !row.owner.is_empty() || !row.problem.is_empty());
    let before = text.set_prefix("posthouse_");
    for (family, read) in METRICS.into_iter().filter(|_| !rows.is_empty()) {
        text.family(family);
        for (row, value) in rows.iter().filter_map(|row| Some((row, read(row)?))) {
            text.value(family.name, &[("database", &row.name)], value);
        }
    }
    text.set_prefix(before);
}
