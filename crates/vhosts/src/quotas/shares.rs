//! An amount of which each node of a cluster has a share, as this node knows it from their reports
//! (`node/src/publish/quotas/sharing.rs`).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use posthouse_model::sync::Mutex;

/// How often a node repeats its share.
const REPEAT_TIME: Duration = Duration::from_secs(1);

/// How long the other nodes believe it.
const REPORT_LIFE: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct Shares(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    own: u64,
    /// This node's last report, unless that was of nothing.
    sent: Option<Report>,
    /// By the numbers of the other nodes, with the times at which those have sent them.
    received: BTreeMap<u16, (Report, u64)>,
}

#[derive(Clone, Copy, Debug)]
struct Report {
    share: u64,
    at: Instant,
}

impl Shares {
    /// Sets the share of this node, and returns the sum of all.
    pub fn set_own(&self, own: u64) -> u64 {
        let mut state = self.0.lock();
        state.own = own;
        state.received.retain(|_, (report, _)| report.at.elapsed() < REPORT_LIFE);
        own + state.received.values().map(|(report, _)| report.share).sum::<u64>()
    }

    /// Sets the share of another node, if it has reported one and no later report has overtaken this one.
    pub fn set_reported(&self, (node, sent_us): (u16, u64), share: Option<u64>) {
        let received = &mut self.0.lock().received;
        // The clock of a node begins anew when the node restarts.
        let is_later =
            |(last, last_us): &(Report, u64)| *last_us > sent_us && last.at.elapsed() < REPEAT_TIME;
        if let Some(share) = share.filter(|_| !received.get(&node).is_some_and(is_later)) {
            received.insert(node, (Report { share, at: Instant::now() }, sent_us));
        }
    }

    /// The share of this node, if it is time to report it.
    pub fn take_unreported(&self) -> Option<u64> {
        let mut state = self.0.lock();
        let share = state.own;
        if state.sent.map_or(share == 0, |sent| sent.share == share && sent.at.elapsed() < REPEAT_TIME) {
            return None;
        }
        state.sent = (share > 0).then(|| Report { share, at: Instant::now() });
        Some(share)
    }
}
