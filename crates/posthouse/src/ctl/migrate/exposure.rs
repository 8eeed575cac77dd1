//! What the cuts of a migration's links may have cost. RabbitMQ tells neither its drops nor its former delivery limits,
//! so each step notes the limits that it sees, in a global parameter.

use std::collections::BTreeMap;

use posthouse_link_plans::status::LinkRow;
use posthouse_vhosts::vhost::link_parameters::{HALTED, MIGRATION_NOTES};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::limits::Limits;
use super::survey::named;
use super::{rows, text};

/// What is known of one quorum queue.
#[derive(Serialize, Deserialize)]
struct Queue {
    /// The lowest delivery limit that it has had.
    lowest: Option<u64>,
    cuts: u64,
    /// The most cuts before it was first seen without a limit, as it has been since. With this, its link does not halt.
    lifted_at: Option<u64>,
}

impl Queue {
    /// The cuts under a limit.
    fn exposed(&self) -> u64 {
        self.lifted_at.map_or(self.cuts, |before| self.cuts.min(before))
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Exposure {
    /// Whether the notes are as old as the migration.
    pub(super) is_complete: bool,
    /// By virtual host and name.
    queues: BTreeMap<String, BTreeMap<String, Queue>>,
}

impl Exposure {
    /// That of a migration which has no links yet.
    pub(super) fn none() -> Self {
        Self { is_complete: true, ..Self::default() }
    }

    /// Finds it in this broker's definitions.
    pub(super) fn stored(definitions: &Value) -> Self {
        let stored =
            rows(&definitions["global_parameters"]).iter().find(|row| row["name"] == MIGRATION_NOTES);
        stored.and_then(|row| Self::deserialize(&row["value"]).ok()).unwrap_or_default()
    }

    /// Notes the present limits. The `links` must have been listed after them.
    pub(super) fn note(&mut self, limits: &Limits<'_>, links: &[LinkRow]) {
        let links: BTreeMap<_, _> =
            links.iter().map(|row| ((&*row.link.vhost, &*row.link.object), row)).collect();
        for (queue, limit) in limits.each() {
            let (vhost, name) = (text(&queue["vhost"]), text(&queue["name"]));
            let link = links.get(&(vhost, name)).copied();
            // A limit may have been lifted before any step has seen the queue.
            let lowest = limit.or(link.is_some_and(|link| link.failed_deliveries > 0).then_some(0));
            let of_vhost = self.queues.entry(vhost.to_owned()).or_default();
            let known = of_vhost.entry(name.to_owned()).or_insert(Queue { lowest, cuts: 0, lifted_at: None });
            known.lowest = known.lowest.into_iter().chain(limit).min();
            known.lifted_at = known.lifted_at.or(link.map(most_cuts)).filter(|_| limit.is_none());
        }
        for ((vhost, name), link) in links {
            if let Some(known) = self.queues.get_mut(vhost).and_then(|queues| queues.get_mut(name)) {
                known.cuts = known.cuts.max(link.failed_deliveries);
            }
        }
    }

    fn named(&self, is_meant: impl Fn(&Queue) -> bool) -> Option<String> {
        let mut found = Vec::new();
        for (vhost, queues) in &self.queues {
            let meant = queues.iter().filter(|(_, queue)| is_meant(queue));
            found.extend(meant.map(|(name, _)| json!({"vhost": vhost, "name": name})));
        }
        (!found.is_empty()).then(|| named(&found))
    }

    fn is_exceeded(&self, queue: &Queue) -> bool {
        !self.is_complete || queue.lowest.is_some_and(|limit| queue.exposed() > limit)
    }

    /// Returns a line for the queues where the cuts alone may have dropped a message.
    pub(super) fn exceeded(&self) -> Option<String> {
        let queues = self.named(|queue| self.is_exceeded(queue))?;
        let cause = match self.is_complete {
            true => "their links were cut more often than the delivery limit allowed",
            false => "their limits and the cuts of their links are not known from the start",
        };
        Some(format!("RabbitMQ may have dropped or dead-lettered messages of {queues}: {cause}."))
    }

    /// Returns lines for the other queues whose links were cut.
    pub(super) fn warnings(&self) -> Vec<String> {
        self.touched().into_iter().chain(self.unseen()).collect()
    }

    /// Returns a line for the queues where a drop takes a limit that came and went between two steps.
    fn unseen(&self) -> Option<String> {
        let queues = self.named(|queue| {
            !self.is_exceeded(queue) && queue.cuts > queue.lowest.map_or(0, |_| queue.exposed())
        })?;
        Some(format!(
            "The links of {queues} were cut while no delivery limit was known. That has cost no message, unless \
             a change of RabbitMQ's policies has brought a limit back meanwhile."
        ))
    }

    /// Returns a line for the queues where a drop takes other failures too.
    fn touched(&self) -> Option<String> {
        let queues =
            self.named(|queue| queue.lowest.is_some_and(|limit| (1..=limit).contains(&queue.exposed())))?;
        Some(format!(
            "The links of {queues} were cut, but too rarely to exceed the delivery limit alone. A message that \
             RabbitMQ's own consumers had failed before may have exceeded it."
        ))
    }
}

/// A link may notice a cut late, but a halted one has no message under way.
fn most_cuts(link: &LinkRow) -> u64 {
    link.failed_deliveries + u64::from(!link.reason().is_some_and(|reason| reason.starts_with(HALTED)))
}
