//! Tells the queues that users have declared from the partitions of topics and from the queues of MQTT.

use std::collections::HashSet;
use std::sync::Arc;

use posthouse_model::ids::QueueId;
use posthouse_statistics::VhostStats;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::vhost::VirtualHost;
use serde_json::{Value, json};

use crate::http::request::call::Call;
use crate::http::response::reply::Refusal;

const QUEUE: &str = "queue";
const PARTITION: &str = "partition";
pub(crate) const SESSION: &str = "session";
pub(super) const ROLES: &[&str] = &[QUEUE, PARTITION, SESSION];

/// The streams that are partitions.
struct Partitions(HashSet<QueueId>);

impl Partitions {
    fn of<'a>(vhosts: impl Iterator<Item = &'a Arc<VirtualHost>>) -> Self {
        let places = vhosts.flat_map(|vhost| {
            posthouse_topics::names(vhost)
                .into_iter()
                .flat_map(move |topic| posthouse_topics::partitions(vhost, &topic))
        });
        Self(places.flatten().map(|stream| stream.id).collect())
    }

    fn role_of(&self, queue: &QueueHandle) -> &'static str {
        if queue.role.is_managed() || queue.role.is_listening() {
            SESSION
        } else if self.0.contains(&queue.id) {
            PARTITION
        } else {
            QUEUE
        }
    }
}

/// The queues that the parameter `role` selects.
pub(super) struct RoleFilter<'a>(Option<(&'a str, Partitions)>);

impl<'a> RoleFilter<'a> {
    pub(super) fn of(call: &Call<'a>) -> Result<Self, Refusal> {
        match call.request.query("role") {
            None | Some("") => Ok(Self(None)),
            Some(role) if ROLES.contains(&role) => {
                Ok(Self(Some((role, Partitions::of(call.vhosts()?.iter())))))
            }
            Some(other) => Err(Refusal::bad_request(format!(
                "expected role to be queue, partition or session, got {other:?}"
            ))),
        }
    }

    pub(super) fn selects(&self, queue: &QueueHandle) -> bool {
        self.0.as_ref().is_none_or(|(role, partitions)| partitions.role_of(queue) == *role)
    }

    pub(super) fn selects_sessions(&self) -> bool {
        self.0.as_ref().is_none_or(|(role, _)| *role == SESSION)
    }
}

/// Counts the queues that this node knows, by role.
pub(crate) fn count(seen: &[&VhostStats]) -> Value {
    let partitions = Partitions::of(seen.iter().map(|stats| &stats.vhost));
    let queues = seen.iter().flat_map(|stats| stats.queues.iter()).filter(|stats| !stats.queue.is_gone());
    let roles = Vec::from_iter(queues.map(|stats| partitions.role_of(&stats.queue)));
    ROLES.iter().map(|role| (*role, roles.iter().filter(|it| *it == role).count())).collect()
}

/// Returns the topic and the number of a stream that is a partition.
pub(super) fn partition_of(vhost: &VirtualHost, stream: &str) -> Option<Value> {
    vhost.topics_guarding(stream).iter().find_map(|topic| {
        let number = vhost.places(topic)?.iter().position(|it| it.queue.is_some() && *it.name == *stream)?;
        Some(json!({"topic": topic.as_str(), "partition": number}))
    })
}
