//! Metrics of backups, of standbys and of encryption at rest, if the node has any.

use posthouse_node::lifecycle::encryption;

use super::View;
use super::text::{Family, Kind, Text};

const LAST_SUCCESS: Family = Family {
    name: "backup_last_success_timestamp_seconds",
    kind: Kind::Gauge,
    help: "When the last whole backup began, 0 if none is known",
};
const INTERVAL: Family =
    Family { name: "backup_interval_seconds", kind: Kind::Gauge, help: "Time between scheduled backups" };
const FAILURES: Family =
    Family { name: "backup_failures_total", kind: Kind::Counter, help: "Backups that failed" };
const STANDBY_LAG: Family = Family {
    name: "standby_lag_seconds",
    kind: Kind::Gauge,
    help: "Age of what a standby has, at most; +Inf before its first copy is complete",
};
const KEY_BYTES: Family = Family {
    name: "encryption_bytes",
    kind: Kind::Gauge,
    help: "Bytes of files under a key, or in the clear",
};

pub(super) fn write(text: &mut Text, view: &View) {
    let (backups, before) = (&view.shared.facts.backups, text.set_prefix("posthouse_"));
    if backups.every().is_some() || backups.last_success_ms() + backups.failures() > 0 {
        let every = backups.every().map(|every| (INTERVAL, every.as_secs_f64()));
        let all = [
            (LAST_SUCCESS, (backups.last_success_ms() / 1000) as f64),
            (FAILURES, backups.failures() as f64),
        ];
        for (family, value) in all.into_iter().chain(every) {
            text.family(family);
            text.value(family.name, &[], value);
        }
    }
    let standbys = backups.feeds().list();
    if !standbys.is_empty() {
        text.family(STANDBY_LAG);
        for row in standbys {
            text.value(STANDBY_LAG.name, &[("standby", &row.name)], row.lag_seconds.unwrap_or(f64::INFINITY));
        }
    }
    if view.shared.broker.is_encrypted() {
        text.family(KEY_BYTES);
        for row in encryption::own_rows(&view.shared.broker) {
            text.value(
                KEY_BYTES.name,
                &[("key", &row.key), ("state", &row.state)],
                row.bytes.unwrap_or(0) as f64,
            );
        }
    }
    text.set_prefix(before);
}
