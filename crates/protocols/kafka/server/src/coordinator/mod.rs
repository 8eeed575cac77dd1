//! Runs the state machines of consumer groups and transactions on the leaders of the streams that store them.
//!
//! A name belongs to one of a virtual host's [coordinator streams](coordinator_stream_of). Its leader loads the
//! stream's table into a [`Coordinator`], which is void as soon as another node leads.

mod catalog;
mod coverage;
mod delays;
mod limits;
mod listing;
mod orphans;
mod participants;
mod reign;
mod settings;
mod transacting;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use posthouse_kafka::ErrorCode;
use posthouse_kafka::groups::{Offset, Partition};
use posthouse_model::ids::QueueId;
use posthouse_model::lasting;
use posthouse_model::sync::Mutex;
use posthouse_node::broker::Broker;
use posthouse_node::broker::consumer_groups::{ConsumerGroups, GroupDelay};
use posthouse_node::broker::coordinators::{coordinator_stream_of, coordinator_streams};
use posthouse_node::log::{Log, Partitions};
use posthouse_node::session::client::Client;
use posthouse_vhosts::clock::is_trusted;
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::departures::Departure;
use posthouse_vhosts::vhost::partitions::partition_name;
use tokio::runtime::Handle;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tracing::error;

use super::KafkaSettings;
pub(super) use reign::{Coordinator, Machines};
pub(super) use settings::ConfigureGroup;
pub(super) use transacting::{Claim, Verdict, new_producer_id};

/// The resolution of all timeouts of members and transactions.
const TICK: Duration = Duration::from_millis(250);
/// How many ticks apart this node looks for streams that it has begun to lead. Their transactions may need an end
/// before any client asks.
const TICKS_PER_SEARCH: u64 = 4;
/// How many ticks apart the producers in partitions are counted.
const TICKS_PER_COUNT: u64 = 20;
/// How long a request waits for other nodes or the disk. The client then gets an error on which it tries again.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The reign in which a coordinator was loaded; none if its table is unreadable.
type Loaded = (u64, Option<Arc<Coordinator>>);

/// The coordinators of this node.
pub(super) struct Coordinators {
    broker: Arc<Broker>,
    runtime: Handle,
    itself: Weak<Self>,
    by_stream: Mutex<HashMap<QueueId, Loaded>>,
    promises: Mutex<coverage::Promises>,
    delays: Mutex<delays::ByGroup<GroupDelay>>,
    offsets_retention_ms: u64,
}

impl std::fmt::Debug for Coordinators {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Coordinators").finish_non_exhaustive()
    }
}

impl Coordinators {
    /// Starts them in the current runtime. They run until the result is dropped.
    pub(super) fn start(broker: &Arc<Broker>, settings: &KafkaSettings) -> Arc<Self> {
        let max_group_delay = settings.max_group_delay;
        let all = Arc::new_cyclic(|itself| Self {
            broker: broker.clone(),
            runtime: Handle::current(),
            itself: itself.clone(),
            by_stream: Mutex::default(),
            promises: Mutex::default(),
            delays: Mutex::default(),
            offsets_retention_ms: settings.offsets_retention.as_millis() as u64,
        });
        broker.show_consumer_groups(Arc::downgrade(&all) as Weak<dyn ConsumerGroups>);
        coverage::serve(&all);
        participants::serve(&all);
        settings::serve(&all);
        transacting::serve(&all);
        if !broker.is_in_cluster() {
            broker.vhosts().list().iter().for_each(|vhost| all.abort_orphans(vhost));
        }
        all.runtime.spawn(lasting::task("coordinators", keep_time(Arc::downgrade(&all))));
        all.runtime
            .spawn(lasting::task("group-delays", delays::measure(Arc::downgrade(&all), max_group_delay)));
        all
    }

    /// The coordinator of a group or a transactional id, if this node is it.
    pub(super) fn of(&self, vhost: &Arc<VirtualHost>, name: &str) -> Result<Arc<Coordinator>, ErrorCode> {
        self.of_stream(vhost, &coordinator_stream_of(name))
    }

    /// The coordinators that this node has for a virtual host.
    pub(super) fn all_of(&self, vhost: &Arc<VirtualHost>) -> Vec<Arc<Coordinator>> {
        coordinator_streams().filter_map(|stream| self.of_stream(vhost, &stream).ok()).collect()
    }

    /// Finds a coordinator's stream, or declares it.
    pub(super) async fn stream(&self, vhost: &Arc<VirtualHost>, name: &str) -> Result<Log, ErrorCode> {
        if vhost.find_queue(name).is_none() {
            // It fails if the virtual host is deleted, and takes long if the cluster has no majority.
            let _ = timeout(WAIT_TIMEOUT, self.broker.declare_coordinator_stream(vhost, name)).await;
        }
        Log::open(&self.broker, vhost, name).ok_or(ErrorCode::CoordinatorNotAvailable)
    }

