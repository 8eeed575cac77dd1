//! Makes deduplication exchanges and recent-history exchanges behave as on one broker.
//!
//! Every node has all windows and histories, and routes by its own. Before that it claims what it will use
//! (`arbiter.rs`). It releases the claim when the messages are safe and the other nodes know of them (`spreading.rs`),
//! so the next holder routes by the same state. A node fetches that state when it starts, and when it
//! adopts an exchange (`fetching.rs`).
//!
//! The arbiter is the first node that answers, and stores nothing. If nodes disagree on it, a duplicate may pass. No
//! message is lost, because a node learns of a value only when its message is safe.

mod arbiter;
pub(crate) mod commands;
mod fetching;
mod spreading;
mod state;

use std::collections::BTreeSet;
use std::hash::Hasher;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use fnv::FnvHasher;
use posthouse_model::lasting;
use posthouse_model::name::Name;
use posthouse_model::sync::Mutex;
use posthouse_queue::admission::deduplication_window::shared::Through;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::random::Random;
use posthouse_vhosts::vhost::claims::{Claim, Claims, Uses};
use posthouse_vhosts::vhost::deduplication::AcceptedEntry;
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::broker::Broker;
use crate::cluster::requests::BACKOFF;
use arbiter::{Arbiter, ClaimId, Keys};
use commands::{Acquire, Fetch, Release};
use spreading::Spreading;
use state::ExchangeState;

/// How often the arbiter looks for claims that nobody will release.
const EXPIRY_TIME: Duration = Duration::from_millis(500);

impl Broker {
    /// Shares deduplication windows and histories with the other nodes. Blocks until this node has theirs.
    pub fn share_exchanges(self: &Arc<Self>, runtime: &Handle) {
        let arbiter = Arc::<Mutex<Arbiter>>::default();
        let (acquiring, releasing) = (arbiter.clone(), arbiter.clone());
        self.serve_command(move |_, Acquire { id, keys }| {
            Ok(acquiring.lock().acquire(id, keys, Instant::now()))
        });
        self.serve_command(move |_, Release(id)| {
            releasing.lock().release(&id);
            Ok(())
        });
        self.serve_command(|broker, command: commands::Remember| Ok(spreading::remember(broker, &command)));
        runtime.spawn(lasting::task("exchanges", expire_claims(Arc::downgrade(self), arbiter)));
        self.vhosts().list().iter().for_each(|vhost| vhost.keep_missing_windows(self.store()));
        runtime.block_on(fetching::fetch_from_all(self));
        // Not earlier: other starting nodes would take outdated values for new ones.
        self.serve_command(|broker, command: Fetch| Ok(fetching::answer(broker, &command)?));
        let exchanges = SharedExchanges {
            broker: Arc::downgrade(self),
            own: self.settings().node_name.clone(),
            runtime: runtime.clone(),
            numbers: Mutex::new(Random::seeded()),
            spreading: Spreading::default(),
        };
        // A node joins its cluster once.
        let _ = self.exchange_claims.set(Box::new(SharedClaims(Arc::new(exchanges))));
    }
}

async fn expire_claims(broker: Weak<Broker>, arbiter: Arc<Mutex<Arbiter>>) {
    loop {
        tokio::time::sleep(EXPIRY_TIME).await;
        let Some(broker) = broker.upgrade() else { return };
        let mut offline = broker.other_names();
        offline.retain(|node| !broker.is_online(node));
        arbiter.lock().expire(Instant::now(), |node| offline.iter().any(|name| **name == *node));
    }
}

/// What the claims of this node have in common.
#[derive(Debug)]
struct SharedExchanges {
    broker: Weak<Broker>,
    own: String,
    runtime: Handle,
    /// Random, so that they differ from those of this node's last run.
    numbers: Mutex<Random>,
    spreading: Spreading,
}

struct SharedClaims(Arc<SharedExchanges>);

