//! Metrics of backups, of standbys, of scrubbing and of encryption at rest, if the node has any.

use posthouse_runtime::encryption;
use posthouse_upkeep::repair::scrub;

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
const FAILING: Family = Family {
    name: "backup_failing",
    kind: Kind::Gauge,
    help: "1 from a failed backup until the next whole one",
};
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
const LAST_PASS: Family = Family {
    name: "scrub_last_pass_timestamp_seconds",
    kind: Kind::Gauge,
    help: "When the last pass over all stored data ended, 0 if none has since the start",
};
const SCRUBBED: Family =
    Family { name: "scrub_bytes_total", kind: Kind::Counter, help: "Bytes that scrubbing has verified" };
const REPAIRS: Family =
    Family { name: "storage_repairs_total", kind: Kind::Counter, help: "Damage repaired without a loss" };
const DAMAGED: Family =
    Family { name: "storage_damaged_blocks", kind: Kind::Gauge, help: "Blocks that are not repaired yet" };

pub(super) fn write(text: &mut Text, view: &View) {
    let (backups, before) = (&view.shared.facts.backups, text.set_prefix("posthouse_"));
    if backups.every().is_some() || backups.last_success_ms() + backups.failures() > 0 {
        let every = backups.every().map(|every| (INTERVAL, every.as_secs_f64()));
        let all = [
            (LAST_SUCCESS, (backups.last_success_ms() / 1000) as f64),
            (FAILURES, backups.failures() as f64),
            (FAILING, f64::from(backups.health().failure.is_some())),
        ];
        for (family, value) in all.into_iter().chain(every) {
            text.family(family);
            text.value(family.name, &[], value);
        }
    }
    if view.shared.broker.wal().is_some() {
        let row = scrub::own_row(&view.shared.broker, &view.shared.facts.parts.repairs);
        let values =
            [row.last_pass_at.unwrap_or(0) / 1000, row.scrubbed_bytes, row.repairs, row.damaged_blocks];
        for (family, value) in [LAST_PASS, SCRUBBED, REPAIRS, DAMAGED].into_iter().zip(values) {
            text.family(family);
            text.value(family.name, &[], value as f64);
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
        for row in encryption::own_rows(&view.shared.broker, view.shared.facts.parts.objects()) {
            text.value(
                KEY_BYTES.name,
                &[("key", &row.key), ("state", &row.state)],
                row.bytes.unwrap_or(0) as f64,
            );
        }
    }
    text.set_prefix(before);
}
