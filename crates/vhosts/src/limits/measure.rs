//! Counts what is kept inside queues and virtual hosts. State that lives elsewhere has a [`Share`](super::Share).

use posthouse_model::limits::bound;
use posthouse_queue::publisher_names::PUBLISHERS_MAX;
use posthouse_queue::stream::offsets::NAMES_MAX;

use crate::limits::{Kind, Tally};
use crate::queue::handle::{Machine, QueueHandle, QueueState};
use crate::schedule;
use crate::vhost::VirtualHost;
use crate::vhost::acls::MAX_ACLS;

/// Counts what a queue keeps beside its messages. The time that this takes must not depend on the amounts.
pub(super) fn of_queue(queue: &QueueHandle, state: &QueueState, tally: &mut Tally) {
    let (name, kept) = (&*queue.definition.name, state.machine.kept());
    if name != schedule::QUEUE_NAME && !queue.is_shared_schedule() {
        tally.add(Kind::PendingDeadLetters, state.machine.moving() as usize, 0);
    }
    tally.add(Kind::StreamOffsets, kept.offsets.count, kept.offsets.bytes);
    tally.fill(Kind::StreamOffsets, name, kept.offsets.count as u64, NAMES_MAX as u64);
    tally.add(Kind::PublisherNames, kept.publishers.count, kept.publishers.bytes);
    tally.fill(Kind::PublisherNames, name, kept.publishers.count as u64, PUBLISHERS_MAX as u64);
    tally.add(Kind::DeduplicationValues, kept.window.count, kept.window.bytes);
    if let Machine::Stream(stream) = &state.machine {
        tally.add(Kind::TieredObjects, stream.tiered_objects() as usize, 0);
    }
    tally.add(Kind::StreamTables, kept.table.count, kept.table.bytes);
}

/// Counts what a virtual host keeps outside of its queues. The caller holds no lock.
pub(super) fn of_vhost(vhost: &VirtualHost, tally: &mut Tally) {
    of_definitions(vhost, tally);
    let definitions = vhost.with_topology(|topology| topology.amount());
    tally.add(Kind::Definitions, definitions.count, definitions.bytes);
    vhost.histories().amounts().for_each(|kept| tally.add(Kind::ExchangeState, kept.count, kept.bytes));
    vhost.windows().amounts().for_each(|kept| tally.add(Kind::ExchangeState, kept.count, kept.bytes));
    let parked = schedule::parked_in(vhost);
    tally.add(Kind::ParkedMessages, parked, parked * schedule::parking::ENTRY_BYTES);
    let links = vhost.look(|inner| inner.links);
    tally.add(Kind::Links, links.count, links.bytes);
    let queues = vhost.queue_count();
    if let Some(max) = bound(vhost.limits().max_queues) {
        tally.fill(Kind::Queues, "", queues as u64, max.into());
    }
    if let Some(max) = vhost.max_stored_bytes() {
        tally.fill(Kind::StoredBytes, "", vhost.account().stored_bytes(), max);
    }
}

/// Counts the runtime parameters, among which are ACLs and the records of the schema registry.
fn of_definitions(vhost: &VirtualHost, tally: &mut Tally) {
    /// About what a small JSON object takes with its name.
    const PARAMETER_BYTES: usize = 1 << 10;
    let (schemas, bytes) = vhost.validation().registry().usage();
    let acls = vhost.acls().look(|set| set.by_id().len());
    let limited = [
        (Kind::Schemas, schemas, bytes, posthouse_schema::registry::BYTES_MAX),
        (Kind::Acls, acls, acls, MAX_ACLS),
    ];
    for (kind, count, used, max) in limited.into_iter().filter(|(_, _, used, _)| *used > 0) {
        tally.add(kind, count, 0);
        tally.fill(kind, "", used as u64, max as u64);
    }
    // A schema is in its parameter and in the registry's index.
    let parameters = vhost.look(|inner| inner.parameters.len());
    tally.add(Kind::Parameters, parameters, parameters * PARAMETER_BYTES + 2 * bytes);
}
