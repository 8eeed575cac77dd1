//! Internal durable queues that store retained messages and wills. They have no consumers.

use std::sync::Arc;

use posthouse_model::args::QUEUE_TYPE;
use posthouse_model::errors::BrokerError;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::ids::Seq;
use posthouse_model::message::record::Record;
use posthouse_model::queue_kind::QueueKind;
use posthouse_node::broker::Broker;
use posthouse_node::broker::declare::QueueDeclaration;
use posthouse_node::session::client::Client;
use posthouse_queue::queue::browse::Which;
use posthouse_storage::StorageError;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::mqtt_names::of_cluster;
use posthouse_vhosts::queue::walk::walk;

/// Maximum retries of a read whose message was moved on disk meanwhile.
pub(super) const TRIES_MAX: u32 = 10;

/// Opens the queue, declaring it if needed. In a cluster it is replicated.
pub(super) fn open(client: &Client, name: &str) -> Result<Arc<QueueHandle>, BrokerError> {
    let (kind, name) = match client.broker.is_in_cluster() {
        true => (QueueKind::Quorum, of_cluster(name.to_owned())),
        false => (QueueKind::Classic, name.to_owned()),
    };
    let arguments = FieldTable(vec![(QUEUE_TYPE.to_owned(), FieldValue::string(kind.name()))]);
    let declaration = QueueDeclaration { name, durable: true, arguments, ..QueueDeclaration::default() };
    Ok(client.broker.declare_queue(&client.vhost, declaration, 0)?.queue)
}

/// Returns the number of the last enqueued message. It is the caller's message only under a lock that all writers to
/// the queue take.
pub(super) fn last_number(queue: &QueueHandle) -> Option<Seq> {
    queue.lock().machine.next_seqs().first().copied().unwrap_or_default().checked_sub(1)
}

/// Visits every message. A message that is moved meanwhile may be visited twice.
///
/// # Errors
/// Messages cannot be read from disk.
pub(super) fn read_all(
    broker: &Broker,
    queue: &QueueHandle,
    look: &mut dyn FnMut(Seq, &Record<'_>),
) -> Result<(), StorageError> {
    read_from(broker, queue, None, look)
}

/// Like [`read_all`], starting at message `first`.
///
/// # Errors
/// Messages cannot be read from disk.
pub(super) fn read_from(
    broker: &Broker,
    queue: &QueueHandle,
    first: Option<Seq>,
    look: &mut dyn FnMut(Seq, &Record<'_>),
) -> Result<(), StorageError> {
    let (mut next, mut tries) = (first.or_else(|| queue.lock().machine.nth(Which::Ready, 0)), 0);
    while let Some(from) = next {
        let walked = walk(broker.services(), queue, Which::Ready, from, &mut |number, _, record| {
            look(number, record);
            true
        });
        match walked {
            Ok(after) => (next, tries) = (after, 0),
            Err(problem) if posthouse_storage::segment::is_gone(&problem) && tries < TRIES_MAX => tries += 1,
            Err(problem) => return Err(problem),
        }
    }
    Ok(())
}
