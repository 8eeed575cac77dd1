//! Fetches the windows and histories of the other nodes when this one starts, or adopts an exchange.

use std::sync::{Arc, Weak};
use std::time::Duration;

use posthouse_model::name::Name;
use posthouse_queue::admission::deduplication_window::shared::Through;
use tokio::time::sleep;

use super::commands::Fetch;
use super::state::ExchangeState;
use crate::admin::relay::CallResult;
use crate::broker::Broker;

/// How often a node that has not answered is asked again.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// Where the values go that only the other node has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Merge {
    /// They evict this node's, because the other node has run while this one was down.
    Evicting,
    /// They only fill free room, because the other node may have been down for longer.
    Filling,
}

/// Returns when this node has the state of all that answer. The others are asked until they do.
pub(super) async fn fetch_from_all(broker: &Arc<Broker>) {
    for node in broker.other_names() {
        if fetch(broker, &node, ExchangeState::all(broker), Merge::Evicting).await.is_err() {
            tokio::spawn(fetch_later(Arc::downgrade(broker), node));
        }
    }
}

impl Broker {
    /// Begins to fetch the state of an exchange whose window or history is new or was cleared here. Other nodes do not
    /// send again what this one has acknowledged, and it may have put that into an earlier exchange of the name.
    pub(crate) fn fetch_exchange(self: &Arc<Self>, vhost: &str, name: &str) {
        let Some(requests) = self.requests.get() else { return };
        let Some(state) = ExchangeState::find(self, vhost, name) else { return };
        for node in self.other_names() {
            requests.spawn(fetch_until_answered(Arc::downgrade(self), node, state.clone()));
        }
    }
}

/// Gives up only when the exchange or the node is gone.
async fn fetch_until_answered(broker: Weak<Broker>, node: Name, state: ExchangeState) {
    while !state.has_ended() && state.vhost.check_not_deleted().is_ok() {
        let Some(broker) = broker.upgrade().filter(|broker| broker.nodes().has(&node)) else { return };
        if broker.has_joined() && fetch(&broker, &node, vec![state.clone()], Merge::Filling).await.is_ok() {
            return;
        }
        drop(broker);
        sleep(RETRY_TIME).await;
    }
}

async fn fetch_later(broker: Weak<Broker>, node: Name) {
    loop {
        sleep(RETRY_TIME).await;
        let Some(broker) = broker.upgrade().filter(|broker| broker.nodes().has(&node)) else { return };
        if broker.is_online(&node)
            && fetch(&broker, &node, ExchangeState::all(&broker), Merge::Filling).await.is_ok()
        {
            return;
        }
    }
}

async fn fetch(broker: &Broker, node: &Name, states: Vec<ExchangeState>, merge: Merge) -> CallResult<()> {
    for state in states {
        let mut command = Fetch {
            vhost: state.vhost.name().to_string(),
            exchange: state.name.to_string(),
            from: 0,
            catches_up: merge == Merge::Filling,
        };
        // Added at the end: a value that an earlier page has evicted would look new in a later one.
        let mut unknown = Vec::new();
        loop {
            let (contents, next) = broker.call(node, &command).await?;
            state.add_messages(contents.messages());
            unknown.extend(state.unknown(&contents));
            if !contents.is_full() {
                break;
            }
            (command.from, command.catches_up) = (next, false);
        }
        let excess = if merge == Merge::Filling { unknown.len().saturating_sub(state.room()) } else { 0 };
        state.add_values(broker.services(), &unknown[excess..], Through::AnyNode);
    }
    Ok(())
}