impl Claims for SharedClaims {
    fn claim(&self, vhost: &Name, uses: Uses) -> Reply<Box<dyn Claim>> {
        let mut claim = Box::new(ClusterClaim {
            shared: self.0.clone(),
            id: ClaimId { node: self.0.own.clone(), number: self.0.numbers.lock().next_number() },
            vhost: vhost.clone(),
            exchanges: uses.values.keys().chain(&uses.histories).cloned().collect(),
            arbiters: BTreeSet::new(),
        });
        let broker = self.0.broker.upgrade();
        let requests = broker.as_ref().and_then(|broker| broker.requests.get().cloned());
        let Some((broker, requests)) = broker.zip(requests) else {
            return Reply::ready(claim as Box<dyn Claim>);
        };
        let keys = keys_of(&broker, vhost, &uses);
        requests.begin(async move {
            if !(keys.exclusive.is_empty() && keys.shared.is_empty()) {
                let (command, mut backoff) = (Acquire { id: claim.id.clone(), keys }, BACKOFF);
                while !claim.is_granted(&broker, &command).await {
                    sleep(backoff.next_pause()).await;
                }
            }
            claim as Box<dyn Claim>
        })
    }

    fn runtime(&self) -> &Handle {
        &self.0.runtime
    }
}

/// The keys to claim. A value that is safe already needs none: its messages are dropped.
fn keys_of(broker: &Broker, vhost: &Name, uses: &Uses) -> Keys {
    // FNV-1a, which is the same in all builds.
    let key_of = |exchange: &Name| {
        let mut hasher = FnvHasher::default();
        [vhost.as_bytes(), &[0], exchange.as_bytes()].into_iter().for_each(|bytes| hasher.write(bytes));
        hasher.finish()
    };
    let mut exclusive: Vec<_> = uses.replayed.iter().map(key_of).collect();
    if let Ok(vhost) = broker.vhost(vhost) {
        let (windows, now_ms) = (vhost.windows(), now_ms());
        for (exchange, values) in &uses.values {
            let key = key_of(exchange);
            let open = values.iter().filter(|&&value| !windows.has_safe(exchange, value, now_ms + 1));
            exclusive.extend(open.map(|&value| key ^ value as u64));
        }
    }
    exclusive.sort_unstable();
    exclusive.dedup();
    Keys { exclusive, shared: uses.histories.iter().map(key_of).collect() }
}

#[derive(Debug)]
struct ClusterClaim {
    shared: Arc<SharedExchanges>,
    id: ClaimId,
    vhost: Name,
    /// The exchanges that its holder may add to.
    exchanges: BTreeSet<Name>,
    /// The nodes that were asked for it.
    arbiters: BTreeSet<Name>,
}

impl ClusterClaim {
    /// Asks the first node that answers, which is this one at the latest.
    async fn is_granted(&mut self, broker: &Broker, command: &Acquire) -> bool {
        let mut nodes = broker.nodes().names;
        nodes.sort_unstable();
        for (_, node) in nodes {
            self.arbiters.insert(node.clone());
            if let Ok(is_granted) = broker.call(&node, command).await {
                return is_granted;
            }
        }
        true
    }

    /// Makes values safe in this node's windows. Returns the positions at which they are durable.
    fn remember(&mut self, broker: &Broker, accepted: &[AcceptedEntry]) -> Positions {
        let mut needs = Positions::default();
        let Ok(vhost) = broker.vhost(&self.vhost) else { return needs };
        let by_exchange = vhost.windows().values_of(accepted);
        for (name, values) in by_exchange {
            let Some(state) = ExchangeState::of(&vhost, &name) else { continue };
            needs.lsn = needs.lsn.max(state.add_values(broker.services(), &values, Through::ThisNode));
            self.exchanges.insert(state.name);
        }
        // Last, because further duplicates begin to wait for as long as a value is in flight.
        let waiting = vhost.windows().decide_accepted(accepted);
        waiting.iter().for_each(|session| session.decided());
        needs
    }
}

impl Claim for ClusterClaim {
    fn finish(mut self: Box<Self>, accepted: Vec<AcceptedEntry>, needs: Positions) -> Reply<()> {
        let finishing = self.shared.runtime.clone().spawn(async move {
            let Some(broker) = self.shared.broker.upgrade() else { return };
            let waker = Arc::default();
            broker.until_passed(&waker, needs).await;
            let durable = self.remember(&broker, &accepted);
            let spread = self.shared.spreading.spread(&broker, &self.vhost, &self.exchanges);
            tokio::join!(broker.until_passed(&waker, durable), spread);
        });
        Reply::new(finishing).map(drop)
    }
}

impl Drop for ClusterClaim {
    fn drop(&mut self) {
        for node in std::mem::take(&mut self.arbiters) {
            let (broker, release) = (self.shared.broker.upgrade(), Release(self.id.clone()));
            // If this fails, the claim expires.
            self.shared.runtime.spawn(async move { broker?.call(&node, &release).await.ok() });
        }
    }
}
