//! How far a shovel is, where that is not the state of its source: in a stream, or towards its limit. It is stored
//! beside the shovel's switch, so it outlasts a pause, a restart and a move to another node.

use posthouse_node::actions::AdminError;
use posthouse_node::broker::Broker;
use posthouse_vhosts::vhost::link_parameters::{SWITCH, cuts_prefix, hash, progress_name};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::plan::Plan;
use super::status::LinkId;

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

/// What a progress belongs to. A new password or address keeps it.
fn basis(plan: &Plan) -> String {
    let mut arguments = Vec::new();
    plan.consumer_arguments.encode(&mut arguments);
    hash(&format!("{} {:?} {}", plan.queue.name, plan.limit, arguments.escape_ascii()))
}

impl Progress {
    /// Returns what was last stored for this plan.
    pub fn stored(broker: &Broker, id: &LinkId, plan: &Plan) -> Self {
        let key = (SWITCH.to_owned(), progress_name(&id.component, &id.name));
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
                (SWITCH, &progress_name(&id.component, &id.name)),
                Some(&value),
                false,
            );
        }
    }
}

fn cuts_name(id: &LinkId) -> String {
    cuts_prefix(&id.component, &id.name) + &hash(&id.object)
}

/// Returns the cuts that were last stored for a link.
pub fn stored_cuts(broker: &Broker, id: &LinkId) -> u64 {
    let (vhost, key) = (broker.vhost(&id.vhost).ok(), (SWITCH.to_owned(), cuts_name(id)));
    vhost.and_then(|vhost| vhost.look(|inner| inner.parameters.get(&key)?.as_u64())).unwrap_or(0)
}

/// Stores the cuts of a link, unless it is gone, and blocks until that is committed.
///
/// # Errors
/// The commit has failed.
pub fn store_cuts(broker: &Broker, id: &LinkId, cuts: u64) -> Result<(), AdminError> {
    if let Some(vhost) =
        broker.vhost(&id.vhost).ok().filter(|vhost| vhost.has_parameter(&id.component, &id.name))
    {
        vhost.store_parameter(broker.store(), (SWITCH, &cuts_name(id)), Some(&cuts.into()), false);
    }
    Ok(broker.store().meta().flush()?)
}
