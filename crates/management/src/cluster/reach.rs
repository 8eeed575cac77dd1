//! Which nodes run the handler of a route, and how much of the answer each one forms.

use posthouse_vhosts::queue::role::QueueRole;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::http::request::call::Call;
use crate::http::response::reply::Answer;

/// The nodes that run a route's handler. The route must take no body and change no shared definitions.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reach {
    /// All nodes, each of which lists its own rows.
    Rows,
    /// All nodes. The function adds the other nodes' documents, by node name, to this node's.
    Merged(fn(&Call<'_>, Value, Vec<Value>) -> Answer),
    /// The node that has the object: the others are asked if this one does not find it.
    Owner,
    /// Like `Owner` if the path names an MQTT queue that only another node may know. Otherwise this node alone.
    UnsharedQueue,
    /// The node that the first variable part of the path names, or else the parameter `node`. If it does not answer,
    /// this node runs the handler.
    Node,
}

impl Reach {
    /// Whether other nodes may have a part in a call.
    pub(crate) fn applies_to(self, call: &Call<'_>) -> bool {
        let is_unknown = || call.vhost().is_ok_and(|vhost| vhost.find_queue(call.part(1)).is_none());
        !matches!(self, Self::UnsharedQueue) || QueueRole::of(call.part(1)).is_local() && is_unknown()
    }
}

/// How much of the selection of columns and pages a handler does.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Form {
    /// All of it: the client gets this answer.
    Final,
    /// For [`Reach::Rows`]: the rows up to the end of the page, since no later row can be on the cluster's page.
    Head,
    /// None, for [`Reach::Merged`].
    Whole,
}
