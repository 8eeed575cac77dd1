//! Statistics of queues, connections and the process. A thread samples them periodically, so that requests for rates,
//! totals and sorted lists need not lock every queue.
//!
//! The thread pauses for a hundred times the processor time of the last sample, at least a second, so it uses at most
//! 1 % of a core. Waiting for a core or a lock does not count, or a busy machine would have no statistics for minutes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use posthouse_model::queue_kind::QueueKind;
use posthouse_model::sync::Mutex;
use posthouse_node::broker::Broker;
use posthouse_node::session::connections::{Churn, Connections};
use posthouse_storage::wal::LogCounts;
use posthouse_vhosts::clock;
use posthouse_vhosts::connection::channel_counts::ChannelCounts;
use posthouse_vhosts::connection::info::{ConnectionInfo, TrafficCounts};
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::store::Store;
use posthouse_vhosts::vhost::activity::ActivityCounts;

pub mod delay;
mod drops;
pub mod history;
mod limits;
pub mod mqtt;
pub mod process;
mod queue_lists;
mod samples;

use posthouse_vhosts::monitoring::counts::Counts;
pub use posthouse_vhosts::monitoring::totals::{ByKind, KindStats, Totals};

use delay::Delay;
use history::History;
use process::ProcessCounts;
pub use samples::{QueueStats, VhostStats, Waiting};

/// Shortest pause between two samples.
const PERIOD: Duration = Duration::from_secs(1);
/// Length of a pause, as a multiple of the processor time of the sample before it.
const PAUSE_FACTOR: u32 = 100;

/// With more queues than this, a request does not wait for a new sample, which locks each of them.
const RESAMPLED_QUEUES_MAX: usize = 5_000;

/// Statistics of queues, connections and the process, as of the last sample.
#[derive(Debug, Default)]
pub struct Statistics {
    latest: Mutex<Option<Arc<Sample>>>,
    /// Held while a sample is taken, which continues the last one.
    sampling: Mutex<()>,
    /// Channels that were queried within a minute, by connection and number. Only their sessions know their counts.
    channels: Mutex<HashMap<(u64, u16), History<ChannelCounts>>>,
}

/// How long channels are remembered after their last query.
const CHANNELS_KEPT_MS: u64 = 60_000;

/// Statistics at one time.
#[derive(Clone, Debug)]
pub struct Sample {
    /// Virtual hosts by name.
    pub vhosts: Vec<VhostStats>,
    /// Connections by age.
    pub connections: Vec<ConnectionStats>,
    /// Messages of all virtual hosts. Events include those of deleted ones.
    pub messages: History<Counts>,
    /// Those among them that wait for a consumer.
    pub waiting: History<Waiting>,
    /// How long messages wait in the slowest queue of all virtual hosts.
    pub delay: History<Delay>,
    /// Publishes, and queues created and deleted, in all virtual hosts.
    pub activity: History<ActivityCounts>,
    /// Connections and channels opened and closed.
    pub churn: History<Churn>,
    /// Resources used by the process.
    pub process: History<ProcessCounts>,
    /// Writes and syncs of the log.
    pub log: History<LogCounts>,
    /// Events of deleted virtual hosts.
    deleted: Totals,
}

/// Statistics of a connection.
#[derive(Clone, Debug)]
pub struct ConnectionStats {
    /// The connection.
    pub info: Arc<ConnectionInfo>,
    /// Its traffic.
    pub traffic: History<TrafficCounts>,
}

impl Statistics {
    /// Returns the latest sample.
    pub fn latest(&self, broker: &Broker) -> Arc<Sample> {
        let latest = self.latest.lock().clone();
        latest.unwrap_or_else(|| self.sample(broker))
    }

    /// Returns a sample that has exactly the present queues: the latest one, a new one, or with many queues the latest
    /// one with its lists corrected.
    pub fn with_all_queues(&self, broker: &Broker) -> Arc<Sample> {
        let (latest, vhosts) = (self.latest(broker), broker.vhosts().list());
        let has_same_vhosts = vhosts.len() == latest.vhosts.len()
            && latest.vhosts.iter().zip(&vhosts).all(|(seen, vhost)| Arc::ptr_eq(&seen.vhost, vhost));
        if has_same_vhosts && latest.vhosts.iter().all(VhostStats::is_current) {
            return latest;
        }
        let queues: usize = latest.vhosts.iter().map(|stats| stats.queues.len()).sum();
        drop(latest);
        let corrected = (has_same_vhosts && queues > RESAMPLED_QUEUES_MAX).then(|| self.correct_lists());
        corrected.flatten().unwrap_or_else(|| self.sample(broker))
    }

    /// Corrects the lists of queues in the latest sample, in place unless another request is reading them.
    fn correct_lists(&self) -> Option<Arc<Sample>> {
        let _turn = self.sampling.lock();
        let seen = self.latest.lock().clone()?;
        let changes: Vec<_> = seen.vhosts.iter().map(VhostStats::changes).collect();
        drop(seen);
        let mut latest = self.latest.lock();
        for (stats, changes) in Arc::make_mut(latest.as_mut()?).vhosts.iter_mut().zip(changes) {
            if let Some(changes) = changes {
                stats.apply(changes);
            }
        }
        latest.clone()
    }

