//! The role of a queue: where it lives and who may use it. Protocols that keep their sessions in queues reserve names
//! for that. Only [`QueueRole::of`] knows those names, so that placement, policies and permissions know no protocol.

use crate::queue::mqtt_names;

const LOCAL: u8 = 1;
const CLUSTER_WIDE: u8 = 2;
const COMMON: u8 = 4;
const MARKS: u8 = 8;
const OF_SESSION: u8 = 16;
const LISTENING: u8 = 32;
const COORDINATOR: u8 = 64;
const SUBSCRIPTION: u8 = 128;

/// Begin the names of the queues behind subscriptions of JMS and STOMP.
const SUBSCRIPTION_PREFIXES: [&str; 3] = ["jms.durable.", "jms.shared.", "stomp-subscription-"];

/// Begins the names of the streams in which Kafka's coordinators store their state.
pub const COORDINATOR_PREFIX: &str = "amq.posthouse.coordinator.";

/// The role of a queue. A live queue has it as [`QueueHandle::role`](crate::queue::handle::QueueHandle::role).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QueueRole(u8);

impl QueueRole {
    /// The role of the queue with this name.
    pub fn of(name: &str) -> Self {
        let flags = [
            (LOCAL, mqtt_names::is_own(name)),
            (CLUSTER_WIDE, mqtt_names::is_of_cluster(name)),
            (COMMON, mqtt_names::is_common(name) || name.starts_with(COORDINATOR_PREFIX)),
            (COORDINATOR, name.starts_with(COORDINATOR_PREFIX)),
            (MARKS, mqtt_names::is_of_marks(name)),
            (OF_SESSION, mqtt_names::client_id_in(name).is_some()),
            (LISTENING, name.starts_with(mqtt_names::LISTENING_PREFIX)),
            (SUBSCRIPTION, SUBSCRIPTION_PREFIXES.iter().any(|prefix| name.starts_with(prefix))),
        ];
        Self(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).sum())
    }

    /// Whether only its own node knows it. Other nodes may have queues of the same name.
    #[inline]
    pub fn is_local(self) -> bool {
        self.0 & LOCAL != 0
    }

    /// Whether it is a protocol's queue that all nodes have.
    pub fn is_cluster_wide(self) -> bool {
        self.0 & CLUSTER_WIDE != 0
    }

    /// Whether a protocol manages it.
    #[inline]
    pub fn is_managed(self) -> bool {
        self.0 & (LOCAL | CLUSTER_WIDE) != 0
    }

    /// Whether the broker alone uses it. Clients do not read it, and no policy applies.
    #[inline]
    pub fn is_internal(self) -> bool {
        self.0 & (COMMON | MARKS) != 0
    }

    /// Whether it is an internal queue that serves all clients of a virtual host.
    pub fn is_common(self) -> bool {
        self.0 & COMMON != 0
    }

    /// Whether its messages are a session's marks against duplicates. They neither expire nor wait for a delivery time.
    #[inline]
    pub fn has_marks(self) -> bool {
        self.0 & MARKS != 0
    }

    /// Whether messages may stay in it without a consumer: they wait for a disconnected client, or are delivered by
    /// other means.
    pub fn needs_no_consumer(self) -> bool {
        self.0 & (OF_SESSION | COMMON) != 0
    }

    /// Whether it is a subscription of JMS or STOMP, which stands for the topics that it is bound to.
    #[inline]
    pub fn is_subscription(self) -> bool {
        self.0 & SUBSCRIPTION != 0
    }

    /// Whether the local queues of a node get messages from other nodes through it.
    #[inline]
    pub fn is_listening(self) -> bool {
        self.0 & LISTENING != 0
    }

    /// Whether it is an internal stream that holds consumer groups and transactions. No listing or limit counts it.
    pub fn is_coordinator(self) -> bool {
        self.0 & COORDINATOR != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_give_roles() {
        let roles = [
            ("orders", 0),
            ("jms.durable.client.news", SUBSCRIPTION),
            ("mqtt-subscription-orders", 0),
            ("mqtt-subscription-lampqos1", LOCAL | OF_SESSION),
            ("mqtt-subscription-lampqos2.cluster", CLUSTER_WIDE | OF_SESSION | MARKS),
            ("mqtt-subscription-$share/g/t", LOCAL),
            ("mqtt-retained", LOCAL | COMMON),
            ("mqtt-wills.cluster", CLUSTER_WIDE | COMMON),
            ("mqtt.clients.node", LISTENING),
            ("amq.posthouse.coordinator.a", COMMON | COORDINATOR),
        ];
        for (name, flags) in roles {
            assert_eq!(QueueRole::of(name), QueueRole(flags), "{name}");
        }
    }
}
