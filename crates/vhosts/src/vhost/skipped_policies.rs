//! Queues that a policy skips because it has a key that their type lacks. The rule is RabbitMQ's, and it takes all of
//! the policy's other keys from them too, so operators are told.

use std::fmt;

use posthouse_model::name::Name;
use posthouse_model::policy::{Object, PolicyKind};
use posthouse_model::queue_kind::QueueKind;

use crate::queue::handle::QueueHandle;
use crate::vhost::apply_policies::takes_policies;
use crate::vhost::policy_list::{Compiled, PolicyList};
use crate::vhost::{Inner, VirtualHost};

const KINDS: [QueueKind; 3] = [QueueKind::Classic, QueueKind::Quorum, QueueKind::Stream];

/// How many queues a text names.
const NAMED: usize = 5;

/// How many texts are logged at a time.
const LOGGED: usize = 20;

/// A queue to which a policy would apply but for some of its keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Skipped {
    /// The policy.
    pub policy: Name,
    /// The queue's type.
    pub kind: &'static str,
    /// The keys that this type lacks.
    pub keys: Vec<String>,
    /// The queue.
    pub queue: Name,
}

/// The queues of one type that one policy skips, as a sentence.
pub struct Warning<'a>(&'a [Skipped]);

impl VirtualHost {
    /// Finds the skipped queues, by policy, type and name.
    pub fn skipped_by_policies(&self) -> Vec<Skipped> {
        self.look(|inner| {
            let lists = PolicyKind::ALL.map(|kind| inner.policies.of(kind));
            let lists = lists.into_iter().filter(|list| list.iter().any(can_skip));
            sorted(lists.flat_map(|list| named_queues(inner).flat_map(|queue| skipping(list, queue))))
        })
    }

    /// Returns the first policy that skips a queue, for each of `queues`.
    pub fn first_skipping<'a>(&self, queues: impl Iterator<Item = &'a QueueHandle>) -> Vec<Skipped> {
        let mut found = Vec::new();
        if self.look(|inner| {
            PolicyKind::ALL.into_iter().any(|kind| inner.policies.of(kind).iter().any(can_skip))
        }) {
            // The virtual host is not locked for all of them together.
            let of_queue = |inner: &Inner, queue| {
                PolicyKind::ALL
                    .into_iter()
                    .find_map(|kind| skipping(inner.policies.of(kind), queue).into_iter().next())
            };
            let queues = queues.filter(|queue| takes_policies(&queue.definition.name));
            found.extend(queues.filter_map(|queue| self.look(|inner| of_queue(inner, queue))));
        }
        found
    }

    /// Like [`Self::skipped_by_policies`], for one policy.
    pub fn skipped_by_policy(&self, kind: PolicyKind, name: &str) -> Vec<Skipped> {
        self.look(|inner| {
            let list = inner.policies.of(kind);
            let Some(policy) = list.get(name).filter(|policy| can_skip(policy)) else { return Vec::new() };
            let queues = named_queues(inner).filter(|queue| policy.matches_name(&queue.definition.name));
            sorted(queues.flat_map(|queue| skipping(list, queue)).filter(|skipped| *skipped.policy == *name))
        })
    }
}

/// Groups skipped queues, which are in order.
pub fn warnings(skipped: &[Skipped]) -> impl Iterator<Item = Warning<'_>> {
    skipped.chunk_by(|a, b| (&a.policy, a.kind, &a.keys) == (&b.policy, b.kind, &b.keys)).map(Warning)
}

/// Logs the first [`warnings`].
pub fn log(vhost: &VirtualHost, skipped: &[Skipped]) {
    warnings(skipped).take(LOGGED).for_each(|warning| tracing::warn!(vhost = %vhost.name(), "{warning}"));
}

impl fmt::Display for Warning<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(Skipped { policy, kind, keys, .. }) = self.0.first() else { return Ok(()) };
        let names: Vec<_> = self.0.iter().take(NAMED).map(|skipped| format!("'{}'", skipped.queue)).collect();
        write!(f, "no key of policy '{policy}' applies to the {kind} queues {}", names.join(", "))?;
        if self.0.len() > NAMED {
            write!(f, " and {} more", self.0.len() - NAMED)?;
        }
        write!(f, ", because it has {}: give them a policy of their own", keys.join(" and "))
    }
}

fn can_skip(known: &Compiled) -> bool {
    let covered = KINDS.into_iter().filter(|kind| known.policy.apply_to.covers(Object::Queue(*kind)));
    covered.flat_map(|kind| known.policy.foreign_keys(kind)).next().is_some()
}

fn named_queues(inner: &Inner) -> impl Iterator<Item = &QueueHandle> {
    let queues = inner.queues.values().map(|queue| &**queue);
    queues.filter(|queue| !inner.is_remainder(queue) && takes_policies(&queue.definition.name))
}

/// The policies that skip a queue. None if another one applies that is for its type alone: somebody has noticed.
fn skipping(list: &PolicyList, queue: &QueueHandle) -> Vec<Skipped> {
    let (name, kind, mut found) = (&queue.definition.name, queue.kind(), Vec::new());
    let covers = |known: &&Compiled| known.policy.apply_to.covers(Object::Queue(kind));
    for Compiled { policy, .. } in
        list.candidates(name).filter(covers).filter(|known| known.matches_name(name))
    {
        let keys: Vec<_> = policy.foreign_keys(kind).map(str::to_owned).collect();
        if keys.is_empty() {
            return if policy.apply_to.is_only(kind) { Vec::new() } else { found };
        }
        found.push(Skipped { policy: policy.name.clone(), kind: kind.name(), keys, queue: name.clone() });
    }
    found
}

fn sorted(skipped: impl Iterator<Item = Skipped>) -> Vec<Skipped> {
    let mut skipped: Vec<_> = skipped.collect();
    skipped.sort_unstable();
    skipped
}
