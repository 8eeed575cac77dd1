//! Metrics of the shovels and upstreams whose links this node runs.

use posthouse_link_plans::status::LinkRow;

use super::View;
use super::text::{Family, Kind, Text};

/// A metric, and one link's part of it.
type Row = (Family, fn(&LinkRow) -> u64);

const METRICS: [Row; 6] = [
    (Family { name: "links", kind: Kind::Gauge, help: "Links of a shovel or an upstream" }, |_| 1),
    (
        Family { name: "links_broken", kind: Kind::Gauge, help: "Those that neither run nor are paused" },
        |link| link.is_broken().into(),
    ),
    (
        Family {
            name: "link_lag_messages",
            kind: Kind::Gauge,
            help: "Messages that wait at the sources that answer",
        },
        |link| link.lag.unwrap_or(0),
    ),
    (
        Family {
            name: "link_forwarded_total",
            kind: Kind::Counter,
            help: "Messages that destinations have confirmed",
        },
        |link| link.forwarded,
    ),
    (
        Family {
            name: "link_unroutable_total",
            kind: Kind::Counter,
            help: "Those of them that no queue has taken",
        },
        |link| link.unroutable,
    ),
    (
        Family {
            name: "link_refused_total",
            kind: Kind::Counter,
            help: "Messages that destinations can never take, and that were set aside",
        },
        |link| link.refused,
    ),
];

/// Writes them, if there are any.
pub(super) fn write(text: &mut Text, view: &View) {
    fn labels(row: &LinkRow) -> [(&'static str, &str); 3] {
        [("vhost", &row.link.vhost), ("component", &row.link.component), ("name", &row.link.name)]
    }
    let links = view.shared.facts.parts.links.list();
    if links.is_empty() {
        return;
    }
    text.set_prefix("posthouse_");
    for (family, read) in METRICS {
        text.family(family);
        for of_one in links.chunk_by(|one, other| labels(one) == labels(other)) {
            text.value(family.name, &labels(&of_one[0]), of_one.iter().map(read).sum::<u64>());
        }
    }
    text.set_prefix("rabbitmq_");
}
