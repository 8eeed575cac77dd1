//! Keeps the numbers of a super stream's partitions while streams come and go, by
//! [vacancies](posthouse_queue::topology::super_streams).
//!
//! Other nodes adopt a change record by record. So a vacancy is stored before its partition is removed, and removed
//! after its successor is stored.

use std::sync::Arc;

use posthouse_model::errors::{BrokerError, Resource};
use posthouse_queue::topology::super_streams::{PARTITION_ORDER, Place};
use posthouse_queue::topology::{BindingRecord, DestinationName, TopologyChange};

use crate::queue::handle::QueueHandle;
use crate::store::Store;
use crate::vhost::{Inner, VirtualHost};

impl Inner {
    /// See [`VirtualHost::places`].
    pub fn places(&self, super_stream: &str) -> Option<Vec<Place>> {
        let mut places = self.topology.places(super_stream)?;
        places
            .retain(|place| place.queue.is_none_or(|id| self.queues.get(&id).is_some_and(|it| it.is_stream)));
        Some(places)
    }

    /// Leaves vacancies for a stream that is about to be deleted.
    pub fn vacate(&mut self, stream: &QueueHandle) -> Vec<TopologyChange> {
        let bindings = self.topology.bindings_to(&DestinationName::Queue(stream.definition.name.clone()));
        bindings.iter().flat_map(|binding| self.topology.vacate(binding)).collect()
    }

    /// Makes a binding, and removes the vacancy that it fills.
    pub(super) fn bind(&mut self, binding: BindingRecord) -> Result<Vec<TopologyChange>, BrokerError> {
        let vacancy = self.order_of_stream(&binding).and_then(|_| self.topology.vacancy_for(&binding));
        let mut changes = self.topology.bind(binding)?;
        if let Some(vacancy) = vacancy {
            changes.extend(self.topology.unbind(vacancy)?);
        }
        Ok(changes)
    }

    /// The order of the place that a binding adds; none if it repeats a binding or fills a vacancy.
    fn order_of_new_place(&self, binding: &BindingRecord) -> Option<u64> {
        let Some(order) = self.order_of_stream(binding) else {
            return binding.vacant_order().filter(|_| !self.topology.has_binding(binding));
        };
        // Clients differ in the width of their integers.
        let is_repeated = self.topology.bindings_to(&binding.destination).iter().any(|it| {
            (&it.source, &it.routing_key, it.partition_order())
                == (&binding.source, &binding.routing_key, Some(order))
        });
        (!is_repeated && self.topology.vacancy_for(binding).is_none()).then_some(order)
    }

    /// The order in a binding that leads to a stream. Other queues are no partitions.
    fn order_of_stream(&self, binding: &BindingRecord) -> Option<u64> {
        let (order, DestinationName::Queue(name)) = (binding.partition_order()?, &binding.destination) else {
            return None;
        };
        self.queues.get(&self.topology.queue_id(name)?)?.is_stream.then_some(order)
    }
}

impl VirtualHost {
    /// Returns the partitions and vacancies of a super stream. The index of each is its number.
    pub fn places(&self, super_stream: &str) -> Option<Vec<Place>> {
        self.look(|inner| inner.places(super_stream))
    }

    /// Refuses a new partition whose order another stream has.
    pub fn check_order_is_free(&self, binding: &BindingRecord) -> Result<(), BrokerError> {
        let holder = self.look(|inner| {
            let order = inner.order_of_stream(binding).filter(|_| !inner.topology.has_binding(binding))?;
            let mut places = inner.places(&binding.source)?;
            places.retain(|place| place.order == order);
            let is_free =
                places.iter().any(|it| it.queue.is_none() || it.name == *binding.destination.name());
            places.pop().filter(|_| !is_free)
        });
        let Some(Place { order, name, .. }) = holder else { return Ok(()) };
        Err(self.invalid_order(
            binding,
            &format!("expected a free order, got {order}, which stream '{name}' has"),
        ))
    }

    /// Refuses a new partition or vacancy that is not behind all partitions in use. Kafka's consumers would apply their
    /// positions to other streams, and skip records.
    pub fn check_numbers_stay(&self, binding: &BindingRecord) -> Result<(), BrokerError> {
        let displaced = self.look(|inner| {
            let order = inner.order_of_new_place(binding)?;
            let mut later = inner.places(&binding.source)?.into_iter().filter(|place| place.order >= order);
            let is_used = |id| inner.queues.get(&id).is_some_and(|stream| may_have_had_messages(stream));
            Some((order, later.rfind(|place| place.queue.is_some_and(is_used))?))
        });
        let Some((got, Place { order, name, .. })) = displaced else { return Ok(()) };
        let reason =
            format!("expected an order above {order}, so that stream '{name}' keeps its number, got {got}");
        Err(self.invalid_order(binding, &reason))
    }

    fn invalid_order(&self, binding: &BindingRecord, reason: &str) -> BrokerError {
        let exchange = Resource::exchange(self.name(), &binding.source);
        BrokerError::invalid_argument(PARTITION_ORDER, exchange, format!("\"{reason}\""))
    }

    /// Like [`Self::unbind`], and a partition that others follow leaves a vacancy.
    pub fn unbind_in_place(&self, store: &Store, binding: BindingRecord) -> Result<(), BrokerError> {
        self.change_topology(store, |inner| {
            let order = inner.order_of_stream(&binding).filter(|_| inner.topology.has_binding(&binding));
            let places = order.and_then(|_| inner.places(&binding.source)).unwrap_or_default();
            let is_last = places.last().is_none_or(|last| last.name == *binding.destination.name());
            let is_alone = places.iter().filter(|place| place.queue.is_some()).count() == 1;
            let mut changes = Vec::new();
            if order.is_some() {
                changes = inner.depart(&binding.source, |place| place.name == *binding.destination.name());
            } else if let Some(vacant) =
                binding.vacant_order().filter(|_| inner.topology.has_binding(&binding))
            {
                // The later partitions move up.
                changes = inner.depart(&binding.source, |place| place.order >= vacant);
            }
            if is_alone || !is_last {
                changes.extend(inner.topology.vacate(&binding));
            }
            changes.extend(inner.topology.unbind(binding)?);
            Ok(changes)
        })
    }
}

/// A node without a replica cannot tell.
fn may_have_had_messages(stream: &QueueHandle) -> bool {
    let mut state = stream.lock();
    let initial = state.setup.settings().initial_offset;
    state.machine.stream().is_none_or(|it| it.next_seq() > initial)
}

/// Limit of the partitions of a super stream.
pub const PARTITIONS_MAX: usize = 10_000;

/// Returns the usual name of a super stream's partition. In a topic, its key is its number.
pub fn partition_name(super_stream: &str, key: impl std::fmt::Display) -> String {
    format!("{super_stream}-{key}")
}

/// The streams of a super stream, in the order of its partitions.
pub fn partitions_in(inner: &Inner, name: &str) -> Option<Vec<Arc<QueueHandle>>> {
    let names = inner.topology.partitions(name)?;
    let queues = names.iter().filter_map(|name| inner.queues.get(&inner.topology.queue_id(name)?));
    Some(queues.filter(|queue| queue.is_stream).cloned().collect())
}
