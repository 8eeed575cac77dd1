//! Names of the queues in which MQTT has its messages.

/// The name prefix of sessions' queues, as in RabbitMQ.
pub const QUEUE_PREFIX: &str = "mqtt-subscription-";

/// The queue of a shared subscription has its filter in place of the client identifier.
pub const SHARED: &str = "$share/";

/// The name suffix of cluster-wide queues. Without it, sessions and groups are on the node of their client, as in a
/// broker without a cluster, and in clusters of earlier releases.
pub const OF_CLUSTER: &str = ".cluster";

/// The queue of retained messages in a virtual host, and that of wills.
pub const RETAINED: &str = "mqtt-retained";
/// See [`RETAINED`].
pub const WILLS: &str = "mqtt-wills";

/// The argument of a session's queue from which a message with an expiry was sent with QoS 2. While the queue has it,
/// messages that may have been delivered do not expire by their own expiry (MQTT-4.3.3-7).
pub const QOS_2_SENT: &str = "x-mqtt-qos2-sent";

/// The argument of a replicated session's queue by which all nodes know that it is the buffer of a bridge.
pub const OF_BRIDGE: &str = "x-mqtt-bridge";

/// Whether it is a session's queue of marks for QoS 2.
pub(super) fn is_of_marks(queue: &str) -> bool {
    session_in(queue).is_some_and(|(_, index)| index == 2)
}

/// Whether it is the queue of retained messages or that of wills.
pub(super) fn is_common(queue: &str) -> bool {
    [RETAINED, WILLS].contains(&queue.strip_suffix(OF_CLUSTER).unwrap_or(queue))
}

/// Begins the name of the queue through which a node's local queues get messages from others. The node's name follows.
pub const LISTENING_PREFIX: &str = posthouse_queue::topology::RELAY_PREFIX;

/// Whether a queue is local to this node: an MQTT queue that is not [cluster-wide](of_cluster).
pub(super) fn is_own(queue: &str) -> bool {
    let is_shared = || queue.strip_prefix(QUEUE_PREFIX).is_some_and(|rest| rest.starts_with(SHARED));
    let is_of_mqtt = client_id_in(queue).is_some() || [RETAINED, WILLS].contains(&queue) || is_shared();
    is_of_mqtt && !is_of_cluster(queue)
}

/// Whether it is a cluster-wide MQTT queue.
pub(super) fn is_of_cluster(queue: &str) -> bool {
    without_cluster(queue).is_some()
}

/// Returns the name that a cluster-wide MQTT queue would have without a cluster.
pub fn without_cluster(queue: &str) -> Option<&str> {
    let base = queue.strip_suffix(OF_CLUSTER);
    base.filter(|base| base.starts_with(QUEUE_PREFIX) || [RETAINED, WILLS].contains(base))
}

/// Returns the name of one of a client's queues. 0 and 1 are for subscriptions with this QoS, 2 has marks for QoS 2.
pub fn queue_name(client_id: &str, index: usize) -> String {
    format!("{QUEUE_PREFIX}{client_id}qos{index}")
}

/// Returns the cluster-wide name of a session's or a shared subscription's queue.
pub fn of_cluster(mut queue: String) -> String {
    queue.push_str(OF_CLUSTER);
    queue
}

/// Returns the client identifier in the name of a session's queue.
pub fn client_id_in(name: &str) -> Option<&str> {
    session_in(name).map(|(client_id, _)| client_id)
}

/// Returns the client identifier in the name of a session's queue, and which of its queues it is.
pub fn session_in(name: &str) -> Option<(&str, usize)> {
    let rest = name.strip_prefix(QUEUE_PREFIX).filter(|rest| !rest.starts_with(SHARED))?;
    let rest = rest.strip_suffix(OF_CLUSTER).unwrap_or(rest);
    ["qos0", "qos1", "qos2"].iter().enumerate().find_map(|(i, ending)| Some((rest.strip_suffix(ending)?, i)))
}

/// Whether it is a session's queue for subscriptions with QoS 0.
pub fn is_for_qos_0(queue: &str) -> bool {
    session_in(queue).is_some_and(|(_, index)| index == 0)
}

/// Whether this names the one queue that every persistent session has.
pub fn is_session(queue: &str) -> bool {
    session_in(queue).is_some_and(|(_, index)| index == 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::role::QueueRole;

    #[test]
    fn shared_subscriptions_need_a_consumer_but_sessions_do_not() {
        let needed = ["mqtt-subscription-$share/g/t/#", "orders"];
        assert!(!needed.into_iter().any(|name| QueueRole::of(name).needs_no_consumer()));
        assert!(
            [RETAINED, WILLS, &queue_name("lamp", 1)]
                .into_iter()
                .all(|name| QueueRole::of(name).needs_no_consumer())
        );
    }

    #[test]
    fn other_queues_may_be_named_after_mqtt() {
        let own = [RETAINED, WILLS, "mqtt-subscription-$share/g/t/#", &queue_name("lamp", 0)];
        assert!(own.into_iter().all(is_own));
        assert!(!["mqtt-orders", "mqtt-subscription-orders", "orders"].into_iter().any(is_own));
        let of_all =
            [of_cluster(queue_name("lamp", 0)), of_cluster("mqtt-subscription-$share/g/t".to_owned())];
        assert!(of_all.iter().all(|name| is_of_cluster(name) && !is_own(name)));
    }

    #[test]
    fn internal_queues_are_recognized() {
        let marks = queue_name("lamp", 2);
        assert!(
            [RETAINED, &of_cluster(WILLS.to_owned()), &marks]
                .into_iter()
                .all(|name| QueueRole::of(name).is_internal())
        );
        assert!(
            ![&queue_name("lamp", 1), "mqtt-retained-orders"]
                .into_iter()
                .any(|name| QueueRole::of(name).is_internal())
        );
    }

    #[test]
    fn queues_name_their_clients() {
        assert_eq!(client_id_in(&queue_name("a-qos1", 2)), Some("a-qos1"));
        assert_eq!(session_in(&of_cluster(queue_name("a.cluster", 2))), Some(("a.cluster", 2)));
        assert_eq!(client_id_in("mqtt-subscription-$share/g/t/qos1"), None);
        assert_eq!(client_id_in("mqtt-subscription-a"), None);
        assert_eq!(client_id_in("aqos1"), None);
    }
}
