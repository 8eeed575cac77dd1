//! In a cluster, every node shows the link states of all bridges. A node sends its changes to the others, and fetches
//! what they know when it starts.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_node::admin::relay::Command;
use posthouse_node::session::positions::Positions;
use posthouse_node::session::waker::{Pending, SessionWaker};
use serde::{Deserialize, Serialize};

use crate::mqtt::shared::Mqtt;

/// The state of a bridge's link.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LinkState {
    pub(super) is_up: bool,
    /// The node that runs the bridge; none for a bridge of another broker.
    pub(super) node: Option<String>,
}

/// A part of the next message to the other nodes.
#[derive(Debug)]
pub(super) enum Update {
    Link(String, LinkState),
    /// Dropping this resumes a session.
    Awaited {
        _pending: Pending,
    },
}

/// Shows the states of bridges, by their names.
#[derive(Serialize, Deserialize)]
struct ShowLinks(BTreeMap<String, LinkState>);

impl Command for ShowLinks {
    const NAME: &str = "show_bridge_links";
    const IS_BULKY: bool = false;
    type Output = bool;
}

/// Returns the states that a node shows.
#[derive(Serialize, Deserialize)]
struct ListLinks {}

impl Command for ListLinks {
    const NAME: &str = "list_bridge_links";
    type Output = BTreeMap<String, LinkState>;
}

impl Mqtt {
    /// Begins to take the states of the other nodes.
    pub(in crate::mqtt) fn follow_links(self: &Arc<Self>) {
        self.serve(|mqtt, ShowLinks(links)| {
            links.into_iter().for_each(|(name, state)| mqtt.note_link(&name, state));
            true
        });
        self.serve(|mqtt, ListLinks {}| {
            let mut links = mqtt.sys_topics.bridges.lock().clone();
            links.extend(mqtt.own_links());
            links
        });
        let mqtt = self.clone();
        tokio::spawn(async move {
            for (name, state) in mqtt.broker.call_others(&ListLinks {}).await.into_iter().flatten() {
                if !mqtt.sys_topics.bridges.lock().contains_key(&name) {
                    mqtt.note_link(&name, state);
                }
            }
        });
    }

    /// Repeats the states of this node's bridges for nodes that have missed them, and ends the links of offline nodes.
    pub(super) fn refresh_links(&self) {
        self.own_links().into_iter().for_each(|(name, state)| self.spread(Update::Link(name, state)));
        for state in self.sys_topics.bridges.lock().values_mut() {
            state.is_up &= state.node.as_ref().is_none_or(|node| self.broker.is_online(node));
        }
    }

    fn own_links(&self) -> Vec<(String, LinkState)> {
        let bridges = self.broker.connections().bridges().list();
        bridges.iter().map(|bridge| (bridge.name.clone(), self.own_link(bridge.link().is_up))).collect()
    }

    pub(super) fn own_link(&self, is_up: bool) -> LinkState {
        LinkState { is_up, node: Some(self.broker.settings().node_name.clone()) }
    }

    /// Returns the positions of a session at which the other nodes show all earlier changes.
    pub(in crate::mqtt) fn links_shown_at(&self, session: &Arc<SessionWaker>) -> Positions {
        let (pending, positions) = Pending::new(session);
        self.spread(Update::Awaited { _pending: pending });
        positions
    }

    /// Sends an update to the other nodes, if there are any, after the earlier ones.
    pub(super) fn spread(&self, update: Update) {
        if !self.broker.is_in_cluster() || !self.sys_topics.updates.add(update) {
            return;
        }
        let (broker, updates) = (self.broker.clone(), self.sys_topics.updates.clone());
        tokio::spawn(async move {
            while let Some(round) = updates.take() {
                let mut links = BTreeMap::new();
                for update in &round {
                    if let Update::Link(name, state) = update {
                        links.insert(name.clone(), state.clone());
                    }
                }
                broker.call_others(&ShowLinks(links)).await;
            }
        });
    }
}
