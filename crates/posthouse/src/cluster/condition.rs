//! Watches whether this node can do its part in the cluster, and tells the other nodes.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use posthouse_cluster::link::{Frame, kind};
use posthouse_cluster::peers::conditions::{self, Condition};
use posthouse_cluster::peers::{Answer, Service};
use posthouse_model::lasting;
use posthouse_node::broker::Broker;
use posthouse_node::broker::condition::Minority;
use posthouse_node::clock::now_ms;
use tokio::time::sleep;
use tracing::{info, warn};

use super::members::MembershipManager;

/// How often this node checks its condition.
const INTERVAL: Duration = Duration::from_millis(250);

/// How long a majority must be out of reach before that is reported. A node that restarts is back sooner.
const PATIENCE: Duration = Duration::from_secs(3);

/// Starts watching this node and the others, for as long as the cluster's threads run.
pub(super) fn start(members: &Arc<MembershipManager>) {
    members.peers.serve(kind::CONDITION, Arc::new(Reporting(members.broker.clone())));
    members.runtime.spawn(lasting::task("conditions", conditions::watch(members.peers.clone(), now_ms)));
    members.runtime.spawn(lasting::task("conditions", watch(members.clone())));
}

async fn watch(members: Arc<MembershipManager>) {
    let mut cut_off_since = None;
    while let Some(broker) = members.broker.upgrade() {
        broker.watch_trouble();
        let lack = lacking_majority(&members, &broker);
        cut_off_since = lack.is_some().then(|| cut_off_since.unwrap_or_else(Instant::now));
        let lack = lack.filter(|_| cut_off_since.is_some_and(|since| since.elapsed() > PATIENCE));
        if broker.set_minority(lack.as_ref().map(|(minority, _)| *minority)) {
            match lack {
                Some((minority, missing)) => warn!(
                    ?missing,
                    "{}, so queues that need one neither confirm nor deliver: start the missing nodes, or repair the \
                     network",
                    minority.reason()
                ),
                None => info!("this node reaches a majority of the cluster and of each group again"),
            }
        }
        drop(broker);
        sleep(INTERVAL).await;
    }
}

/// The majority that is out of reach now, and the nodes that it lacks.
fn lacking_majority(members: &MembershipManager, broker: &Broker) -> Option<(Minority, Vec<String>)> {
    if let Some(missing) = members.missing_for_majority() {
        return Some((Minority::InCluster, missing));
    }
    let missing = Vec::from_iter(broker.voters_needed());
    (!missing.is_empty()).then_some((Minority::InGroup, missing))
}

/// Answers other nodes with this one's condition.
struct Reporting(Weak<Broker>);

impl Service for Reporting {
    fn answer(&self, _: u64, _: Frame) -> Answer {
        let report = |broker: Arc<Broker>| Condition {
            now_ms: now_ms(),
            trouble: broker.trouble().map(str::to_owned),
        };
        Box::pin(std::future::ready(self.0.upgrade().map(|broker| report(broker).encode())))
    }
}
