//! Fetches the windows and histories of the other nodes when this one starts, or adopts an exchange.

use std::sync::{Arc, Weak};
use std::time::Duration;

use posthouse_model::lasting;
use posthouse_model::name::Name;
use posthouse_queue::admission::deduplication_window::shared::Through;
use posthouse_storage::meta::MetaError;
use tokio::time::sleep;

use super::commands::{Contents, Fetch};
use super::state::ExchangeState;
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
        let mut states = ExchangeState::all(broker);
        fetch_each(broker, &node, &mut states, Merge::Evicting).await;
        tokio::spawn(lasting::task("exchanges", fetch_until_answered(Arc::downgrade(broker), node, states)));
    }
}

impl Broker {
    /// Begins to fetch the state of an exchange whose window or history is new or was cleared here. Other nodes do not
    /// send again what this one has acknowledged, nor what was published through a node that is gone.
    pub(crate) fn fetch_exchange(self: &Arc<Self>, vhost: &str, name: &str) {
        let Some(requests) = self.requests.get() else { return };
        let Some(state) = ExchangeState::find(self, vhost, name) else { return };
        for node in self.other_names() {
            requests.spawn(lasting::task(
                "exchanges",
                fetch_until_answered(Arc::downgrade(self), node, vec![state.clone()]),
            ));
        }
    }
}

/// Gives up only when the exchanges or the node are gone.
async fn fetch_until_answered(broker: Weak<Broker>, node: Name, mut states: Vec<ExchangeState>) {
    while !states.is_empty() {
        let Some(broker) = broker.upgrade().filter(|broker| broker.nodes().has(&node)) else { return };
        states.retain(|state| !state.has_ended() && state.vhost.check_not_deleted().is_ok());
        if broker.has_joined() {
            fetch_each(&broker, &node, &mut states, Merge::Filling).await;
        }
        drop(broker);
        sleep(RETRY_TIME).await;
    }
}

/// Removes the exchanges that it has fetched. Ends at the first one that the node does not answer for.
async fn fetch_each(broker: &Broker, node: &Name, states: &mut Vec<ExchangeState>, merge: Merge) {
    while let Some(state) = states.last()
        && fetch(broker, node, state, merge).await.is_some()
    {
        states.pop();
    }
}

async fn fetch(broker: &Broker, node: &Name, state: &ExchangeState, merge: Merge) -> Option<()> {
    let (vhost, exchange) = (state.vhost.name().to_string(), state.name.to_string());
    let since = broker.exchange_since(&vhost, &exchange);
    let mut command = Fetch { vhost, exchange, from: 0, id: state.id(broker), since };
    // Added at the end: a value that an earlier page has evicted would look new in a later one.
    let mut unknown = Vec::new();
    loop {
        let (contents, next) = broker.call(node, &command).await.ok()??;
        state.add_messages(contents.messages());
        unknown.extend(state.unknown(&contents));
        if !contents.is_full() {
            break;
        }
        command.from = next;
    }
    let excess = if merge == Merge::Filling { unknown.len().saturating_sub(state.room()) } else { 0 };
    state.add_values(broker.services(), &unknown[excess..], Through::AnyNode);
    Some(())
}

/// Serves [`Fetch`]. Blocks while this node catches up with the definitions.
pub(super) fn answer(broker: &Broker, command: &Fetch) -> Result<Option<(Contents, u64)>, MetaError> {
    let Fetch { vhost, exchange, from, id, since } = command;
    if id.is_some() {
        let find = || ExchangeState::find(broker, vhost, exchange).filter(|state| state.id(broker) == *id);
        return Ok(Some(broker.find_in_cluster(find)?.map(|state| state.read(*from)).unwrap_or_default()));
    }
    let is_current = || broker.exchange_as_of(vhost, exchange) >= *since;
    if let Some(definitions) = broker.shared_definitions().filter(|_| !is_current()) {
        definitions.catch_up()?;
    }
    let read = || ExchangeState::find(broker, vhost, exchange).map(|state| state.read(*from));
    Ok(is_current().then(|| read().unwrap_or_default()))
}
