//! The delivery limits of RabbitMQ's quorum queues, which count the cuts of a migration's links against messages.

use posthouse_node::links::status::LinkRow;
use serde_json::Value;

use super::rabbitmq::RabbitMq;
use super::survey::{Survey, named};
use super::text;
use crate::ctl::client::CtlError;

/// The limit of a quorum queue that sets none, since RabbitMQ 4.0.
const DEFAULT: u64 = 20;

/// The quorum queues that move.
pub(super) struct Limits<'a> {
    queues: Vec<&'a Value>,
    has_default: bool,
}

impl<'a> Limits<'a> {
    pub(super) fn of(old: &RabbitMq, survey: &'a Survey) -> Result<Self, CtlError> {
        let has_default = !text(&old.get("overview")?["rabbitmq_version"]).starts_with("3.");
        Ok(Self { queues: survey.moving().filter(|queue| queue["type"] == "quorum").collect(), has_default })
    }

    fn limit_of(&self, queue: &Value) -> Option<u64> {
        let given = [
            &queue["arguments"]["x-delivery-limit"],
            &queue["effective_policy_definition"]["delivery-limit"],
        ];
        match given.iter().all(|limit| limit.is_null()) {
            true => self.has_default.then_some(DEFAULT),
            // A negative one is none.
            false => given.into_iter().filter_map(Value::as_u64).min(),
        }
    }

    /// Returns a line that names the queues, and the cure.
    pub(super) fn warning(&self) -> Option<String> {
        let queues = named(self.queues.iter().copied().filter(|queue| self.limit_of(queue).is_some()));
        (!queues.is_empty()).then(|| {
            format!(
                "RabbitMQ counts each cut of a link as a failed delivery, and these queues drop messages at their \
                 delivery limit: {queues}. Add \"delivery-limit\": -1 to their policy at RabbitMQ after migrate \
                 start, so that it is not imported. A queue with the argument x-delivery-limit needs a \
                 dead-letter-exchange instead."
            )
        })
    }

    /// Returns a line for the queues that may have dropped a message which their link has not got.
    /// Each link comes with its queue here, which was imported with the limit that RabbitMQ had at the start.
    pub(super) fn exceeded(&self, links: &[(LinkRow, Value)]) -> Option<String> {
        let is_exceeded = |queue: &&Value| {
            links.iter().any(|(row, imported)| {
                let mut limits = [*queue, imported].into_iter().filter_map(|queue| self.limit_of(queue));
                queue["vhost"] == row.link.vhost
                    && queue["name"] == row.link.object
                    && limits.any(|limit| row.failed_deliveries > limit)
            })
        };
        let queues = named(self.queues.iter().copied().filter(is_exceeded));
        (!queues.is_empty()).then(|| {
            format!(
                "RabbitMQ may have dropped or dead-lettered messages of {queues}: their links were cut more often \
                 than the delivery limit allows, or allowed at the start. If it was lifted before those cuts, \
                 they have cost nothing."
            )
        })
    }
}
