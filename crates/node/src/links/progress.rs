//! How far a shovel is, where that is not the state of its source: in a stream, or towards its limit. It is stored
//! beside the shovel's switch, so it outlasts a pause, a restart and a move to another node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::plan::{Plan, hash};
use super::status::LinkId;
use super::{MIGRATION, SWITCH, Switch};
use crate::broker::Broker;

/// What a successor of a link needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    /// The messages that are left to move, if there is a limit.
    pub left: Option<u64>,
    /// The offset in a stream of the first message that is not confirmed.
    pub offset: Option<i64>,
    /// When it first waited for a stream's next message, in seconds since 1970.
    pub began_s: Option<u64>,
}

/// The name of the parameter with the progress of this one.
pub(crate) fn name_for(component: &str, name: &str) -> String {
    format!("progress {}", Switch::name_for(component, name))
}

/// What a progress belongs to. A new password or address keeps it.
fn basis(plan: &Plan) -> String {
    let mut arguments = Vec::new();
    plan.consumer_arguments.encode(&mut arguments);
    hash(&format!("{} {:?} {}", plan.queue.name, plan.limit, arguments.escape_ascii()))
}

impl Progress {
    /// Returns what was last stored for this plan.
    pub fn stored(broker: &Broker, id: &LinkId, plan: &Plan) -> Self {
        let key = (SWITCH.to_owned(), name_for(&id.component, &id.name));
        let stored = broker
            .vhost(&id.vhost)
            .ok()
            .and_then(|vhost| vhost.look(|inner| inner.parameters.get(&key).cloned()));
        let stored = stored.filter(|stored| stored["basis"] == basis(plan));
        stored.and_then(|stored| Self::deserialize(&stored["progress"]).ok()).unwrap_or_default()
    }

    /// Stores it without waiting, unless the link is gone.
    pub fn store(self, broker: &Broker, id: &LinkId, plan: &Plan) {
        if let Some(vhost) =
            broker.vhost(&id.vhost).ok().filter(|vhost| vhost.has_parameter(&id.component, &id.name))
        {
            let value = json!({"basis": basis(plan), "progress": self});
            vhost.store_parameter(
                broker.store(),
                (SWITCH, &name_for(&id.component, &id.name)),
                Some(&value),
                false,
            );
        }
    }
}

/// Raises the failed deliveries of a migration's links and the stored ones to each other, so that its last step knows
/// of them after a restart and on any node. The next call restores what another node has overwritten.
pub fn keep_failed_deliveries(broker: &Broker) {
    let mut migrations = BTreeMap::<_, Vec<_>>::new();
    for (id, row) in broker.links().rows.lock().iter().filter(|(id, _)| id.component == MIGRATION) {
        migrations.entry((id.vhost.clone(), id.name.clone())).or_default().push(row.clone());
    }
    for ((vhost, name), rows) in migrations {
        let Ok(vhost) = broker.vhost(&vhost) else { continue };
        let key = (SWITCH.to_owned(), name_for(MIGRATION, &name));
        let stored = vhost
            .look(|inner| BTreeMap::<String, u64>::deserialize(&inner.parameters.get(&key)?["failed"]).ok());
        let (mut failed, mut is_changed) = (stored.unwrap_or_default(), false);
        for row in rows {
            let mut row = row.lock();
            let known = failed.get(&row.link.object).copied().unwrap_or(0);
            if row.failed_deliveries > known {
                failed.insert(row.link.object.clone(), row.failed_deliveries);
                is_changed = true;
            }
            row.failed_deliveries = row.failed_deliveries.max(known);
        }
        if is_changed && vhost.has_parameter(MIGRATION, &name) {
            vhost.store_parameter(broker.store(), (SWITCH, &key.1), Some(&json!({"failed": failed})), false);
        }
    }
}