    /// Continues the counts of these channels, by connection and number, from when they were last queried. The first
    /// time they have no rates.
    pub fn of_channels(
        &self,
        channels: impl Iterator<Item = ((u64, u16), ChannelCounts)>,
    ) -> Vec<History<ChannelCounts>> {
        let (now_ms, mut known) = (clock::uptime_ms(), self.channels.lock());
        let histories = channels.map(|(id, counts)| {
            // A channel's number may be that of a closed one.
            let before = known.get(&id).filter(|before| before.counts.is_before(&counts));
            let history = next(before, now_ms, counts);
            known.insert(id, history.clone());
            history
        });
        histories.collect()
    }

    fn forget_channels(&self) {
        let now_ms = clock::uptime_ms();
        self.channels.lock().retain(|_, history| history.taken_ms() + CHANNELS_KEPT_MS > now_ms);
    }

    /// Takes a sample now.
    pub fn sample(&self, broker: &Broker) -> Arc<Sample> {
        let _turn = self.sampling.lock();
        let (before, now_ms) = (self.latest.lock().clone(), clock::uptime_ms());
        let empty =
            || Arc::new(Sample::empty(broker.store(), broker.services(), broker.connections(), now_ms));
        let next = Arc::new(before.unwrap_or_else(empty).next(broker, now_ms));
        *self.latest.lock() = Some(next.clone());
        next
    }
}

/// Starts the thread; it ends when the broker is dropped or stopped.
pub fn start(broker: &Arc<Broker>, statistics: Arc<Statistics>) -> std::io::Result<()> {
    let sampled = Arc::downgrade(broker);
    broker.workers().spawn("statistics", move |stopping| {
        let (mut pause, mut drops) = (PERIOD, drops::Drops::default());
        let mut reviews = limits::Reviews::default();
        if let Some(broker) = sampled.upgrade() {
            // Recovered state may be above a limit already.
            reviews.run(&broker);
        }
        while stopping.pause(pause) {
            let Some(broker) = sampled.upgrade() else { return };
            let began = clock::thread_time();
            drops.log(&statistics.sample(&broker), clock::uptime_ms());
            statistics.forget_channels();
            broker.connections().forget_traffic(&|vhost| broker.vhost(vhost).is_err());
            reviews.run(&broker);
            pause = (clock::thread_time().saturating_sub(began) * PAUSE_FACTOR).max(PERIOD);
        }
    })
}

impl Sample {
    /// Creates a sample without virtual hosts and connections.
    fn empty(store: &Store, services: &Services, connections: &Connections, now_ms: u64) -> Self {
        Self {
            vhosts: Vec::new(),
            connections: Vec::new(),
            messages: History::new(now_ms, Counts::default()),
            waiting: History::new(now_ms, Waiting::default()),
            delay: History::new(now_ms, Delay::default()),
            activity: History::new(now_ms, ActivityCounts::default()),
            churn: History::new(now_ms, connections.churn()),
            process: History::new(now_ms, ProcessCounts::now(store)),
            log: History::new(now_ms, log_counts(services)),
            deleted: Totals::default(),
        }
    }

    fn next(&self, broker: &Broker, now_ms: u64) -> Self {
        let turn = samples::Turn::new(now_ms, &self.vhosts);
        let traffic = broker.connections().traffic_by_vhost();
        let vhosts = broker.vhosts().list().into_iter().map(|vhost| {
            let before = self.vhost(vhost.name()).filter(|before| Arc::ptr_eq(&before.vhost, &vhost));
            let traffic = traffic.get(&**vhost.name()).copied().unwrap_or_default();
            VhostStats::next(before, vhost, turn, traffic)
        });
        let (vhosts, mut deleted): (Vec<_>, _) = (vhosts.collect(), self.deleted.clone());
        let is_there = |before: &VhostStats| {
            let same = find_vhost(&vhosts, before.vhost.name());
            same.is_some_and(|same| Arc::ptr_eq(&same.vhost, &before.vhost))
        };
        for gone in self.vhosts.iter().filter(|before| !is_there(before)) {
            VhostStats::next(Some(gone), gone.vhost.clone(), turn, TrafficCounts::default())
                .add_to(&mut deleted);
        }
        let (mut messages, mut activity) = (Counts::default(), ActivityCounts::default());
        deleted.kinds.iter().for_each(|kind| messages.add_events(&kind.counts));
        deleted.activity.iter().for_each(|counts| activity.add(counts));
        for stats in &vhosts {
            messages.add(&stats.messages.counts);
            activity.add(&stats.activity.counts);
        }
        let waiting = vhosts.iter().map(|stats| stats.waiting.counts).fold(Waiting::default(), Waiting::plus);
        let delay = vhosts.iter().map(|stats| stats.delay.counts).max().unwrap_or_default();
        Self {
            vhosts,
            waiting: self.waiting.next_of_day(now_ms, waiting),
            delay: self.delay.next_of_day(now_ms, delay),
            connections: self.next_connections(broker.connections(), now_ms),
            messages: self.messages.next_of_day(now_ms, messages),
            activity: self.activity.next_of_day(now_ms, activity),
            churn: self.churn.next_of_day(now_ms, broker.connections().churn()),
            process: self.process.next_of_day(now_ms, ProcessCounts::now(broker.store())),
            log: self.log.next_of_day(now_ms, log_counts(broker.services())),
            deleted,
        }
    }

