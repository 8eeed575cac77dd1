//! Reads several files as one document, so that they may refer to each other, and a mistake in any imports nothing.
//!
//! An object that two files define ends up as if they were imported in turn: the first exchange or queue stays, and
//! anything else is replaced.

use std::collections::HashSet;
use std::hash::Hash;

use posthouse_model::name::Name;
use posthouse_node::lifecycle::start::DefinitionsFile;
use posthouse_vhosts::definitions::DefinitionsError;

use super::read::read;
use super::{Definitions, VhostDefinition};

/// Reads the files in order. If there are several, their mistakes name them.
pub(super) fn read_all(files: &[DefinitionsFile]) -> Result<Definitions, DefinitionsError> {
    if let [only] = files {
        return read(&only.document, None);
    }
    let mut all = Definitions::default();
    for DefinitionsFile { name, document } in files {
        match read(document, None) {
            Ok(later) => all.add(name, later),
            Err(error) => all.mistakes.note(format!("{name}: {error}")),
        }
    }
    Ok(all)
}

impl Definitions {
    fn add(&mut self, file: &str, mut later: Self) {
        self.user_names.extend(later.user_names);
        self.vhost_names.extend(later.vhost_names);
        self.is_export |= later.is_export;
        later.vhosts.into_iter().for_each(|vhost| self.add_vhost(vhost));
        replace(&mut self.users, later.users, |it| it.name.clone());
        replace(&mut self.permissions, later.permissions, |it| (it.vhost.clone(), it.user.clone()));
        replace(&mut self.topic_permissions, later.topic_permissions, |it| {
            (it.vhost.clone(), it.user.clone(), it.exchange.clone())
        });
        replace(&mut self.parameters, later.parameters, |it| {
            (it.vhost.clone(), it.component.clone(), it.name.clone())
        });
        replace(&mut self.global_parameters, later.global_parameters, |(name, _)| name.clone());
        self.first_schema_id = self.first_schema_id.max(later.first_schema_id);
        replace(&mut self.policies, later.policies, |it| (it.vhost.clone(), it.kind, it.policy.name.clone()));
        for (kind, repeated) in [
            ("exchange", add_new(&mut self.exchanges, later.exchanges, |it| it.name.to_string())),
            ("queue", add_new(&mut self.queues, later.queues, |it| it.name.to_string())),
        ] {
            for (vhost, name) in repeated {
                later
                    .left_out
                    .note(format!("{kind} '{name}' in vhost '{vhost}': an earlier file defines it"));
            }
        }
        self.bindings.extend(later.bindings);
        for (all, notes) in [(&mut self.left_out, later.left_out), (&mut self.mistakes, later.mistakes)] {
            notes.into_lines().into_iter().for_each(|line| all.note(format!("{file}: {line}")));
        }
    }

    fn add_vhost(&mut self, later: VhostDefinition) {
        let Some(earlier) = self.vhosts.iter_mut().find(|earlier| earlier.name == later.name) else {
            return self.vhosts.push(later);
        };
        earlier.metadata.extend(later.metadata);
        if !later.limits.is_empty() {
            earlier.limits = later.limits;
        }
    }
}

/// Adds objects in place of those with the same keys.
fn replace<T, K: Eq + Hash>(all: &mut Vec<T>, later: Vec<T>, key: fn(&T) -> K) {
    let replaced: HashSet<K> = later.iter().map(key).collect();
    all.retain(|earlier| !replaced.contains(&key(earlier)));
    all.extend(later);
}

/// Adds the objects whose names are new in their virtual hosts. Returns the virtual hosts and names of the others.
fn add_new<T>(
    all: &mut Vec<(Name, T)>,
    later: Vec<(Name, T)>,
    name: fn(&T) -> String,
) -> Vec<(Name, String)> {
    let key = |(vhost, object): &(Name, T)| (vhost.clone(), name(object));
    let known: HashSet<_> = all.iter().map(key).collect();
    let (repeated, new): (Vec<_>, Vec<_>) = later.into_iter().partition(|it| known.contains(&key(it)));
    all.extend(new);
    repeated.iter().map(key).collect()
}
