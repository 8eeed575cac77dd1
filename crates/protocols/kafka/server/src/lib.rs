//! Connections of Kafka's clients.
//!
//! `opening/` logs a client in, and `session/` is an open connection; [`posthouse_net`] drives both. `requests.rs`
//! lists what the broker answers, and `context.rs` is what a handler gets. A topic is a super stream, and each of
//! its partitions a [`posthouse_node::log::Log`].

mod access;
mod admin;
mod brokers;
mod context;
mod coordinator;
mod features;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod groups;
mod metadata;
mod offsets;
mod opening;
mod partitions;
mod replicas;
mod requests;
mod session;
mod transactions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::lasting;
use posthouse_model::sync::Mutex;
use posthouse_net::listen::{AdvertisedListener, Server};
use posthouse_node::broker::Broker;

use brokers::Brokers;
use coordinator::Coordinators;
use opening::Opening;

/// The Kafka settings.
#[derive(Clone, Debug)]
pub struct KafkaSettings {
    /// The virtual host of clients that name none.
    pub vhost: String,
    /// Whether a topic is created when a client asks for it.
    pub auto_create_topics: bool,
    /// The partitions of a topic whose creator names no number.
    pub partitions: usize,
    /// How long a record may wait for a consumer group before that counts as behind.
    pub max_group_delay: Duration,
    /// How long the offsets of a group are kept once it no longer uses them.
    pub offsets_retention: Duration,
    /// The longest timeout that a transactional producer may ask for.
    pub max_transaction_timeout: Duration,
}

/// What all Kafka connections of a broker share.
#[derive(Debug)]
pub struct Kafka {
    broker: Arc<Broker>,
    settings: KafkaSettings,
    coordinators: Arc<Coordinators>,
    started: Instant,
    /// The nodes that the leader of each replication group has last reported as in sync.
    in_sync: Mutex<BTreeMap<u16, Vec<i32>>>,
}

impl Kafka {
    /// Prepares a broker for Kafka's clients. It must be called in the runtime.
    pub fn new(broker: &Arc<Broker>, settings: KafkaSettings) -> Arc<Self> {
        let coordinators = Coordinators::start(broker, &settings);
        Arc::new(Self {
            broker: broker.clone(),
            settings,
            coordinators,
            started: Instant::now(),
            in_sync: Mutex::default(),
        })
    }
}

/// Starts accepting Kafka's clients on a listener. A login must end within `sasl_timeout` of its SaslHandshake.
pub fn accept(server: &mut Server, listener: AdvertisedListener, kafka: &Arc<Kafka>, sasl_timeout: Duration) {
    let AdvertisedListener { listener, kind, login } = listener;
    if kafka.broker.is_in_cluster() {
        tokio::spawn(lasting::task("kafka-brokers", Brokers::watch(Arc::downgrade(&kafka.broker), kind)));
    }
    let kafka = kafka.clone();
    server.accept(listener, move |_| Opening::new(kafka.clone(), kind, login.clone(), sasl_timeout));
}
