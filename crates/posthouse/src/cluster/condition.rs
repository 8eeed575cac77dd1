//! Watches whether this node can do its part in the cluster, and tells the other nodes.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use posthouse_cluster::link::{Frame, kind};
use posthouse_cluster::peers::clocks::Readings;
use posthouse_cluster::peers::conditions::{self, Clock, Condition};
use posthouse_cluster::peers::{Answer, Service};
use posthouse_model::lasting;
use posthouse_node::broker::Broker;
use posthouse_node::broker::condition::Minority;
use posthouse_vhosts::clock;
use tokio::time::sleep;
use tracing::{info, warn};

use super::members::MembershipManager;
use super::waiting::{Step, UNDECIDED_CLOCKS, Waiting};
use super::{PAUSE, SAY_AGAIN};

/// How often this node checks its condition.
const INTERVAL: Duration = Duration::from_millis(250);

/// How long a majority must be out of reach before that is reported. A node that restarts is back sooner.
const PATIENCE: Duration = Duration::from_secs(3);

/// Starts exchanging conditions and clocks with the other nodes, for as long as the cluster's threads run.
pub(super) fn exchange(members: &Arc<MembershipManager>) {
    for kind in [kind::CONDITION, kind::TIME] {
        members.peers.serve(kind, Arc::new(Reporting(members.broker.clone())));
    }
    let watching = conditions::watch(members.peers.clone(), Box::new(NodeClock(members.clone())));
    members.runtime.spawn(lasting::task("conditions", watching));
}

/// Waits until this node knows the time. Before that it must neither stamp messages nor lead.
pub(super) fn wait_for_time(waiting: &Waiting) {
    waiting.enter(Step::Clocks);
    let mut log_at = Instant::now() + PATIENCE;
    while !clock::is_trusted() {
        if Instant::now() >= log_at {
            warn!("waiting for {UNDECIDED_CLOCKS}");
            log_at += SAY_AGAIN;
        }
        std::thread::sleep(PAUSE);
    }
}

/// Starts watching this node, for as long as the cluster's threads run.
pub(super) fn start(members: &Arc<MembershipManager>) {
    members.runtime.spawn(lasting::task("conditions", watch(members.clone())));
}

/// Makes this node depend on a lease on the definitions, and keeps renewing that.
pub(super) fn pause_in_minority(members: &Arc<MembershipManager>, broker: &Broker) {
    broker.require_lease();
    let (broker, group) = (members.broker.clone(), members.group.clone());
    members.runtime.spawn(lasting::task("conditions", async move {
        while let Some(broker) = broker.upgrade() {
            broker.renew_lease(group.renew_lease()).await;
            drop(broker);
            sleep(INTERVAL).await;
        }
    }));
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

struct NodeClock(Arc<MembershipManager>);

impl Clock for NodeClock {
    fn now_ms(&self) -> u64 {
        clock::now_ms()
    }

    fn system_ahead_ns(&self) -> i64 {
        clock::system_ahead_ns()
    }

    fn correct(&self, readings: &Readings) -> bool {
        let is_alone = self.0.group.voters().into_iter().eq([self.0.own()]);
        if let Some(by_ns) = readings.choose(clock::is_trusted(), is_alone) {
            clock::correct(by_ns);
        }
        clock::is_trusted()
    }
}

/// Answers other nodes with this one's condition.
struct Reporting(Weak<Broker>);

impl Service for Reporting {
    fn answer(&self, _: u64, question: Frame) -> Answer {
        let ahead_ms = match question.kind {
            kind::CONDITION => clock::system_ahead_ns() / 1_000_000,
            _ if clock::is_trusted() => 0,
            _ => return Box::pin(std::future::ready(None)),
        };
        let report = |broker: Arc<Broker>| Condition {
            now_ms: clock::now_ms().saturating_add_signed(ahead_ms),
            trouble: broker.trouble().map(str::to_owned),
        };
        Box::pin(std::future::ready(self.0.upgrade().map(|broker| report(broker).encode())))
    }
}
