//! Metrics of what this node keeps, by virtual host and kind.

use std::sync::Arc;

use posthouse_admin::listings::limits::{LimitRow, of_node};

use super::View;
use super::parts::of_each;
use super::text::{Family, Kind};
use crate::http::response::body::Parts;

type Read = fn(&LimitRow) -> Option<f64>;

const METRICS: [(&str, Kind, &str, Read); 5] = [
    ("limit_objects", Kind::Gauge, "Things of a kind that are kept", |row| Some(row.count? as f64)),
    ("limit_memory_bytes", Kind::Gauge, "Memory of the things of a kind", |row| Some(row.bytes? as f64)),
    ("limit_used_ratio", Kind::Gauge, "Used part of the fullest limit of a kind", |row| {
        Some(row.used? as f64 / row.limit?.max(1) as f64)
    }),
    ("limit_refused_total", Kind::Counter, "Refusals at a limit", |row| Some(row.refused? as f64)),
    ("limit_forgotten_total", Kind::Counter, "Things that were forgotten early at a limit", |row| {
        row.count.map(|_| row.forgotten as f64)
    }),
];

/// Writes the metrics of the kinds that are in use.
pub(super) fn parts(view: &View) -> Parts {
    let rows = Arc::new(of_node(&view.shared.broker));
    Box::new(METRICS.into_iter().flat_map(move |(name, kind, help, read)| {
        of_each("posthouse_", Family { name, kind, help }, &rows, move |text, row| {
            if let Some(value) = read(row) {
                text.value(
                    name,
                    &[("vhost", row.vhost.as_deref().unwrap_or_default()), ("kind", &row.kind)],
                    value,
                );
            }
        })
    }))
}
