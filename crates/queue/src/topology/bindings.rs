//! Binds, unbinds, and removes bindings when their source or destination is deleted.

use hashbrown::hash_map::Entry;
use posthouse_model::args::selection;
use posthouse_model::errors::BrokerError;
use posthouse_model::exchange::ExchangeKind;
use posthouse_model::field::FieldTable;
use posthouse_model::name::Name;
use posthouse_model::text::{long_keys, topic_keys};

use super::arguments::{EncodedArguments, sorted_arguments};
use super::change::{BindingRecord, DestinationName, TopologyChange};
use super::{ArgumentSets, DenseMap, Destination, Exchange, ExchangeId, Topology, Watched};
use crate::topology::router::Router;
use crate::topology::router::consistent_hash::parse_weight;
use crate::topology::router::headers::HeadersPattern;
use crate::topology::router::selectors;
use crate::topology::trie::Wildcards;

/// How many `#` a topic binding key may have, as in RabbitMQ since 4.3.5.
pub const MAX_MANY_WILDCARDS: usize = 2;

impl Topology {
    /// Makes a binding; one that exists already is fine. Refuses missing ends, the default exchange, and
    /// what the exchange's type cannot match.
    pub fn bind(&mut self, binding: BindingRecord) -> Result<Vec<TopologyChange>, BrokerError> {
        check_not_default(&binding)?;
        let source = self.find_exchange(&binding.source)?;
        let destination = self.find_destination(&binding.destination)?;
        let arguments = sorted_arguments(binding.arguments);
        let key = binding.routing_key;
        let is_stored = self.is_stored(source, destination);
        let Some(exchange) = self.at_mut(source) else { return Ok(Vec::new()) };
        let routes = exchange.routes_to(source, destination);
        if routes {
            validate(exchange.arguments.routes_as, destination, &key, &arguments)?;
        }
        let sets = exchange.bindings.entry((destination, key.clone())).or_default();
        let encoded = EncodedArguments::new(&arguments).shared();
        if !sets.insert(encoded.clone(), ()) {
            return Ok(Vec::new());
        }
        if routes {
            exchange.router.insert(
                destination,
                binding.destination.name(),
                &key,
                &arguments,
                sets.len() == 1,
            );
        }
        self.count_binding(&encoded);
        self.incoming.entry(destination).or_default().insert((source, key.clone()), ());
        self.epoch += 1;
        let record = BindingRecord {
            source: binding.source,
            destination: binding.destination,
            routing_key: key,
            arguments,
        };
        let stored = is_stored.then(|| TopologyChange::PutBinding(record.clone()));
        self.note(|| Watched::Bound(record));
        Ok(Vec::from_iter(stored))
    }

    /// Returns whether a binding exists.
    pub fn has_binding(&self, binding: &BindingRecord) -> bool {
        let source = self.exchange_id(&binding.source).and_then(|source| self.at(source));
        let ends = source.zip(self.find_destination(&binding.destination).ok());
        let sets = ends.and_then(|(source, to)| source.bindings.get(&(to, binding.routing_key.clone())));
        let arguments = EncodedArguments::new(&sorted_arguments(binding.arguments.clone()));
        sets.is_some_and(|sets| sets.get(&arguments).is_some())
    }