    /// Returns the events of all virtual hosts, including deleted ones.
    pub fn totals(&self) -> Totals {
        let mut totals = self.deleted.clone();
        self.vhosts.iter().for_each(|stats| stats.add_to(&mut totals));
        totals
    }

    /// Returns the bytes of memory that queues take by type, as in [`QueueKind::ALL`].
    pub fn queue_memory(&self) -> [u64; QueueKind::ALL.len()] {
        let mut kinds = [0; QueueKind::ALL.len()];
        for queue in self.vhosts.iter().flat_map(|vhost| vhost.queues.iter()) {
            kinds[queue.kind as usize] += queue.memory as u64;
        }
        kinds
    }

    /// Returns the statistics of a virtual host.
    pub fn vhost(&self, name: &str) -> Option<&VhostStats> {
        find_vhost(&self.vhosts, name)
    }

    fn next_connections(&self, connections: &Connections, now_ms: u64) -> Vec<ConnectionStats> {
        // Both lists are by age.
        let mut before = self.connections.iter().peekable();
        let connections = connections.list().into_iter().map(|info| {
            while before.next_if(|before| before.info.id < info.id).is_some() {}
            let counts = info.traffic.counts();
            let traffic = match before.next_if(|before| before.info.id == info.id) {
                Some(before) => before.traffic.next(now_ms, counts),
                None => History::new(now_ms, counts),
            };
            ConnectionStats { info, traffic }
        });
        connections.collect()
    }
}

fn find_vhost<'a>(vhosts: &'a [VhostStats], name: &str) -> Option<&'a VhostStats> {
    let at = vhosts.binary_search_by(|stats| (**stats.vhost.name()).cmp(name)).ok()?;
    vhosts.get(at)
}

/// Writes and syncs of the log, if there is one.
fn log_counts(services: &Services) -> LogCounts {
    services.wal().map(|wal| wal.counts()).unwrap_or_default()
}

/// Appends a sample to a history, or starts a new history.
fn next<C: Copy + PartialEq>(before: Option<&History<C>>, now_ms: u64, counts: C) -> History<C> {
    match before {
        Some(before) => before.next(now_ms, counts),
        None => History::new(now_ms, counts),
    }
}

#[cfg(test)]
mod tests {
    use posthouse_node::broker::declare::{DeleteIf, QueueDeclaration};
    use posthouse_node::lifecycle::start::StorageMode;
    use posthouse_node::lifecycle::start::testing::{PLENTY_BYTES, broker};
    use posthouse_vhosts::queue::handle::QueueHandle;

    use super::*;

    #[test]
    fn list_of_many_queues_follows_declarations_and_deletions_without_a_new_sample() {
        let broker = broker(StorageMode::InMemory, PLENTY_BYTES);
        let (vhost, statistics) = (broker.vhost("/").unwrap(), Statistics::default());
        let declare = |name: &str| {
            let declaration = QueueDeclaration { name: name.into(), ..QueueDeclaration::default() };
            broker.declare_queue(&vhost, declaration, 1).unwrap();
        };
        (0..=RESAMPLED_QUEUES_MAX).for_each(|number| declare(&format!("q{number}")));
        let first = statistics.with_all_queues(&broker);
        for (deleted, declared) in [
            (&["q0", "q77"][..], &["a", "q77", "q300a", "q300b", "z"][..]),
            (&["z"], &[]),
            (&[], &["q4999a"]),
        ] {
            for name in deleted {
                broker.delete_queue(&vhost, name, DeleteIf::default(), None).unwrap();
            }
            declared.iter().for_each(|name| declare(name));
            let sample = statistics.with_all_queues(&broker);
            let listed = sample.vhosts[0].queues.iter().map(|stats| stats.queue.id);
            assert!(listed.eq(vhost.queues().iter().map(|queue| queue.id)), "{deleted:?} {declared:?}");
            assert_eq!(
                sample.vhosts[0].kinds[QueueKind::Classic as usize].queues,
                vhost.queue_count() as u64
            );
            assert_eq!(sample.activity.counts, first.activity.counts);
        }
        assert_eq!(first.vhosts[0].queues.len(), RESAMPLED_QUEUES_MAX + 1);
    }

    /// There are tens of thousands of queues, most of them empty. The allocator rounds up to 896 bytes, of which the
    /// counters of references take 16. Statistics are there twice.
    #[test]
    fn idle_queue_is_small() {
        assert!(size_of::<QueueHandle>() <= 880, "{} bytes", size_of::<QueueHandle>());
        assert!(size_of::<QueueStats>() <= 56, "{} bytes", size_of::<QueueStats>());
    }
}
