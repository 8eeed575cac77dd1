//! One exchange's bindings, arranged for lookup by its type.

pub(super) mod consistent_hash;
pub(super) mod headers;
pub(super) mod modulus_hash;
pub(super) mod selectors;
pub(super) mod stable_hash;

use foldhash::quality::RandomState;
use hashbrown::HashMap;
use posthouse_model::exchange::ExchangeKind;
use posthouse_model::exchange::arguments::{ExchangeArguments, WindowLimits};
use posthouse_model::field::FieldTable;
use posthouse_model::message::headers::hops::HopFilter;
use posthouse_model::name::Name;
use posthouse_model::text::{long_keys, topic_keys};

use super::Destination;
use crate::topology::destinations::DenseSet;
use crate::topology::router::consistent_hash::ConsistentHash;
use crate::topology::router::headers::HeadersTable;
use crate::topology::router::modulus_hash::ModulusHash;
use crate::topology::router::selectors::{SelectorTable, Subscriptions};
use crate::topology::trie::Trie;

/// How an exchange finds the destinations of a message.
#[derive(Debug)]
pub(super) enum Router {
    /// The default exchange: the queue of that name.
    ByQueueName,
    /// By exact key.
    Direct(HashMap<Name, DenseSet<Destination>, RandomState>),
    /// All of them.
    Fanout(Everything),
    /// By key with wildcards, and for some subscriptions by a selector too.
    Topic(Trie<Destination>, Option<Box<Subscriptions>>),
    /// By topic filters of MQTT.
    MqttTopic(MqttFilters),
    /// By headers.
    Headers(HeadersTable),
    /// By selectors.
    JmsTopic(SelectorTable),
    /// One by weight, chosen by a hash.
    ConsistentHash(ConsistentHash),
    /// One, chosen by a hash of the routing key.
    ModulusHash(ModulusHash),
    /// One at random.
    Random(Everything),
    /// All of them; the message is one for the history, which is so long.
    RecentHistory(Everything, u64),
    /// All of them, but for messages that were seen before.
    Deduplication(Everything, WindowLimits),
    /// All of them, for messages that pass the filter.
    FederationUpstream(Everything, Box<HopFilter>),
}

/// Topic filters of MQTT, as patterns on keys.
#[derive(Debug, Default)]
pub(super) struct MqttFilters {
    /// Filters that begin with a wildcard, which matches no topic that begins with `$` (MQTT-4.7.2-1).
    pub(super) open: Trie<Destination>,
    /// All others.
    pub(super) others: Trie<Destination>,
}

impl MqttFilters {
    fn of(&mut self, filter: &str) -> &mut Trie<Destination> {
        if filter.starts_with(['+', '#']) { &mut self.open } else { &mut self.others }
    }
}

/// Every destination that is bound, with how many keys each.
#[derive(Debug, Default)]
pub(super) struct Everything {
    all: DenseSet<Destination>,
    keys: HashMap<Destination, u32, RandomState>,
}

impl Everything {
    /// Returns the destinations.
    pub(super) fn as_slice(&self) -> &[Destination] {
        self.all.as_slice()
    }

    fn insert(&mut self, to: Destination) {
        *self.keys.entry(to).or_default() += 1;
        self.all.insert(to);
    }

    fn remove(&mut self, to: Destination) {
        if let Some(count) = self.keys.get_mut(&to) {
            *count -= 1;
            if *count == 0 {
                self.keys.remove(&to);
                self.all.remove(to);
            }
        }
    }
}