    /// Removes a binding, and the source if it is auto-delete and that was its last. Anything missing is fine,
    /// the default exchange is refused.
    pub fn unbind(&mut self, binding: BindingRecord) -> Result<Vec<TopologyChange>, BrokerError> {
        check_not_default(&binding)?;
        let Some(source) = self.exchange_id(&binding.source) else { return Ok(Vec::new()) };
        let Ok(destination) = self.find_destination(&binding.destination) else { return Ok(Vec::new()) };
        let arguments = sorted_arguments(binding.arguments);
        let is_stored = self.is_stored(source, destination);
        let Some(exchange) = self.at_mut(source) else { return Ok(Vec::new()) };
        let Entry::Occupied(mut sets) = exchange.bindings.entry((destination, binding.routing_key)) else {
            return Ok(Vec::new());
        };
        let encoded = EncodedArguments::new(&arguments);
        if sets.get_mut().remove(&encoded).is_none() {
            return Ok(Vec::new());
        }
        let left = sets.get().len();
        let last = left == 0;
        let key = if last { sets.remove_entry().0.1 } else { sets.key().1.clone() };
        if exchange.routes_to(source, destination) {
            exchange.router.remove(destination, &key, &arguments, left);
        }
        let is_unused = exchange.is_unused(source);
        self.uncount_binding(&encoded);
        let end = (source, key);
        if last {
            self.forget_incoming(destination, &end);
        }
        self.epoch += 1;
        let record = BindingRecord {
            source: binding.source,
            destination: binding.destination,
            routing_key: end.1,
            arguments,
        };
        let mut changes = Vec::from_iter(is_stored.then(|| TopologyChange::DeleteBinding(record.clone())));
        self.note(|| Watched::Unbound(record));
        if is_unused {
            self.delete_unused(vec![source], &mut changes);
        }
        Ok(changes)
    }

    /// Returns all bindings in order of source, destination and key, those of the default exchange included.
    pub fn bindings(&self) -> Vec<BindingRecord> {
        let of_exchanges = self.exchanges.iter().flatten().flat_map(|exchange| self.outgoing(exchange));
        sorted(self.queue_names.keys().map(by_its_name).chain(of_exchanges))
    }

    /// Returns the bindings from one exchange.
    pub fn bindings_from(&self, source: &str) -> Vec<BindingRecord> {
        if source.is_empty() {
            return sorted(self.queue_names.keys().map(by_its_name));
        }
        sorted(self.unsorted_bindings_from(source))
    }

    /// Yields the bindings from an exchange other than the default one, for callers that may stop early.
    pub fn unsorted_bindings_from(&self, source: &str) -> impl Iterator<Item = BindingRecord> {
        let exchange = self.exchange_id(source).and_then(|source| self.at(source));
        exchange.into_iter().flat_map(|exchange| self.outgoing(exchange))
    }

    /// Returns the bindings to one queue or exchange.
    pub fn all_bindings_to(&self, to: &DestinationName) -> Vec<BindingRecord> {
        let own = match to {
            DestinationName::Queue(name) => self.queue_id(name).map(|_| by_its_name(name)),
            DestinationName::Exchange(_) => None,
        };
        sorted(own.into_iter().chain(self.bindings_to(to)))
    }

    fn outgoing<'a>(&'a self, exchange: &'a Exchange) -> impl Iterator<Item = BindingRecord> + 'a {
        exchange.bindings.iter().flat_map(|((destination, key), sets)| {
            sets.keys().filter_map(|set| self.record(&exchange.record.name, *destination, key, set))
        })
    }

    /// Returns how many bindings lead from an exchange. Those with one key and several arguments count once.
    pub fn binding_count(&self, exchange: &str) -> usize {
        let id = self.exchange_names.get(exchange);
        id.and_then(|id| self.at(*id)).map_or(0, |exchange| exchange.bindings.len())
    }

    /// Returns the bindings to a queue or an exchange, without that of the default exchange, in order of source and
    /// key.
    pub fn bindings_to(&self, to: &DestinationName) -> Vec<BindingRecord> {
        let Ok(destination) = self.find_destination(to) else { return Vec::new() };
        let mut ends: Vec<_> = self.incoming.get(&destination).into_iter().flat_map(DenseMap::keys).collect();
        ends.sort_unstable();
        let mut records = Vec::new();
        for (source, key) in ends {
            let Some(exchange) = self.at(*source) else { continue };
            let sets = exchange.bindings.get(&(destination, key.clone()));
            let record = |set| self.record(&exchange.record.name, destination, key, set);
            records.extend(sets.into_iter().flat_map(ArgumentSets::keys).filter_map(record));
        }
        records
    }

