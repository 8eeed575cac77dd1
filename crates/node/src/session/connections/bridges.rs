//! Bridges to other MQTT brokers, as operators see them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use posthouse_model::sync::Mutex;
use posthouse_vhosts::clock::now_ms;

/// A bridge.
#[derive(Debug)]
pub struct BridgeInfo {
    /// Its name in the settings.
    pub name: String,
    /// The virtual host whose messages it forwards.
    pub vhost: String,
    /// The remote broker.
    pub address: String,
    /// The client identifier of the session that buffers outgoing messages.
    pub client_id: String,
    link: Mutex<Link>,
    counts: [AtomicU64; 3],
}

/// The connection to the remote broker.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Link {
    /// Whether the link is up.
    pub is_up: bool,
    /// Since when, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// How often the link was established.
    pub opened: u64,
    /// Why the last link ended or could not be opened, or the last refusal; empty for none.
    pub problem: String,
}

/// Messages that a bridge has forwarded since the broker started.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Forwarded {
    /// Sent to the remote broker.
    pub sent: u64,
    /// Received from the remote broker.
    pub received: u64,
    /// Dropped because either broker refuses them permanently.
    pub refused: u64,
}

impl BridgeInfo {
    /// Describes a bridge without a link.
    pub fn new(name: &str, vhost: &str, address: &str, client_id: &str) -> Self {
        Self {
            name: name.to_owned(),
            vhost: vhost.to_owned(),
            address: address.to_owned(),
            client_id: client_id.to_owned(),
            link: Mutex::new(Link { since_ms: now_ms(), ..Link::default() }),
            counts: Default::default(),
        }
    }

    /// The link as it is now.
    pub fn link(&self) -> Link {
        self.link.lock().clone()
    }

    /// Records that the link is up.
    pub fn set_up(&self) {
        let mut link = self.link.lock();
        *link = Link { is_up: true, since_ms: now_ms(), opened: link.opened + 1, problem: String::new() };
    }

    /// Records that the link is down. Returns whether that is a change: it was up, or the reason differs.
    pub fn set_down(&self, problem: &str) -> bool {
        let mut link = self.link.lock();
        let is_news = link.is_up || link.problem != problem;
        if link.is_up {
            (link.is_up, link.since_ms) = (false, now_ms());
        }
        problem.clone_into(&mut link.problem);
        is_news
    }

    /// Records a refusal that leaves the link up. Returns whether it differs from the previous problem.
    pub fn note_problem(&self, problem: &str) -> bool {
        let mut link = self.link.lock();
        let is_news = link.problem != problem;
        problem.clone_into(&mut link.problem);
        is_news
    }

    /// Adds to the counts.
    pub fn count(&self, Forwarded { sent, received, refused }: Forwarded) {
        for (all, more) in self.counts.iter().zip([sent, received, refused]) {
            all.fetch_add(more, Ordering::Relaxed);
        }
    }

    /// The counts.
    pub fn forwarded(&self) -> Forwarded {
        let [sent, received, refused] =
            [0, 1, 2].map(|index: usize| self.counts[index].load(Ordering::Relaxed));
        Forwarded { sent, received, refused }
    }
}

/// All bridges of the settings.
#[derive(Debug, Default)]
pub struct Bridges(Mutex<Vec<Arc<BridgeInfo>>>);

impl Bridges {
    /// Adds a bridge.
    pub fn add(&self, bridge: Arc<BridgeInfo>) {
        self.0.lock().push(bridge);
    }

    /// Whether a bridge's session has this client identifier.
    pub fn has_client(&self, vhost: &str, client_id: &str) -> bool {
        self.0.lock().iter().any(|bridge| bridge.vhost == vhost && bridge.client_id == client_id)
    }

    /// Lists the bridges by name.
    pub fn list(&self) -> Vec<Arc<BridgeInfo>> {
        self.0.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_changes_are_reported_once() {
        let bridge = BridgeInfo::new("b", "/", "far:1883", "bridge-b");
        assert!(bridge.set_down("refused"));
        assert!(!bridge.set_down("refused"));
        assert!(bridge.set_down("timed out"));
        bridge.set_up();
        assert_eq!((bridge.link().is_up, bridge.link().opened, &*bridge.link().problem), (true, 1, ""));
        assert!(bridge.note_problem("too large") && !bridge.note_problem("too large"));
        assert!(bridge.set_down("too large"), "the link is lost");
        bridge.count(Forwarded { sent: 2, received: 1, refused: 0 });
        bridge.count(Forwarded { sent: 1, ..Forwarded::default() });
        assert_eq!(bridge.forwarded(), Forwarded { sent: 3, received: 1, refused: 0 });
    }
}
