//! Warns of stored settings that acted differently in clusters of earlier releases.

use posthouse_model::limits::VhostLimits;
use posthouse_model::policy::PolicyKind;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::replicated::sizing::Sizing;
use posthouse_storage::meta::MetaError;
use serde_json::Value;

use crate::warnings::{Change, warn_once};

/// The key in this node's table `system` which says that it needs no warning. Earlier releases ignore it.
const CHECKED: &[u8] = b"settings_checked";

/// Logs one warning if there are such settings, at the first start after an upgrade. A new node logs none.
///
/// # Errors
/// The metadata store cannot be read.
pub fn warn_of_changed_settings(broker: &Broker, is_new: bool) -> Result<(), MetaError> {
    warn_once(broker, b"sizes_checked", || if is_new { Vec::new() } else { sizes(broker) })?;
    warn_once(broker, CHECKED, || if is_new { Vec::new() } else { changes(broker) })
}

/// The numbers of replicas that release 0.3 has ignored.
fn sizes(broker: &Broker) -> Vec<Change> {
    let (sizing, mut policies, mut queues) =
        (Sizing { has_sizes: true, ..Sizing::of(broker) }, Vec::new(), Vec::new());
    for vhost in broker.vhosts().list() {
        let named = |name: &str| format!("'{name}' in '{}'", vhost.name());
        vhost.look(|inner| {
            let all = PolicyKind::ALL.into_iter().flat_map(|kind| inner.policies.list(kind));
            let keys = ["target-group-size", "initial-cluster-size"];
            let sized = all.filter(|policy| keys.iter().any(|key| policy.definition.contains_key(*key)));
            policies.extend(sized.map(|policy| named(&policy.name)));
        });
        for queue in vhost.queues().iter().filter(|queue| queue.definition.replication_group().is_some()) {
            if sizing.size_for(&queue.lock().setup.settings()).is_some_and(|size| !sizing.serves(None, size))
            {
                queues.push(named(&queue.definition.name));
            }
        }
    }
    vec![
        (
            "policies now set the replicas of new queues, and target-group-size adds replicas to existing ones",
            policies,
        ),
        ("new queues get the replicas that their arguments ask for, while these keep theirs", queues),
    ]
}

fn changes(broker: &Broker) -> Vec<Change> {
    let users = broker.authorities().users();
    let users = users.iter().filter(|user| has_share(&user.limits.to_value()));
    let users = users.map(|user| format!("'{}'", user.name)).collect();
    let (mut vhosts, mut queues) = (Vec::new(), Vec::new());
    for vhost in broker.vhosts().list() {
        // Queues have always been counted for the whole cluster.
        if has_share(&VhostLimits { max_queues: None, ..vhost.limits() }.to_value()) {
            vhosts.push(format!("'{}'", vhost.name()));
        }
        for queue in vhost.queues().iter().filter(|queue| !queue.is_stream) {
            if vhost.settings_at_leader(queue).consumer_timeout_ms.is_some() {
                queues.push(format!("'{}' in '{}'", queue.definition.name, vhost.name()));
            }
        }
    }
    vec![
        ("the limits of users count for all nodes together", users),
        ("the limits of virtual hosts count for all nodes together", vhosts),
        ("consumer timeouts also apply to quorum queues and to consumers on other nodes", queues),
    ]
}

/// Whether any of these limits allows an amount that the nodes must share. A negative one is off, and 0 allows nothing.
fn has_share(limits: &Value) -> bool {
    limits.as_object().is_some_and(|limits| limits.values().any(|max| max.as_i64() > Some(0)))
}
