//! Metrics of validation rules.

use super::View;
use super::text::{Family, Kind, Text};

const MESSAGES: Family = Family {
    name: "validation_messages_total",
    kind: Kind::Counter,
    help: "Messages that a rule has checked on this node",
};

/// Writes the counts of each rule, if there is any.
pub(super) fn write(text: &mut Text, view: &View) {
    let vhosts = view.shared.broker.vhosts().list();
    let rules =
        vhosts.iter().flat_map(|vhost| vhost.validation().rules().into_iter().map(move |rule| (vhost, rule)));
    let before = text.set_prefix("posthouse_");
    for (position, (vhost, rule)) in rules.enumerate() {
        if position == 0 {
            text.family(MESSAGES);
        }
        for (result, count) in [("valid", rule.valid()), ("invalid", rule.invalid())] {
            text.value(
                MESSAGES.name,
                &[("vhost", vhost.name()), ("rule", &rule.name), ("result", result)],
                count,
            );
        }
    }
    text.set_prefix(before);
}
