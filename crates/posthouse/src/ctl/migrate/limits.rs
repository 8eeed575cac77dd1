//! The delivery limits of RabbitMQ's quorum queues, which count the cuts of a migration's links against messages.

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
        // Without a default, RabbitMQ refuses a negative limit.
        let cure = if self.has_default {
            r#"Add "delivery-limit": -1 to"#
        } else {
            r#"Remove "delivery-limit" from"#
        };
        (!queues.is_empty()).then(|| {
            format!(
                "RabbitMQ counts each cut of a link as a failed delivery, and these queues drop messages at their \
                 delivery limit: {queues}. {cure} their policy at RabbitMQ after migrate \
                 start, so that the limit is imported, and run migrate status. A queue with the argument \
                 x-delivery-limit needs a dead-letter-exchange instead."
            )
        })
    }

    /// Each queue, with its limit.
    pub(super) fn each(&self) -> impl Iterator<Item = (&Value, Option<u64>)> {
        self.queues.iter().map(|queue| (*queue, self.limit_of(queue)))
    }
}
