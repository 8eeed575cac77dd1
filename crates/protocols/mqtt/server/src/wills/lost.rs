//! In a cluster, a surviving node publishes the wills of a failed node.

use posthouse_model::ids::Seq;
use posthouse_node::cluster::remote::mqtt_clients::TakeoverReport;
use posthouse_queue::queue::browse::Which;
use posthouse_vhosts::queue::mqtt_names::{WILLS, of_cluster};
use posthouse_vhosts::queue::walk::walk;
use posthouse_vhosts::vhost::VirtualHost;
use tracing::warn;

use crate::clients::ClientKey;
use crate::opening::connect_bytes::ConnectBytes;
use crate::shared::Mqtt;
use crate::wills::replicated::Latest;
use crate::wills::stored::{FoundWill, StoredWill, user_of};

impl Mqtt {
    /// Updates the index of all nodes' wills. Reads from disk.
    pub(crate) fn follow_wills(&self, vhost: &VirtualHost) {
        self.cluster_wills.caught_up.get_or_init(|| _ = self.catch_up_wills());
        if let Some(queue) = vhost.find_queue(&of_cluster(WILLS.to_owned())) {
            let mut all = self.cluster_wills.lock();
            all.entry(vhost.name().clone()).or_default().follow(&self.broker, vhost, &queue);
        }
    }

    /// Waits until this node's replicas have all wills and tombstones. Returns false if one of them has no leader.
    fn catch_up_wills(&self) -> bool {
        let (vhosts, name) = (self.broker.vhosts().list(), of_cluster(WILLS.to_owned()));
        let mut queues = vhosts.iter().filter_map(|vhost| vhost.find_queue(&name));
        queues.all(|queue| self.broker.catch_up_queue(&queue))
    }

    /// Returns the wills that this node must publish: those of failed nodes if it leads the queue, and its own from
    /// before a crash.
    pub(crate) fn lost_wills(&self, vhost: &VirtualHost) -> Vec<FoundWill> {
        let Some(queue) = vhost.find_queue(&of_cluster(WILLS.to_owned())) else { return Vec::new() };
        let (leads, own) = (vhost.home_elsewhere(queue.id).is_none(), &self.broker.settings().node_name);
        let mut lost: Vec<ClientKey> = {
            let all = self.cluster_wills.lock();
            let latest = all.get(vhost.name()).into_iter().flat_map(|known| &known.latest);
            let is_meant = |will: &Latest| {
                (leads || will.origin().0 == own.as_str()) && self.cluster_wills.is_lost(&self.broker, will)
            };
            latest
                .filter(|(_, will)| is_meant(will))
                .map(|(id, _)| (vhost.name().clone(), id.clone()))
                .collect()
        };
        // Skip wills that are already scheduled.
        lost.retain(|key| !self.wills.has(key));
        lost.iter().filter_map(|key| self.lost_will(key)).collect()
    }

    /// Catches up on all nodes' wills if one of these clients seems to have a will from a failed node: a node that was
    /// offline may not know that the will is already published. Blocks.
    pub(crate) fn check_lost_wills<'a>(
        &self,
        vhost: &VirtualHost,
        clients: impl Iterator<Item = &'a ClientKey>,
        reports: &[TakeoverReport],
    ) {
        let clients: Vec<_> = clients.filter(|key| key.0 == *vhost.name()).collect();
        self.note_orphans(&clients, reports);
        if clients.iter().any(|key| self.place_of_lost(key).is_some())
            && let Some(queue) = vhost.find_queue(&of_cluster(WILLS.to_owned()))
        {
            // Without a leader, the local state is used.
            self.broker.catch_up_queue(&queue);
            self.follow_wills(vhost);
            // A new leader has just built its index anew.
            self.note_orphans(&clients, reports);
        }
    }

    /// Marks the wills of returning clients whose nodes run again. Their next wills would replace them unpublished.
    fn note_orphans(&self, clients: &[&ClientKey], reports: &[TakeoverReport]) {
        let mut all = self.cluster_wills.lock();
        for (vhost, id) in clients.iter().copied() {
            if let Some(will) = all.get_mut(vhost).and_then(|known| known.latest.get_mut(id)) {
                let (node, run) = will.origin();
                will.is_orphan = reports.iter().any(|report| report.node == node && report.run != run);
            }
        }
    }

    /// The number and the connection of the will of a client whose node is gone.
    fn place_of_lost(&self, key: &ClientKey) -> Option<(Seq, Box<str>)> {
        let all = self.cluster_wills.lock();
        let will @ Latest { number, connection, .. } = all.get(&key.0)?.latest.get(&key.1)?;
        let is_lost = self.cluster_wills.is_lost(&self.broker, will) && !self.ending.has(connection);
        is_lost.then(|| (*number, connection.clone()))
    }

    /// The will of a client whose node is gone. A will whose user is gone too is removed instead.
    pub(crate) fn lost_will(&self, key: &ClientKey) -> Option<FoundWill> {
        let queue = self.broker.vhost(&key.0).ok()?.find_queue(&of_cluster(WILLS.to_owned()))?;
        let (number, connection) = self.place_of_lost(key)?;
        let mut found = None;
        let read = walk(self.broker.services(), &queue, Which::Ready, number, &mut |first, _, record| {
            let identity = user_of(&self.broker, record.header(), record.publisher());
            found = (first == number).then(|| (identity, ConnectBytes(record.body().into())));
            false
        });
        if let Err(problem) = read {
            warn!(client_id = &*key.1, %problem, "cannot read a will");
        }
        let (identity, connect) = found?;
        let stored = StoredWill::of_all(queue, key.1.clone(), connection.into());
        let Some(identity) = identity else {
            self.end_will(Some(stored), None);
            return None;
        };
        Some(FoundWill { key: key.clone(), identity, connect, stored })
    }
}
