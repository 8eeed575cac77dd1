//! Enforces the limits of connections and channels for a whole cluster.
//!
//! A node first notes a claim, and then asks the others what they have and claim. Of two rivals, at least the later one
//! sees the other, so the limit is never exceeded. A client is refused only for what exists: if claims are in its way,
//! its node withdraws and tries again. Nothing is stored, no majority is needed, and a silent node counts for nothing.

use std::sync::Arc;
use std::time::Duration;

use posthouse_model::limits;
use posthouse_model::name::Name;
use posthouse_vhosts::random::Random;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::broker::Broker;
use crate::cluster::requests::relay::{BRIEF_TIME, Command, Reply};
use crate::session::connections::limited_counts::{Claim, Limited, SoleName, Usage};

/// The longest pause before another attempt.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Something that is limited, and its maximum.
pub(crate) type Limit = (Limited, u32);

/// Asks a node how much it has and claims of each.
#[derive(Serialize, Deserialize)]
struct CountUsage(Vec<Limited>);

impl Command for CountUsage {
    const NAME: &str = "count_usage";
    const IS_BULKY: bool = false;
    type Output = Vec<Usage>;
}

impl Broker {
    /// Claims another channel for a user, or fails with the user's limit.
    pub fn claim_channel(self: &Arc<Self>, user: &Name) -> Reply<Result<Claim, u32>> {
        let max = limits::bound(self.authorities().user_limits(user).unwrap_or_default().max_channels);
        let limit = max.map(|max| (Limited::UserChannels(user.to_string()), max));
        self.claim_within(limit.into_iter().collect()).map(|claimed| claimed.map_err(|(_, max)| max))
    }

    /// Takes a name that no other connection of the virtual host may have; none if one has it.
    pub fn claim_sole_name(self: &Arc<Self>, vhost: &str, name: &str) -> Reply<Option<SoleName>> {
        let (broker, name) = (self.clone(), Limited::SoleName(vhost.to_owned(), name.to_owned()));
        self.claim_within(vec![(name.clone(), 1)])
            .map(move |claimed| claimed.ok().and_then(|_claim| broker.connections().take_name(name)))
    }

    /// Claims one more of each, or fails with the first limit that the cluster has reached. A standalone broker needs
    /// no claim.
    #[inline]
    pub(crate) fn claim_within(self: &Arc<Self>, limits: Vec<Limit>) -> Reply<Result<Claim, Limit>> {
        let Some(requests) = self.requests.get().filter(|_| !limits.is_empty()) else {
            return Reply::ready(Ok(Claim::default()));
        };
        let broker = self.clone();
        requests.begin(async move {
            if let Some(claim) = attempt(&broker, &limits).await? {
                return Ok(claim);
            }
            // With one rival for each node, random pauses soon find a winner.
            let _turn = broker.connections().contested.lock().await;
            let mut random = Random::seeded();
            loop {
                let begun = Instant::now();
                if let Some(claim) = attempt(&broker, &limits).await? {
                    return Ok(claim);
                }
                let longest = (begun.elapsed() * 8).clamp(PAUSE_MAX / 20, PAUSE_MAX);
                sleep(longest * (random.next_number() % 100) as u32 / 100).await;
            }
        })
    }
}

/// How much of a limit all nodes use together.
#[derive(Debug)]
pub struct LimitedUse {
    /// What is limited.
    pub of: Limited,
    /// How many there are.
    pub open: u32,
    /// How many there may be.
    pub max: u32,
}

/// Counts the limited connections and channels of all virtual hosts, and of the users who are connected to this node.
pub fn count_limited(broker: &Arc<Broker>) -> Reply<Vec<LimitedUse>> {
    let mut all: Vec<Limit> = Vec::new();
    for vhost in broker.vhosts().list() {
        all.extend(
            vhost.max_connections().map(|max| (Limited::VhostConnections(vhost.name().to_string()), max)),
        );
    }
    for user in broker.connections().users() {
        let Some(own) = broker.authorities().user_limits(&user) else { continue };
        all.extend(
            limits::bound(own.max_connections).map(|max| (Limited::UserConnections(user.to_string()), max)),
        );
        all.extend(limits::bound(own.max_channels).map(|max| (Limited::UserChannels(user.to_string()), max)));
    }
    let question = CountUsage(all.iter().map(|(limited, _)| limited.clone()).collect());
    let own = all.into_iter().zip(broker.connections().usage(&question.0));
    let mut totals: Vec<_> = own.map(|((of, max), usage)| LimitedUse { of, open: usage.open, max }).collect();
    let Some(requests) = broker.requests.get().filter(|_| !totals.is_empty()) else {
        return Reply::ready(totals);
    };
    let (broker, (done, counted)) = (broker.clone(), tokio::sync::oneshot::channel());
    // A task of its own, so that the caller may look for the reply seldom.
    requests.spawn(async move {
        for usages in broker.call_others_within(&question, BRIEF_TIME).await {
            totals.iter_mut().zip(usages).for_each(|(total, usage)| total.open += usage.open);
        }
        let _ = done.send(totals);
    });
    Reply::new(async move { counted.await.unwrap_or_default() })
}

/// Returns `None` if the outcome depends on other claims.
async fn attempt(broker: &Broker, limits: &[Limit]) -> Result<Option<Claim>, Limit> {
    let question = CountUsage(limits.iter().map(|(limited, _)| limited.clone()).collect());
    let (claim, mut totals) = broker.connections().claim(&question.0);
    for usages in broker.call_others_within(&question, BRIEF_TIME).await {
        for (total, usage) in totals.iter_mut().zip(usages) {
            total.open += usage.open;
            total.claimed += usage.claimed;
        }
    }
    let totals = || limits.iter().zip(&totals);
    match totals().find(|((_, max), total)| total.open >= *max) {
        Some((reached, _)) => Err(reached.clone()),
        None => Ok(totals().all(|((_, max), total)| total.open + total.claimed < *max).then_some(claim)),
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, CountUsage(limited)| Ok(broker.connections().usage(&limited)));
}
