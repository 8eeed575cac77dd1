//! Arguments of declarations that the broker does not know: accepted, stored and listed as in RabbitMQ, and logged once
//! per name, so that a misspelt one is found.

use std::collections::HashSet;

use posthouse_model::errors::Resource;
use posthouse_model::field::FieldTable;
use posthouse_model::sync::Mutex;
use posthouse_model::text::nearest::meant;
use tracing::warn;

/// The arguments with the topic of a subscription's queue. They are known, though they are no settings.
pub const EXCHANGE: &str = "x-subscription-exchange";
/// The argument with the key of a subscription's topic.
pub const KEY: &str = "x-subscription-key";

/// Limit of names that are logged; a client may make up any number of them.
const NAMES_MAX: usize = 1000;

/// Names that were logged.
#[derive(Debug, Default)]
pub struct UnknownArguments(Mutex<HashSet<String>>);

impl UnknownArguments {
    /// Logs the arguments that have no effect and were not logged before, each with the one of the `known` names that
    /// was probably meant.
    pub fn warn(
        &self,
        of: Resource<'_>,
        arguments: &FieldTable,
        has_effect: impl Fn(&str) -> bool,
        known: impl Iterator<Item = &'static str> + Clone,
    ) {
        for (name, _) in
            arguments.0.iter().filter(|(name, _)| !has_effect(name) && name != EXCHANGE && name != KEY)
        {
            if self.is_new(name) {
                // A known name is logged when its value has no effect.
                let nearest = meant(name, known.clone()).filter(|known| *known != name);
                warn!(argument = %name, nearest, "unknown argument of {of} has no effect");
            }
        }
    }

    fn is_new(&self, name: &str) -> bool {
        let mut names = self.0.lock();
        names.len() < NAMES_MAX && names.insert(name.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use crate::vhost::unknown_arguments::*;

    #[test]
    fn unknown_argument_is_logged_once_and_up_to_a_limit() {
        let unknown = UnknownArguments::default();
        assert!(unknown.is_new("x-a") && !unknown.is_new("x-a"));
        let new = (0..2 * NAMES_MAX).filter(|number| unknown.is_new(&number.to_string())).count();
        assert_eq!(new, NAMES_MAX - 1);
    }
}