    /// Returns the bindings from an exchange to a queue or an exchange with one key. They differ in their arguments.
    pub fn bindings_by_key(&self, source: &str, to: &DestinationName, key: &Name) -> Vec<BindingRecord> {
        let exchange = self.exchange_id(source).and_then(|source| self.at(source));
        let Some((exchange, destination)) = exchange.zip(self.find_destination(to).ok()) else {
            return Vec::new();
        };
        let sets =
            exchange.bindings.get(&(destination, key.clone())).into_iter().flat_map(ArgumentSets::keys);
        sets.filter_map(|set| self.record(&exchange.record.name, destination, key, set)).collect()
    }

    /// Returns the names of the queues that are bound to a topic exchange with exactly this key.
    pub fn queues_bound_by<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a Name> {
        let bound = self.exchanges.iter().flatten().flat_map(move |exchange| match &exchange.router {
            Router::Topic(keys, _) => keys.get(key),
            _ => &[],
        });
        bound.filter_map(|destination| match destination {
            Destination::Queue(id) => self.queues.get(id).map(|queue| &queue.name),
            Destination::Exchange(_) => None,
        })
    }

    /// Removes every binding from `source`. This never affects its destinations.
    pub(super) fn remove_outgoing(&mut self, source: ExchangeId, changes: &mut Vec<TopologyChange>) {
        let Some(exchange) = self.at_mut(source) else { return };
        let mut bindings: Vec<_> = std::mem::take(&mut exchange.bindings).into_iter().collect();
        bindings.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        for ((destination, key), sets) in bindings {
            self.push_deletions(source, destination, &key, sets, changes);
            self.forget_incoming(destination, &(source, key));
        }
    }

    /// Removes every binding to `destination`; `sources` gets the exchanges that lost one.
    pub(super) fn remove_incoming(
        &mut self,
        destination: Destination,
        changes: &mut Vec<TopologyChange>,
        sources: &mut Vec<ExchangeId>,
    ) {
        let ends = self.incoming.remove(&destination).unwrap_or_default();
        let mut ends: Vec<_> = ends.keys().cloned().collect();
        ends.sort_unstable();
        for (source, key) in ends {
            let Some(exchange) = self.at_mut(source) else { continue };
            let Some(sets) = exchange.bindings.remove(&(destination, key.clone())) else { continue };
            for (i, set) in sets.keys().enumerate() {
                exchange.router.remove(destination, &key, &set.read(), sets.len() - i - 1);
            }
            self.push_deletions(source, destination, &key, sets, changes);
            if sources.last() != Some(&source) {
                sources.push(source);
            }
        }
    }

    fn push_deletions(
        &mut self,
        source: ExchangeId,
        destination: Destination,
        key: &Name,
        sets: ArgumentSets,
        changes: &mut Vec<TopologyChange>,
    ) {
        sets.keys().for_each(|set| self.uncount_binding(set));
        let Some(exchange) = self.at(source) else { return };
        let is_stored = self.is_stored(source, destination);
        if !is_stored && self.watched.is_none() {
            return;
        }
        let record = |set| self.record(&exchange.record.name, destination, key, set);
        let records: Vec<_> = sets.keys().filter_map(record).collect();
        for record in records {
            changes.extend(is_stored.then(|| TopologyChange::DeleteBinding(record.clone())));
            self.note(|| Watched::Unbound(record));
        }
    }

    fn forget_incoming(&mut self, destination: Destination, end: &(ExchangeId, Name)) {
        if let Some(ends) = self.incoming.get_mut(&destination) {
            ends.remove(end);
            if ends.is_empty() {
                self.incoming.remove(&destination);
            }
        }
    }

    fn find_destination(&self, name: &DestinationName) -> Result<Destination, BrokerError> {
        match name {
            DestinationName::Exchange(name) => self.find_exchange(name).map(Destination::Exchange),
            DestinationName::Queue(name) => self
                .queue_id(name)
                .map(Destination::Queue)
                .ok_or_else(|| BrokerError::no_queue(self.vhost(), name)),
        }
    }

