//! Client takeover in a cluster: before a client is accepted, the other nodes close its earlier connection, and this
//! node catches up on sessions created there.

use std::sync::Arc;

use posthouse_model::name::Name;
use posthouse_node::cluster::remote::mqtt_clients::{MqttClients, TakeMqttClients, TakeoverReport};
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::waker::{Pending, SessionWaker};
use posthouse_vhosts::replication::nodes::ClientName;
use posthouse_vhosts::vhost::VirtualHost;

use crate::clients::{ClientKey, Takeovers};
use crate::shared::Mqtt;

/// A client that has connected.
#[derive(Debug)]
pub(crate) struct PendingClient {
    /// Its client identifier; none if the broker assigned it, so that no other connection can have it.
    key: Option<ClientKey>,
    /// Whether it may have a persistent session.
    stays: bool,
    /// Whether it has asked for a clean start.
    is_clean: bool,
    /// Dropping this resumes the session.
    _pending: Pending,
}

impl Mqtt {
    /// Queues a client for takeover from the other nodes. Returns the positions to wait for; the session is woken when
    /// they have passed.
    pub(crate) fn introduce(
        self: &Arc<Self>,
        key: Option<ClientKey>,
        stays: bool,
        is_clean: bool,
        session: &Arc<SessionWaker>,
    ) -> Positions {
        let (pending, positions) = Pending::new(session);
        if self.newcomers.add(PendingClient { key, stays, is_clean, _pending: pending }) {
            let mqtt = self.clone();
            tokio::task::spawn_blocking(move || mqtt.request_takeovers());
        }
        positions
    }

    /// Waits until the other nodes know how far these clients have got among the retained messages.
    fn await_stored_backlogs(&self, clients: &[ClientName]) {
        let meta = self.broker.store().meta();
        let stored_at = |vhost: &str| self.retained.of(&Name::truncated(vhost)).lock().backlogs_stored_at;
        if clients.iter().any(|(vhost, _)| stored_at(vhost) > meta.committed().0) {
            // Without a majority, the other node does not resume the session either.
            let _ = meta.flush();
        }
    }

    /// Sends takeover requests to the other nodes until no client is pending.
    fn request_takeovers(&self) {
        while let Some(mut newcomers) = self.newcomers.take() {
            let named = newcomers.iter().filter_map(|new| Some((name_of(new.key.as_ref()?), new.is_clean)));
            let (named, clean): (Vec<_>, Vec<_>) = named.unzip();
            let reports =
                if named.is_empty() { Vec::new() } else { self.broker.take_mqtt_clients(named, clean) };
            for &(ref client, since_ms, count) in reports.iter().flat_map(|report| &report.takeovers) {
                self.clients.moves().insert(key_of(client), Takeovers { since_ms, count });
            }
            for vhost in self.broker.vhosts().list() {
                // A failed node may have left a will of one of these clients.
                self.follow_wills(&vhost);
                let clients = newcomers.iter().filter_map(|newcomer| newcomer.key.as_ref());
                self.check_lost_wills(&vhost, clients, &reports);
            }
            newcomers.retain(|newcomer| newcomer.stays);
            if !newcomers.is_empty() {
                // One of their sessions may be on its way from this node to all.
                drop(self.clients.moving.lock());
                // Catch up after the takeover, because closing a connection may change its session.
                self.broker.catch_up_then(Box::new(move || drop(newcomers)));
            }
        }
    }
}

impl MqttClients for Mqtt {
    fn listen_again(&self, vhost: &VirtualHost) {
        self.listen_for_sessions_in(vhost);
    }

    fn give_up(&self, TakeMqttClients { clients, clean, to }: &TakeMqttClients) -> TakeoverReport {
        let node = self.broker.settings().node_name.clone();
        let lost = self.clients.give_up(clients.iter().map(key_of), to, &node);
        for (key, &is_clean) in clients.iter().map(key_of).zip(clean) {
            // The client's new node handles the wills that a crash has left.
            if let Some(will) = self.wills.take(&key).filter(|will| !will.is_lost) {
                will.client_returned(self, is_clean);
            }
            self.move_session(&key, is_clean);
        }
        self.await_stored_backlogs(clients);
        let takeovers = lost.iter().map(|(key, counted)| (name_of(key), counted.since_ms, counted.count));
        TakeoverReport { node, run: Some(self.cluster_wills.run), takeovers: takeovers.collect() }
    }
}

fn name_of((vhost, id): &ClientKey) -> ClientName {
    (vhost.to_string(), id.to_string())
}

fn key_of((vhost, id): &ClientName) -> ClientKey {
    (Name::truncated(vhost), Arc::from(&**id))
}
