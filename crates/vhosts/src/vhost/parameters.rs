//! Runtime parameters other than policies and limits: schemas, validation rules, links, and those that are only stored.

use posthouse_schema::rule::Rule;
use serde_json::Value;
use tracing::warn;

use super::VirtualHost;
use super::acls::ACL;
use super::validation::{REGISTRY, SCHEMA, VALIDATION, Validation};
use crate::definitions::records;
use crate::store::Store;
use crate::vhost::link_parameters::{self, COMPONENTS, SHOVEL, SWITCH, Switch};

impl VirtualHost {
    /// Its schemas and validation rules.
    pub fn validation(&self) -> &Validation {
        &self.validation
    }

    /// Whether it has this parameter.
    pub fn has_parameter(&self, component: &str, name: &str) -> bool {
        self.look(|inner| inner.parameters.contains_key(&(component.to_owned(), name.to_owned())))
    }

    /// Whether it has a shovel, an upstream or a migration.
    pub fn has_links(&self) -> bool {
        self.look(|inner| inner.parameters.keys().any(|(component, _)| COMPONENTS.contains(&&**component)))
    }

    /// Sets or removes a parameter, unchecked, and stores that. A new link is switched on unless it is `held`, and one
    /// that exists keeps its switch. Returns whether the parameter existed.
    pub fn store_parameter(
        &self,
        store: &Store,
        (component, name): (&str, &str),
        value: Option<&Value>,
        is_held: bool,
    ) -> bool {
        let is_link = COMPONENTS.contains(&component);
        let switch = (SWITCH, &*Switch::name_for(component, name));
        if is_link && !(value.is_some() && self.has_parameter(component, name)) {
            self.store_parameter(
                store,
                (SWITCH, &link_parameters::progress_name(component, name)),
                None,
                false,
            );
            let first = (SWITCH.to_owned(), link_parameters::cuts_prefix(component, name));
            let is_count = |key: &&(String, String)| key.0 == SWITCH && key.1.starts_with(&first.1);
            let counts: Vec<_> = self.look(|inner| {
                inner
                    .parameters
                    .range(first.clone()..)
                    .map(|(key, _)| key)
                    .take_while(is_count)
                    .cloned()
                    .collect()
            });
            for (_, count) in counts {
                self.store_parameter(store, (SWITCH, &count), None, false);
            }
        }
        if is_link && link_parameters::parameter(self, component, name).as_ref() != value {
            self.store_parameter(
                store,
                (SWITCH, &link_parameters::author_name(component, name)),
                None,
                false,
            );
        }
        let ends_review = component == SHOVEL && link_parameters::approve_change(self, store, name, value);
        // The switch comes first and goes last, so that no kill leaves a link that seems to be of an earlier release.
        if is_link && value.is_some() && !self.has_parameter(component, name) {
            self.store_parameter(store, switch, (!is_held).then_some(&Value::Bool(true)), false);
        }
        let record = match value {
            Some(value) => records::put_parameter(&self.name, component, name, value),
            None => records::delete_parameter(&self.name, component, name),
        };
        let existed = self.change_parameter((component, name), value, || store.persist(vec![record]));
        if is_link && value.is_none() {
            self.store_parameter(store, switch, None, false);
        } else if ends_review {
            // Only now, so that the former definition never runs.
            self.store_parameter(store, switch, Some(&Value::Bool(!is_held)), false);
        }
        existed
    }

    /// Sets or removes a parameter, unchecked. `persist` is called under the lock, unless there is nothing to remove.
    /// Returns whether the parameter existed.
    pub fn change_parameter(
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
            ACL if is_new => self.change_acl(name, value),
            REGISTRY if is_new => self.validation.change_registry(name, value),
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
            if COMPONENTS.contains(&component) {
                let [added, removed] =
                    [value, former.as_ref()].map(|it| it.map_or(0, link_parameters::definition_bytes));
                let links = &mut inner.links;
                links.count = links.count + usize::from(value.is_some()) - usize::from(former.is_some());
                links.bytes = links.bytes + added - removed;
            }
            if value.is_some() || former.is_some() {
                persist();
            }
            // Routes carry their rules. A shovel stores its progress every second.
            if component != SWITCH {
                inner.topology.forget_routes();
            }
            former.is_some()
        })
    }
}