impl Router {
    /// A router without bindings.
    pub(super) fn new(arguments: &ExchangeArguments) -> Self {
        match arguments.routes_as {
            // No exchange routes as a delayed message exchange.
            ExchangeKind::Direct | ExchangeKind::DelayedMessage => Self::Direct(HashMap::default()),
            ExchangeKind::Fanout => Self::Fanout(Everything::default()),
            ExchangeKind::FederationUpstream => Self::FederationUpstream(
                Everything::default(),
                Box::new(HopFilter::of_arguments(&arguments.table)),
            ),
            ExchangeKind::Topic => Self::Topic(Trie::default(), None),
            ExchangeKind::MqttTopic => Self::MqttTopic(MqttFilters::default()),
            ExchangeKind::Headers => Self::Headers(HeadersTable::default()),
            ExchangeKind::JmsTopic => Self::JmsTopic(SelectorTable::default()),
            ExchangeKind::ConsistentHash => {
                Self::ConsistentHash(ConsistentHash::new(arguments.hash_on.clone()))
            }
            ExchangeKind::ModulusHash => Self::ModulusHash(ModulusHash::default()),
            ExchangeKind::RecentHistory => {
                Self::RecentHistory(Everything::default(), arguments.history_length)
            }
            ExchangeKind::Deduplication => {
                Self::Deduplication(Everything::default(), arguments.window_limits)
            }
            ExchangeKind::Random | ExchangeKind::LocalRandom => Self::Random(Everything::default()),
        }
    }

    /// Adds a binding to the destination of that name; `first` when no other has this destination and key. Only
    /// headers, selectors and long keys are in arguments.
    pub(super) fn insert(
        &mut self,
        to: Destination,
        name: &Name,
        key: &Name,
        arguments: &FieldTable,
        first: bool,
    ) {
        match self {
            Self::Headers(table) => table.insert(to, key, arguments),
            Self::JmsTopic(table) => table.insert(to, key, arguments),
            Self::Topic(trie, subscriptions) => {
                if !Subscriptions::insert(subscriptions, to, key, arguments) {
                    trie.insert(long_keys::of_binding(key, arguments), to);
                }
            }
            _ if !first => {}
            Self::ByQueueName => {}
            Self::Direct(keys) => {
                keys.entry(key.clone()).or_default().insert(to);
            }
            Self::Fanout(everything)
            | Self::Random(everything)
            | Self::RecentHistory(everything, _)
            | Self::FederationUpstream(everything, _)
            | Self::Deduplication(everything, _) => {
                everything.insert(to);
            }
            Self::MqttTopic(filters) => {
                let pattern = topic_keys::translate(key);
                filters.of(key).insert(&pattern, to);
            }
            Self::ConsistentHash(members) => members.insert(to, name, key),
            Self::ModulusHash(list) => list.insert(to, name, key),
        }
    }

    /// Removes a binding; `left` others have this destination and key.
    pub(super) fn remove(&mut self, to: Destination, key: &Name, arguments: &FieldTable, left: usize) {
        match self {
            Self::Headers(table) => table.remove(to, key, arguments),
            Self::JmsTopic(table) => table.remove(to, key, arguments),
            Self::Topic(trie, subscriptions) => {
                if subscriptions.as_mut().map_or(0, |all| all.remove(to, key, arguments)) == left {
                    trie.remove(long_keys::of_binding(key, arguments), to);
                }
                subscriptions.take_if(|all| all.keys.is_empty());
            }
            _ if left > 0 => {}
            Self::ByQueueName => {}
            Self::Direct(keys) => {
                if let Some(destinations) = keys.get_mut(key) {
                    destinations.remove(to);
                    if destinations.is_empty() {
                        keys.remove(key);
                    }
                }
            }
            Self::Fanout(everything)
            | Self::Random(everything)
            | Self::RecentHistory(everything, _)
            | Self::FederationUpstream(everything, _)
            | Self::Deduplication(everything, _) => {
                everything.remove(to);
            }
            Self::MqttTopic(filters) => {
                let pattern = topic_keys::translate(key);
                filters.of(key).remove(&pattern, to);
            }
            Self::ConsistentHash(members) => members.remove(to, key),
            Self::ModulusHash(list) => list.remove(to, key),
        }
    }
}
