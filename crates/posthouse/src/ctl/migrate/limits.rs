//! The delivery limits of RabbitMQ's quorum queues, which count the cuts of a migration's links against messages.

use posthouse_node::links::status::LinkRow;
use serde_json::Value;

use super::rabbitmq::RabbitMq;
use super::survey::{Survey, named};
use super::text;
use crate::ctl::client::CtlError;

/// The limit of a quorum queue that sets none, since RabbitMQ 4.0.
const DEFAULT: u64 = 20;

/// The queues that move and have a limit, each with that.
pub(super) struct Limits<'a>(Vec<(&'a Value, u64)>);

impl<'a> Limits<'a> {
    pub(super) fn of(old: &RabbitMq, survey: &'a Survey) -> Result<Self, CtlError> {
        let has_default = !text(&old.get("overview")?["rabbitmq_version"]).starts_with("3.");
        let with_limit = |queue: &'a Value| {
            let given = [
                &queue["arguments"]["x-delivery-limit"],
                &queue["effective_policy_definition"]["delivery-limit"],
            ];
            let limit = match given.iter().all(|limit| limit.is_null()) {
                true => has_default.then_some(DEFAULT),
                // A negative one is none.
                false => given.into_iter().filter_map(Value::as_u64).min(),
            };
            Some((queue, limit?))
        };
        Ok(Self(survey.moving().filter(|queue| queue["type"] == "quorum").filter_map(with_limit).collect()))
    }

    /// Returns a line that names the queues, and the cure.
    pub(super) fn warning(&self) -> Option<String> {
        let queues = named(self.0.iter().map(|(queue, _)| *queue));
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
    pub(super) fn exceeded(&self, links: &[LinkRow]) -> Option<String> {
        let is_exceeded = |(queue, limit): &&(&Value, u64)| {
            let mut over = links.iter().filter(|row| row.failed_deliveries > *limit);
            over.any(|row| queue["vhost"] == row.link.vhost && queue["name"] == row.link.object)
        };
        let queues = named(self.0.iter().filter(is_exceeded).map(|(queue, _)| *queue));
        (!queues.is_empty()).then(|| {
            format!(
                "RabbitMQ may have dropped or dead-lettered messages of {queues}: their links were cut more often \
                 than the delivery limit allows."
            )
        })
    }
}
