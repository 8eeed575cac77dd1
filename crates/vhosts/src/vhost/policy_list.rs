//! The policies of one kind, arranged so that a name is matched with few of their patterns: there may be a policy for
//! each of thousands of queues.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hashbrown::HashMap;
use posthouse_model::name::Name;
use posthouse_model::policy::{Object, Policy};
use posthouse_model::text::pattern::Pattern;

/// The first policy in this order that matches applies.
type Rank = (Reverse<i64>, Name);

#[derive(Debug)]
pub(super) struct Compiled {
    pub(super) policy: Policy,
    pattern: Pattern,
    /// One of these is in every name that matches. One empty run where nothing is known.
    required: Vec<Vec<u8>>,
}

#[derive(Debug, Default)]
pub(super) struct PolicyList {
    by_rank: BTreeMap<Rank, Arc<Compiled>>,
    priorities: HashMap<Name, i64, foldhash::quality::RandomState>,
    /// The policies by the length and the bytes of each of their required runs.
    by_required: BTreeMap<usize, BTreeMap<Vec<u8>, BTreeSet<Rank>>>,
}

impl Compiled {
    pub(super) fn new(pattern: Pattern, policy: Policy) -> Self {
        let required = pattern.required_bytes().unwrap_or_else(|| vec![Vec::new()]);
        Self { policy, pattern, required }
    }

    pub(super) fn matches_name(&self, name: &str) -> bool {
        let is_in_name =
            |run: &Vec<u8>| run.is_empty() || name.as_bytes().windows(run.len()).any(|part| part == run);
        self.required.iter().any(is_in_name)
            && self.pattern.matches(name).unwrap_or_else(|problem| {
                let (policy, pattern) = (&*self.policy.name, &*self.policy.pattern);
                tracing::warn!(
                    policy, pattern, name, %problem,
                    "policy not applied: cannot match its pattern with this name"
                );
                false
            })
    }

    fn rank(&self) -> Rank {
        (Reverse(self.policy.priority), self.policy.name.clone())
    }
}

impl PolicyList {
    /// Adds a policy with a new name.
    pub(super) fn insert(&mut self, new: Arc<Compiled>) {
        for run in &new.required {
            self.by_required.entry(run.len()).or_default().entry(run.clone()).or_default().insert(new.rank());
        }
        self.priorities.insert(new.policy.name.clone(), new.policy.priority);
        self.by_rank.insert(new.rank(), new);
    }

    pub(super) fn remove(&mut self, name: &str) -> Option<Arc<Compiled>> {
        let (name, priority) = self.priorities.remove_entry(name)?;
        let rank = (Reverse(priority), name);
        let former = self.by_rank.remove(&rank)?;
        for run in &former.required {
            let Some(runs) = self.by_required.get_mut(&run.len()) else { continue };
            if runs.get_mut(run).is_some_and(|ranks| ranks.remove(&rank) && ranks.is_empty()) {
                runs.remove(run);
            }
        }
        self.by_required.retain(|_, runs| !runs.is_empty());
        Some(former)
    }

    pub(super) fn get(&self, name: &str) -> Option<&Arc<Compiled>> {
        let (name, priority) = self.priorities.get_key_value(name)?;
        self.by_rank.get(&(Reverse(*priority), name.clone()))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Compiled> {
        self.by_rank.values().map(|known| &**known)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_rank.is_empty()
    }

    /// The policy that applies to an object.
    pub(super) fn first_for(&self, object: Object, name: &str) -> Option<&Policy> {
        let first =
            self.candidates(name).find(|known| known.policy.can_match(object) && known.matches_name(name));
        first.map(|known| &known.policy)
    }

    /// The policies whose patterns may match a name, in the order in which they are tried.
    pub(super) fn candidates(&self, name: &str) -> impl Iterator<Item = &Compiled> {
        let mut ranks: Vec<&Rank> = Vec::new();
        for (&length, runs) in self.by_required.range(..=name.len()) {
            let starts = if length == 0 { 0..=0 } else { 0..=name.len() - length };
            ranks.extend(starts.filter_map(|at| runs.get(&name.as_bytes()[at..at + length])).flatten());
        }
        ranks.sort_unstable();
        ranks.dedup();
        ranks.into_iter().filter_map(|rank| self.by_rank.get(rank)).map(|known| &**known)
    }
}

#[cfg(test)]
mod tests {
    use posthouse_model::policy::{ApplyTo, PolicyKind};
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn compiled(name: &str, pattern: &str, priority: i64) -> Arc<Compiled> {
        let definition = json!({"max-length": 1});
        let policy =
            Policy::new(name, pattern, definition, priority, ApplyTo::All, PolicyKind::User).unwrap();
        Arc::new(Compiled::new(Pattern::new(pattern).unwrap(), policy))
    }

    const PATTERN: &str = r"(\(\?i\))?\^?(a|b|é|\.|\.\*|\(ab\|b\)|a\?|\[ab\]|\(\?!b\)|\|){0,4}\$?";

    proptest! {
        #[test]
        fn the_first_policy_is_that_of_a_search_through_all(
            policies in prop::collection::vec(("[p-u]", PATTERN, 0..3_i64), 1..10),
            name in "[abAé]{0,5}\n?",
        ) {
            let mut list = PolicyList::default();
            for (policy, pattern, priority) in &policies {
                list.remove(policy);
                list.insert(compiled(policy, pattern, *priority));
                let expected = list.iter().find(|known| known.pattern.matches(&name) == Ok(true));
                prop_assert_eq!(list.first_for(Object::Exchange, &name), expected.map(|known| &known.policy));
            }
        }
    }

    #[test]
    fn name_is_matched_with_few_of_many_policies() {
        let mut list = PolicyList::default();
        (0..2_000).for_each(|n| list.insert(compiled(&format!("p{n}"), &format!("^orders\\.{n}$"), 0)));
        assert_eq!(list.candidates("orders.1234").count(), 4);
    }
}
