//! Runtime parameters other than policies and limits: schemas, validation rules, and those that are only stored.

use posthouse_schema::rule::Rule;
use serde_json::Value;
use tracing::warn;

use super::VirtualHost;
use super::validation::{SCHEMA, VALIDATION, Validation};

impl VirtualHost {
    /// Its schemas and validation rules.
    pub fn validation(&self) -> &Validation {
        &self.validation
    }

    /// Whether it has this parameter.
    pub fn has_parameter(&self, component: &str, name: &str) -> bool {
        self.look(|inner| inner.parameters.contains_key(&(component.to_owned(), name.to_owned())))
    }

    /// Sets or removes a parameter, unchecked. `persist` is called under the lock, unless there is nothing to remove.
    /// Returns whether the parameter existed.
    pub(crate) fn change_parameter(
        &self,
        (component, name): (&str, &str),
        value: Option<&Value>,
        persist: impl FnOnce(),
    ) -> bool {
        let (_changing, key) = (self.changing_parameters.lock(), (component.to_owned(), name.to_owned()));
        // A rule that is set again keeps its counts.
        let is_new = self.look(|inner| inner.parameters.get(&key) != value);
        match component {
            SCHEMA if is_new => self.validation.change_schema(name, value),
            VALIDATION if is_new => {
                let rule = value.map(Rule::from_value).transpose().unwrap_or_else(|problem| {
                    warn!(vhost = %self.name, rule = name, problem, "a stored validation rule has no effect");
                    None
                });
                self.validation.change_rule(name, rule);
            }
            _ => {}
        }
        self.change(|inner| {
            let former = match value {
                Some(value) => inner.parameters.insert(key, value.clone()),
                None => inner.parameters.remove(&key),
            };
            if value.is_some() || former.is_some() {
                persist();
            }
            // Routes carry their rules.
            inner.topology.forget_routes();
            former.is_some()
        })
    }
}
