//! Whether a node can do its part in its cluster: it may be short of a resource, or cut off from the majority.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicI64;
use std::time::{Duration, Instant};

use posthouse_model::sync::Mutex;
use posthouse_vhosts::replication::groups::Groups;
use posthouse_vhosts::replication::of_cluster::OfCluster;
use tracing::{info, warn};

use super::Broker;

/// A disk is slow if one sync takes longer.
const SLOW_SYNC: Duration = Duration::from_secs(2);

/// How long a node counts as troubled after the cause has gone. Alarms come and go as publishers are blocked and
/// resumed, and leadership must not follow each time.
const AFTERMATH: Duration = Duration::from_secs(10);

/// The majority that a node cannot reach.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Minority {
    /// That of the cluster's nodes.
    InCluster,
    /// Only that of a group which has fewer replicas than there are nodes.
    InGroup,
}

impl Minority {
    /// The reason that the log, `connection.blocked` and health checks give.
    pub const fn reason(self) -> &'static str {
        match self {
            Self::InCluster => "this node cannot reach a majority of the cluster",
            Self::InGroup => "this node cannot reach a majority of a replication group",
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Condition {
    trouble: Mutex<Trouble>,
    minority: Mutex<Option<Minority>>,
    /// The nodes that groups lack in a minority.
    needed: Mutex<BTreeSet<String>>,
    /// When the standby for which the broker is [demoted](super::demoted) has last shown that it still follows.
    pub(super) followed_at: Mutex<Option<Instant>>,
    /// With `cluster.pause_minority`, the end of the [lease](super::definitions_lease) by the steady clock.
    pub(super) lease_until_ns: OfCluster<AtomicI64>,
}

#[derive(Debug, Default)]
struct Trouble {
    until: Option<Instant>,
    reason: Option<&'static str>,
}

impl Trouble {
    /// Returns whether the reason has changed. `sync` is how long the present sync has taken so far.
    fn update(&mut self, now: Instant, alarm: Option<&'static str>, sync: Option<Duration>) -> bool {
        let cause = alarm.or((sync > Some(SLOW_SYNC)).then_some("slow to sync its disk"));
        if cause.is_some() {
            self.until = Some(now + AFTERMATH);
        }
        let reason = cause.or(self.reason).filter(|_| self.until > Some(now));
        std::mem::replace(&mut self.reason, reason) != reason
    }
}

impl Broker {
    /// Why this node should not lead replication groups, as of the last [`Self::watch_trouble`].
    pub fn trouble(&self) -> Option<&'static str> {
        self.condition.trouble.lock().reason
    }

    /// Checks the alarms and the speed of the disk. While either is a problem, healthy nodes take over this one's
    /// groups.
    pub fn watch_trouble(&self) {
        let (alarm, sync) = (self.alarms.own_reason(), self.wal().and_then(|wal| wal.current_sync()));
        let mut trouble = self.condition.trouble.lock();
        if !trouble.update(Instant::now(), alarm, sync) {
            return;
        }
        match trouble.reason {
            Some(reason) => {
                let advice = match alarm {
                    Some(_) => "consume or purge messages, or give it more room",
                    None => "check the disk, and what else uses it",
                };
                warn!("this node is {reason}: it leads no group that a healthy node can; {advice}");
            }
            None => info!("this node has recovered, and may lead groups again"),
        }
        if let Some(replicas) = self.services().groups().and_then(Groups::shared_replicas) {
            replicas.set_troubled(trouble.reason.is_some());
        }
    }

    /// The majority that this node cannot reach, if any.
    pub fn minority(&self) -> Option<Minority> {
        *self.condition.minority.lock()
    }

    /// Sets [`Self::minority`], and returns whether it has changed. In a minority, publishers are blocked while their
    /// messages go unanswered from one call to the next: groups with fewer replicas than nodes may still work.
    pub fn set_minority(&self, minority: Option<Minority>) -> bool {
        let has_changed = std::mem::replace(&mut *self.condition.minority.lock(), minority) != minority;
        if has_changed || minority.is_some() {
            let needed = self.voters_needed();
            let concerns_all = std::mem::replace(&mut *self.condition.needed.lock(), needed.clone())
                != needed
                || has_changed;
            let connections = self.connections.list();
            let concerned = connections.iter().filter(|info| info.waker.check_stall() || concerns_all);
            concerned.for_each(|info| info.waker.alarms_changed());
        }
        has_changed
    }
}

/// Something that is wrong with a node, until it has healed or an operator has mended it.
#[derive(Debug)]
pub struct Defect {
    /// What is wrong, in one line. Callers without a login read it, so it names no queue, virtual host or path.
    pub reason: String,
    /// Whether clients are better served by another node.
    pub is_unready: bool,
}

/// How often a call that waits for a queue checks whether that still has its majority.
pub const MAJORITY_CHECK: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trouble_outlasts_a_long_sync_or_an_alarm() {
        let (mut trouble, now) = (Trouble::default(), Instant::now());
        assert!(!trouble.update(now, None, Some(SLOW_SYNC)));
        assert!(trouble.update(now, None, Some(SLOW_SYNC * 2)));
        assert!(!trouble.update(now + AFTERMATH / 2, None, None));
        assert_eq!(trouble.reason, Some("slow to sync its disk"));
        assert!(trouble.update(now + AFTERMATH, None, None));
        assert_eq!(trouble.reason, None);
        assert!(trouble.update(now + AFTERMATH, Some("low on disk"), None));
        assert!(!trouble.update(now + AFTERMATH, None, None));
    }
}