    fn is_stored(&self, source: ExchangeId, destination: Destination) -> bool {
        let exchange = |id| self.at(id).is_some_and(|exchange| self.stores(&exchange.record));
        exchange(source)
            && match destination {
                Destination::Exchange(id) => exchange(id),
                Destination::Queue(id) => self.queues.get(&id).is_some_and(|queue| queue.is_stored),
            }
    }

    fn record(
        &self,
        source: &Name,
        destination: Destination,
        key: &Name,
        arguments: &EncodedArguments,
    ) -> Option<BindingRecord> {
        let destination = match destination {
            Destination::Exchange(id) => DestinationName::Exchange(self.at(id)?.record.name.clone()),
            Destination::Queue(id) => DestinationName::Queue(self.queues.get(&id)?.name.clone()),
        };
        let (source, routing_key) = (source.clone(), key.clone());
        Some(BindingRecord { source, destination, routing_key, arguments: arguments.read() })
    }
}

/// Returns the binding of a queue to the default exchange.
fn by_its_name(queue: &Name) -> BindingRecord {
    BindingRecord {
        source: Name::truncated(""),
        destination: DestinationName::Queue(queue.clone()),
        routing_key: queue.clone(),
        arguments: FieldTable::default(),
    }
}

/// By source, destination and key. Those that differ only by their arguments come in the order of their set.
fn sorted(records: impl Iterator<Item = BindingRecord>) -> Vec<BindingRecord> {
    let mut records: Vec<_> = records.collect();
    records.sort_by(|a, b| {
        (&a.source, &a.destination, &a.routing_key).cmp(&(&b.source, &b.destination, &b.routing_key))
    });
    records
}

fn check_not_default(binding: &BindingRecord) -> Result<(), BrokerError> {
    let to_default = matches!(&binding.destination, DestinationName::Exchange(name) if name.is_empty());
    if binding.source.is_empty() || to_default {
        return Err(BrokerError::DefaultExchange);
    }
    Ok(())
}

fn validate(
    kind: ExchangeKind,
    to: Destination,
    key: &Name,
    arguments: &FieldTable,
) -> Result<(), BrokerError> {
    match kind {
        ExchangeKind::Direct
        | ExchangeKind::Fanout
        | ExchangeKind::FederationUpstream
        | ExchangeKind::ModulusHash
        | ExchangeKind::Random
        | ExchangeKind::RecentHistory
        | ExchangeKind::Deduplication
        // No exchange routes as that.
        | ExchangeKind::DelayedMessage => Ok(()),
        ExchangeKind::Headers => HeadersPattern::parse(arguments).map(drop),
        ExchangeKind::JmsTopic => selectors::parse(arguments).map(drop),
        ExchangeKind::ConsistentHash => parse_weight(key).map(drop),
        ExchangeKind::LocalRandom if !key.is_empty() => Err(BrokerError::LocalRandomKey(key.to_string())),
        ExchangeKind::LocalRandom => match to {
            Destination::Queue(_) => Ok(()),
            Destination::Exchange(_) => Err(BrokerError::LocalRandomDestination),
        },
        ExchangeKind::Topic | ExchangeKind::MqttTopic => {
            if kind == ExchangeKind::Topic {
                selection::of_binding(arguments)?;
            }
            let translated = (kind == ExchangeKind::MqttTopic).then(|| topic_keys::translate(key));
            let whole = long_keys::of_binding(key, arguments);
            // Bindings with one key share their place in the trie, so all of them must mean the same by it.
            let is_incomplete = long_keys::is_shortened(whole.as_bytes());
            if is_incomplete || Wildcards::AMQP.words(whole).count() > long_keys::WORDS_MAX {
                return Err(BrokerError::InvalidLongKey(key.to_string()));
            }
            let pattern = translated.as_deref().unwrap_or(whole);
            let count = Wildcards::AMQP.words(pattern).filter(|word| *word == Wildcards::AMQP.many).count();
            if count > MAX_MANY_WILDCARDS {
                let (key, limit) = (key.to_string(), MAX_MANY_WILDCARDS);
                return Err(BrokerError::TooManyWildcards { key, count, limit });
            }
            Ok(())
        }
    }
}