    fn of_stream(&self, vhost: &Arc<VirtualHost>, name: &str) -> Result<Arc<Coordinator>, ErrorCode> {
        let log = Log::open(&self.broker, vhost, name).ok_or(ErrorCode::NotCoordinator)?;
        // Under the lock, so that an earlier reign cannot replace a later one.
        let mut by_stream = self.by_stream.lock();
        let reign = log.reign().map_err(|_| ErrorCode::NotCoordinator)?;
        if let Some((_, known)) = by_stream.get(&log.id()).filter(|(of, _)| *of == reign) {
            return known.clone().ok_or(ErrorCode::CoordinatorNotAvailable);
        }
        let (id, entries) = (log.id(), log.scan(&[]).map_err(|_| ErrorCode::NotCoordinator)?);
        let loaded = Coordinator::load(self, vhost, (log, reign), &entries).inspect_err(|problem| {
            error!(vhost = %vhost.name(), stream = name, %problem, "Kafka's coordinator cannot read its table");
        });
        if let Some((_, Some(former))) = by_stream.insert(id, (reign, loaded.clone().ok())) {
            former.resign();
        }
        loaded.map_err(|_| ErrorCode::CoordinatorNotAvailable)
    }

    fn tick(&self, number: u64) {
        if number.is_multiple_of(TICKS_PER_SEARCH) {
            self.broker.vhosts().list().iter().for_each(|vhost| drop(self.all_of(vhost)));
        }
        if number.is_multiple_of(TICKS_PER_COUNT) && is_trusted() {
            self.broker.vhosts().list().iter().for_each(|vhost| limits::limit_producers(&self.broker, vhost));
        }
        self.expire_promises();
        let mut running = Vec::new();
        self.by_stream.lock().retain(|_, (_, coordinator)| match coordinator {
            Some(coordinator) if coordinator.is_current() => {
                running.push(coordinator.clone());
                true
            }
            Some(coordinator) => {
                coordinator.resign();
                false
            }
            None => true,
        });
        running.iter().for_each(|coordinator| coordinator.expire(self.offsets_retention_ms));
    }
}

async fn keep_time(all: Weak<Coordinators>) {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for number in 0.. {
        ticks.tick().await;
        let Some(all) = all.upgrade() else { return };
        all.tick(number);
    }
}

/// Finds the streams of partitions, and looks up each topic once.
pub(super) struct Streams {
    broker: Arc<Broker>,
    vhost: Arc<VirtualHost>,
    by_topic: HashMap<String, Partitions>,
    departures: HashMap<String, HashMap<usize, Departure>>,
}

impl Streams {
    pub(super) fn new(broker: &Arc<Broker>, vhost: &Arc<VirtualHost>) -> Self {
        Self {
            broker: broker.clone(),
            vhost: vhost.clone(),
            by_topic: HashMap::new(),
            departures: HashMap::new(),
        }
    }

    /// Begins with what a client remembers of the topics of these partitions.
    pub(super) fn known_to<'a>(client: &Client, partitions: impl IntoIterator<Item = &'a Partition>) -> Self {
        let mut streams = Self::new(&client.broker, &client.vhost);
        for Partition { topic, .. } in partitions {
            if !streams.by_topic.contains_key(topic) {
                streams.by_topic.insert(topic.clone(), client.partitions(topic).unwrap_or_default());
            }
        }
        streams
    }

    pub(super) fn find(&mut self, partition: &Partition) -> Option<&Log> {
        self.place_of(partition)?.as_ref()
    }

    /// Whether the topic has this partition, even if only as a vacancy.
    pub(super) fn has(&mut self, partition: &Partition) -> bool {
        self.place_of(partition).is_some()
    }

    fn place_of(&mut self, Partition { topic, index }: &Partition) -> Option<&Option<Log>> {
        if !self.by_topic.contains_key(topic) {
            let logs = Log::partitions(&self.broker, &self.vhost, topic).unwrap_or_default();
            self.by_topic.insert(topic.clone(), logs.into());
        }
        self.by_topic.get(topic)?.get(usize::try_from(*index).ok()?)
    }

    /// The name by which permissions for reading a partition are checked, whether it exists or not.
    pub(super) fn name_of(&mut self, partition: &Partition) -> String {
        let usual = || partition_name(&partition.topic, partition.index);
        self.find(partition).map_or_else(usual, |log| log.name().to_owned())
    }

    /// What an [`Offset`] stores of the stream that the partition has, or had last.
    pub(super) fn identity_of(&mut self, partition: &Partition) -> Option<u64> {
        let present = self.find(partition).map(|log| log.queue().first_id().0);
        present.or_else(|| Some(self.departure_from(partition)?.stream.0))
    }

    fn departure_from(&mut self, Partition { topic, index }: &Partition) -> Option<&Departure> {
        let of_topic = self.departures.entry(topic.clone()).or_insert_with(|| self.vhost.departures(topic));
        of_topic.get(&usize::try_from(*index).ok()?)
    }

    /// Where a group continues that has committed `next`. The offsets between two streams are no lag.
    pub(super) fn resumed(&mut self, partition: &Partition, next: i64) -> i64 {
        self.find(partition).filter(|_| next >= 0).map_or(next, |log| next.max(log.base() as i64))
    }

    /// Whether an offset is one of the partition's stream or of an earlier one, and not one of a deleted topic.
    pub(super) fn applies(&mut self, partition: &Partition, offset: &Offset) -> bool {
        let base = self.find(partition).map(Log::base);
        let base = base.or_else(|| Some(self.departure_from(partition)?.next.base())).unwrap_or(0);
        self.identity_of(partition) == Some(offset.stream) || (0..base as i64).contains(&offset.next)
    }
}
