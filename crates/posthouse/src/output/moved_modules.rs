//! Log filters and log lines name modules. Code that has moved keeps the name that it had in a release, because
//! operators' filters and alerts match on that name.

/// The path of a module in a release, and its path today.
const MOVED: &[(&str, &str)] = &[
    ("posthouse_node::actions::drain", "posthouse_upkeep::drain"),
    ("posthouse_node::backup", "posthouse_admin::backup"),
    ("posthouse_node::cluster::balancing", "posthouse_upkeep::balancing"),
    ("posthouse_node::cluster::converting::filling", "posthouse_upkeep::filling"),
    ("posthouse_node::cluster::moves", "posthouse_node::cluster::moving"),
    ("posthouse_node::cluster::moves", "posthouse_upkeep::moves"),
    ("posthouse_node::cluster::replicated::copying", "posthouse_upkeep::copying"),
    ("posthouse_node::cluster::replicated::resizing", "posthouse_upkeep::resizing"),
    ("posthouse_node::database", "posthouse_vhosts::database"),
    ("posthouse_node::database::keeper", "posthouse_databases::keeper"),
    ("posthouse_node::database::loading", "posthouse_databases::loading"),
    ("posthouse_node::database::outbox", "posthouse_databases::outbox"),
    ("posthouse_node::lifecycle::encryption", "posthouse_runtime::encryption"),
    ("posthouse_node::lifecycle::start::restore", "posthouse_vhosts::queue::segments"),
    ("posthouse_node::lifecycle::warnings", "posthouse_runtime::warnings"),
    ("posthouse_node::links", "posthouse_link_plans"),
    ("posthouse_node::log::uploading", "posthouse_tiering::uploading"),
    ("posthouse_node::monitoring::events", "posthouse_vhosts::monitoring::events"),
    ("posthouse_node::monitoring::statistics", "posthouse_statistics"),
    ("posthouse_node::queue", "posthouse_vhosts::queue"),
    ("posthouse_node::repair", "posthouse_upkeep::repair"),
    ("posthouse_node::tiering", "posthouse_tiering"),
    ("posthouse_node::tiering::settings", "posthouse_node::broker::untiered"),
    ("posthouse_node::vhost", "posthouse_vhosts::vhost"),
    ("posthouse_server::amqp", "posthouse_amqp_server"),
    ("posthouse_server::amqp10", "posthouse_amqp10_server"),
    ("posthouse_server::kafka", "posthouse_kafka_server"),
    ("posthouse_server::mqtt", "posthouse_mqtt_server"),
    ("posthouse_server::net", "posthouse_net"),
    ("posthouse_server::stomp", "posthouse_stomp_server"),
    ("posthouse_server::stream", "posthouse_stream_server"),
];

/// Returns the filter with further directives for today's paths of the modules that it selects.
pub(super) fn follow(filter: &str) -> String {
    let mut added = Vec::new();
    for directive in filter.split(',').map(str::trim) {
        // A directive applies to every path that begins with its target.
        let (target, rest) = directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()));
        for (old, new) in MOVED {
            let inner = match target.strip_prefix(old) {
                Some(inner) if inner.starts_with(':') => inner,
                _ if old.starts_with(target) && !new.starts_with(target) => "",
                _ => continue,
            };
            // The last directive for a path counts, so that of the longest target must come last.
            let place = added.partition_point(|(length, _)| *length <= target.len());
            added.insert(place, (target.len(), format!("{new}{inner}{rest},")));
        }
    }
    added.into_iter().map(|(_, directive)| directive).collect::<String>() + filter
}

/// A module that has moved.
#[derive(Clone, Copy)]
pub(super) struct Moved {
    old: &'static str,
    new: &'static str,
}

impl Moved {
    /// Finds the innermost moved module that contains the target of an event.
    pub(super) fn of(target: &str) -> Option<Self> {
        let contains =
            |new: &str| target.strip_prefix(new).is_some_and(|rest| rest.is_empty() || rest.starts_with(':'));
        let &(old, new) = MOVED.iter().filter(|(_, new)| contains(new)).max_by_key(|(_, new)| new.len())?;
        Some(Self { old, new })
    }

    /// Returns a line of this module with the old name. The target precedes the message in text, and follows it in
    /// JSON.
    pub(super) fn rename_in(self, line: &str) -> String {
        let key = if line.starts_with('{') { r#""target":""# } else { "" };
        line.replacen(&format!("{key}{}", self.new), &format!("{key}{}", self.old), 1)
    }
}

#[cfg(test)]
mod tests {
    use super::{Moved, follow};
    use crate::output::logging::parse;

    #[test]
    fn lines_name_the_module_of_earlier_releases_and_keep_their_message() {
        let moved = Moved::of("posthouse_net::accepted").unwrap();
        assert_eq!(
            moved.rename_in("WARN posthouse_net::accepted: user=posthouse_net"),
            "WARN posthouse_server::net::accepted: user=posthouse_net"
        );
        assert_eq!(
            moved.rename_in(r#"{"user":"posthouse_net","target":"posthouse_net::accepted"}"#),
            r#"{"user":"posthouse_net","target":"posthouse_server::net::accepted"}"#
        );
        assert_eq!(Moved::of("posthouse_tiering::uploading").unwrap().old, "posthouse_node::log::uploading");
        assert!(Moved::of("posthouse_network").is_none());
    }

    #[test]
    fn filters_of_earlier_releases_select_the_same_code() {
        for (filter, expected) in [
            ("info,posthouse_node=debug", "posthouse_upkeep::repair=debug"),
            ("posthouse_node::queue::paging=warn", "posthouse_vhosts::queue::paging=warn"),
            ("info, posthouse_server=debug", "posthouse_net=debug"),
            ("posthouse_server::mqtt::bridge", "posthouse_mqtt_server::bridge=trace"),
            ("posthouse_server::amqp=warn", "posthouse_amqp10_server=warn"),
            ("posthouse_server::mqtt=off,posthouse_server=debug", "posthouse_mqtt_server=off"),
            ("posthouse_net=warn,posthouse_server=debug", "posthouse_net=warn"),
        ] {
            let directives = parse(&follow(filter)).unwrap().to_string();
            assert!(directives.split(',').any(|directive| directive == expected), "{filter}: {directives}");
        }
        assert_eq!(follow("info,posthouse=debug,hyper=off"), "info,posthouse=debug,hyper=off");
    }
}
