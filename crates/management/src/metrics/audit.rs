//! Metrics of the audit log, if it is on.

use super::View;
use super::text::{Family, Kind, Text};

pub(super) fn write(text: &mut Text, view: &View) {
    let Some(status) = view.shared.broker.audit().map(|log| log.status()) else { return };
    let before = text.set_prefix("posthouse_");
    for (name, kind, help, value) in [
        (
            "audit_up",
            Kind::Gauge,
            "Whether audit records reach the disk",
            u64::from(status.problem.is_none()),
        ),
        (
            "audit_records_total",
            Kind::Counter,
            "The number of the last audit record on disk",
            status.head.number,
        ),
        (
            "audit_abridged_total",
            Kind::Counter,
            "Events that were recorded without their objects",
            status.abridged,
        ),
    ] {
        text.single(Family { name, kind, help }, &[], value);
    }
    text.set_prefix(before);
}
