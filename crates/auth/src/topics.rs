//! Topic permissions of one user: patterns on routing keys, per exchange.
//!
//! An exchange without such patterns is open to every user with the plain permissions. A pattern may name `{username}`,
//! `{vhost}` and `{client_id}`, which are replaced by the escaped names.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_model::errors::{BrokerError, Permission, Resource};
use posthouse_model::name::Name;
use posthouse_model::text::pattern;

use crate::permissions::{InvalidPattern, Pattern};

/// The patterns of one user in one virtual host, by exchange.
pub(crate) type Topics = BTreeMap<Name, Arc<TopicPatterns>>;

/// The names that stand for variables in patterns.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Names<'a> {
    pub(crate) user: &'a str,
    pub(crate) vhost: &'a str,
    /// Only MQTT clients have one.
    pub(crate) client_id: Option<&'a str>,
}

impl Names<'_> {
    fn fill(self, text: &str) -> String {
        // Without an identifier it matches nothing.
        let client_id = self.client_id.map_or_else(|| r"[^\s\S]".to_owned(), pattern::escape);
        text.replace("{username}", &pattern::escape(self.user))
            .replace("{vhost}", &pattern::escape(self.vhost))
            .replace("{client_id}", &client_id)
    }
}

/// The two patterns of one exchange.
#[derive(Debug)]
pub(crate) struct TopicPatterns {
    /// Routing keys that may be published.
    pub(crate) write: TopicPattern,
    /// Binding keys that may be bound.
    pub(crate) read: TopicPattern,
}

/// A pattern on keys.
#[derive(Debug)]
pub(crate) struct TopicPattern {
    /// As it was given.
    pub(crate) text: String,
    filled: Pattern,
}

impl TopicPatterns {
    /// Compiles both.
    pub(crate) fn new(names: Names<'_>, write: &str, read: &str) -> Result<Self, InvalidPattern> {
        let compile = |permission, text: &str| {
            let filled = Pattern::new(permission, &names.fill(text))?;
            Ok(TopicPattern { text: text.to_owned(), filled })
        };
        Ok(Self { write: compile(Permission::Write, write)?, read: compile(Permission::Read, read)? })
    }

    /// The same patterns with other names; none where they have no variables.
    pub(crate) fn filled_with(&self, names: Names<'_>) -> Option<Self> {
        let has_variables = [&self.write, &self.read].iter().any(|pattern| pattern.text.contains('{'));
        if !has_variables {
            return None;
        }
        // A pattern that is too large with these names matches nothing.
        let filled = Self::new(names, &self.write.text, &self.read.text);
        filled.or_else(|_| Self::new(names, "", "")).ok()
    }

    /// Returns whether some keys may be refused. That a pattern matches `#` says nothing of other keys.
    pub(crate) fn limit_keys(&self, permission: Permission) -> bool {
        let pattern = if permission == Permission::Write { &self.write } else { &self.read };
        let body = pattern.text.trim_start_matches('^').trim_end_matches('$');
        !matches!(body, ".*" | ".+" | "(.*)" | "(.+)")
    }

    /// Refuses a key that the user may not publish or bind.
    pub(crate) fn check(
        &self,
        permission: Permission,
        key: &str,
        exchange: Resource<'_>,
        user: &str,
    ) -> Result<(), BrokerError> {
        let pattern = if permission == Permission::Write { &self.write } else { &self.read };
        if pattern.filled.matches(key) {
            return Ok(());
        }
        Err(BrokerError::TopicAccessRefused {
            permission,
            key: key.to_owned(),
            exchange: exchange.into(),
            user: user.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(write: &str, key: &str) -> bool {
        let names = Names { user: "a.b", vhost: "/", client_id: None };
        let patterns = TopicPatterns::new(names, write, "").unwrap();
        patterns.check(Permission::Write, key, Resource::exchange("/", "e"), "a.b").is_ok()
    }

    #[test]
    fn variables_in_topic_patterns_match_the_names_literally() {
        for (pattern, key, expected) in [
            ("^{username}\\.", "a.b.x", true),
            ("^{username}\\.", "aXb.x", false),
            ("^{vhost}$", "/", true),
            ("{client_id}", "{client_id}", false),
            ("", "", true),
            ("", "x", false),
            (".*", "x", true),
        ] {
            assert_eq!(allows(pattern, key), expected, "{pattern} {key}");
        }
    }

    #[test]
    fn refusals_name_the_key() {
        let names = Names { user: "u", vhost: "/", client_id: None };
        let patterns = TopicPatterns::new(names, ".*", "^r").unwrap();
        let exchange = Resource::exchange("/", "amq.topic");
        assert_eq!(patterns.check(Permission::Read, "r1", exchange, "u"), Ok(()));
        assert_eq!(
            patterns.check(Permission::Read, "zzz", exchange, "u").unwrap_err().to_string(),
            "read access to topic 'zzz' in exchange 'amq.topic' in vhost '/' refused for user 'u'"
        );
        assert!(TopicPatterns::new(names, "(", "").is_err());
    }
}
