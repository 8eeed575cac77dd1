//! Remembers which stream last left each number of a super stream, so that the offsets of a partition never fall.
//!
//! Kafka's consumers know a partition by its number alone, and keep their position when it gets another stream. So each
//! stream that takes a number has a later [`Generation`], whose offsets and epochs are above all earlier ones.
//!
//! Like a vacancy, a [`Departure`] is a binding from the exchange to itself. It is stored before its stream leaves, and
//! changes nothing until then. Its arguments are integers:
//!
//! ```text
//! x-stream-partition-order             the number; with this argument, a change needs the permission to configure
//! x-stream-partition-left-by           the first id of the stream
//! x-stream-partition-generation        its generation
//! x-stream-partition-next-generation   that of any other stream
//! ```

use std::collections::HashMap;

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::name::Name;
use posthouse_queue::topology::super_streams::{PARTITION_ORDER, Place};
use posthouse_queue::topology::{BindingRecord, DestinationName, TopologyChange};

use crate::queue::handle::QueueHandle;
use crate::vhost::{Inner, VirtualHost};

const ARGUMENTS: [&str; 4] = [
    PARTITION_ORDER,
    "x-stream-partition-left-by",
    "x-stream-partition-generation",
    "x-stream-partition-next-generation",
];

/// The offsets of a generation: three years of a million records a second. All generations fit into 63 bits.
const OFFSETS: Seq = 100_000_000_000_000;

/// The leaders' epochs of a generation.
const EPOCHS: u64 = 1_000_000;

/// Orders the streams that one number of a topic has had. The first has the default.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Generation(u16);

impl Generation {
    /// The offset in the topic that stands for the stream's offset 0.
    pub fn base(self) -> Seq {
        Seq::from(self.0) * OFFSETS
    }

    /// The epoch in the topic that stands for one of the stream; none if it is too large.
    pub fn epoch(self, of_stream: u32) -> Option<i32> {
        i32::try_from(u64::from(self.0) * EPOCHS + u64::from(of_stream)).ok()
    }

    /// The first generation above the offsets that `stream` has in this one.
    fn after(self, stream: &QueueHandle) -> Self {
        let initial =
            stream.lock().setup.arguments.get("x-stream-initial-offset").and_then(FieldValue::as_int);
        let skipped = initial.and_then(|it| Seq::try_from(it).ok()).unwrap_or(0).div_ceil(OFFSETS);
        Self(u16::try_from(u64::from(self.0) + skipped + 1).unwrap_or(u16::MAX))
    }
}

/// That a stream has left a number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Departure {
    /// The generation of its successor.
    pub next: Generation,
    /// Its [first id](QueueHandle::first_id).
    pub stream: QueueId,
    /// The generation in which it continues if it returns before any other comes.
    own: Generation,
}

impl Departure {
    /// The generation of the stream that has the number now.
    pub fn generation_of(&self, stream: &QueueHandle) -> Generation {
        if stream.first_id() == self.stream { self.own } else { self.next }
    }

    fn read(binding: &BindingRecord) -> Option<(usize, Self)> {
        let number = usize::try_from(binding.partition_order()?).ok()?;
        let [_, stream, own, next] = ARGUMENTS.map(|name| binding.arguments.get(name)?.as_int());
        let [own, next] = [own, next].map(|it| u16::try_from(it?).ok().map(Generation));
        Some((number, Self { next: next?, stream: QueueId(u64::try_from(stream?).ok()?), own: own? }))
    }

    fn binding(self, exchange: &Name, number: usize) -> BindingRecord {
        let values = [number as i64, self.stream.0 as i64, self.own.0.into(), self.next.0.into()];
        let arguments = ARGUMENTS.map(str::to_owned).into_iter().zip(values.map(FieldValue::I64));
        BindingRecord {
            source: exchange.clone(),
            destination: DestinationName::Exchange(exchange.clone()),
            routing_key: Name::truncated(""),
            arguments: FieldTable(arguments.collect()),
        }
    }
}

impl Inner {
    /// See [`VirtualHost::departures`].
    pub fn departures(&self, super_stream: &str) -> HashMap<usize, Departure> {
        let bindings = self.topology.bindings_to(&DestinationName::Exchange(Name::truncated(super_stream)));
        let mut all: Vec<_> = bindings.iter().filter_map(Departure::read).collect();
        // While a change arrives from another node, a number has two. The later one wins.
        all.sort_unstable();
        all.into_iter().collect()
    }

    /// Notes the departure of each stream that is about to leave its number.
    pub(super) fn depart(&mut self, exchange: &Name, leaves: impl Fn(&Place) -> bool) -> Vec<TopologyChange> {
        let Some(places) = self.places(exchange) else { return Vec::new() };
        let (earlier, mut changes) = (self.departures(exchange), Vec::new());
        for (number, place) in places.iter().enumerate().filter(|(_, place)| leaves(place)) {
            let Some(stream) = place.queue.and_then(|id| self.queues.get(&id)) else { continue };
            let earlier = earlier.get(&number);
            let own = earlier.map(|it| it.generation_of(stream)).unwrap_or_default();
            let departure = Departure { next: own.after(stream), stream: stream.first_id(), own };
            changes.extend(self.topology.bind(departure.binding(exchange, number)).unwrap_or_default());
            if let Some(earlier) = earlier.filter(|it| **it != departure) {
                changes.extend(self.topology.unbind(earlier.binding(exchange, number)).unwrap_or_default());
            }
        }
        changes
    }

    /// Notes the departures of a stream that is about to be deleted, except from a super stream that goes with it.
    pub fn depart_from_all(&mut self, stream: &QueueHandle, except: Option<&str>) -> Vec<TopologyChange> {
        let mut bindings = self.topology.bindings_to(&DestinationName::Queue(stream.definition.name.clone()));
        bindings.retain(|it| it.partition_order().is_some() && Some(it.source.as_str()) != except);
        bindings
            .iter()
            .flat_map(|it| self.depart(&it.source, |place| place.queue == Some(stream.id)))
            .collect()
    }
}

impl VirtualHost {
    /// Returns the last departure from each number of a super stream that has had one.
    pub fn departures(&self, super_stream: &str) -> HashMap<usize, Departure> {
        self.look(|inner| inner.departures(super_stream))
    }
}
