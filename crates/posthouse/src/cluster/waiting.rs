//! What a starting node waits for, which operators ask it over the control socket.

use std::sync::{Arc, Weak};

use posthouse_cluster::membership::node_file::Cluster;
use posthouse_cluster::peers::Peers;
use posthouse_control::starting::{StartingControl, StartingNode};
use posthouse_model::sync::Mutex;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::replicated::status::has_lost_replicas;
use posthouse_storage::datadir::format_of;
use tokio::runtime::Runtime;

use super::Prepared;
use crate::config::Settings;

/// What a node waits for in [`Step::Clocks`].
pub(super) const UNDECIDED_CLOCKS: &str = "the clocks of the nodes to agree: set them, or start a third node";

/// The present step of a node's start. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Waiting(Arc<Mutex<Step>>);

#[derive(Default)]
pub(super) enum Step {
    #[default]
    Recovery,
    /// The node is in no cluster yet, for this reason.
    Forming(String),
    Majority(Peers, Cluster),
    FirstDefinitions,
    Clocks,
    Groups(Weak<Broker>),
}

impl Waiting {
    pub(super) fn enter(&self, step: Step) {
        *self.0.lock() = step;
    }

    /// Logs why the node is in no cluster yet.
    pub(super) fn for_cluster(&self, reason: &str) {
        tracing::info!("waiting for the cluster: {reason}");
        self.enter(Step::Forming(reason.to_owned()));
    }

    fn describe(&self) -> String {
        match &*self.0.lock() {
            Step::Recovery => "the recovery of its data".to_owned(),
            Step::Forming(reason) => format!("the cluster: {reason}"),
            Step::Majority(peers, cluster) => {
                let is_missing = |node| node != peers.identity().node && peers.protocol(node).is_none();
                let missing = cluster.members.iter().filter(|member| is_missing(member.id));
                match missing.map(|member| &*member.name).collect::<Vec<_>>().join(", ") {
                    none if none.is_empty() => "the definitions of the other nodes".to_owned(),
                    missing => format!("a majority of the cluster's nodes; not connected: {missing}"),
                }
            }
            Step::FirstDefinitions => "the first definitions of the new cluster".to_owned(),
            Step::Clocks => UNDECIDED_CLOCKS.to_owned(),
            Step::Groups(broker) if broker.upgrade().is_some_and(|broker| has_lost_replicas(&broker)) => {
                "new replicas, because its log is damaged: start all other nodes".to_owned()
            }
            Step::Groups(_) => "its replication groups, which need a majority to begin".to_owned(),
        }
    }
}

impl Prepared {
    /// Answers operators until the result is dropped. Returns `None` while there is no data directory, and if the
    /// socket cannot be made, which a later step of the start reports.
    pub(crate) fn answer_operators(&self, runtime: &Runtime, settings: &Settings) -> Option<StartingControl> {
        format_of(&self.data_dir).ok()??;
        let waiting = self.waiting.clone();
        let node = StartingNode {
            version: env!("CARGO_PKG_VERSION"),
            name: settings.node_name(),
            nodes: self.nodes.names.iter().map(|(_, name)| name.to_string()).collect(),
            data_dir: self.data_dir.clone(),
            waiting_for: Box::new(move || waiting.describe()),
            broker: self.broker.clone(),
            // As for a signal: every step of the start can be interrupted.
            stop: super::app::end_phase,
            standby: None,
        };
        let _entered = runtime.enter();
        StartingControl::listen(&settings.server.control_path()?, node).ok()
    }
}
