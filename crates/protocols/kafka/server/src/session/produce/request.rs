//! Reads a Produce, and opens the partitions of its batches.

use posthouse_kafka::batch::{Batch, Refusal};
use posthouse_kafka::transactions::Producer;
use posthouse_kafka::{ErrorCode, Reader, Uuid};
use posthouse_node::log::Appendable;
use posthouse_node::session::permissions::Operation;
use posthouse_topics::is_internal;

use crate::context::{Context, Halt};
use crate::coordinator::Claim;
use crate::groups::MAX_TOPIC_BYTES;
use crate::partitions::{ByTopic, topic_name};
use crate::transactions::code_for_write;

/// From this version on, a batch adds its partition to its transaction.
pub(super) const ADDS_SINCE: i16 = 12;

/// A topic of a request.
pub(super) struct Topic {
    /// Empty for an id that no topic has.
    pub(super) name: String,
    /// What the request has in place of the name.
    pub(super) id: Option<Uuid>,
}

impl Topic {
    /// The name or the id, whichever the request has. A name that no topic can have is cut, because each partition
    /// may keep a copy.
    pub(super) fn as_sent(&self) -> &[u8] {
        let name = &self.name.as_bytes()[..self.name.len().min(MAX_TOPIC_BYTES)];
        self.id.as_ref().map_or(name, |id| id)
    }
}

/// A batch as it was sent, and its partition.
pub(super) struct Offer<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) to: Result<Appendable, Refusal>,
}

type Offers<'a> = ByTopic<Topic, Offer<'a>>;

/// Returns whether the client wants a response, and its batches. The transactions of those with a partition are open.
pub(super) fn read<'a>(
    context: &mut Context<'_>,
    request: &mut Reader<'a>,
) -> Result<(bool, Offers<'a>), Halt> {
    // The client's own timeout ends a wait for replicas.
    let (transaction, acks, _timeout_ms) =
        (request.since(3, None, Reader::nullable_string)?, request.i16()?, request.i32()?);
    let asked = request.structs(|topic| {
        let id = topic.since(13, None, |topic| topic.uuid().map(Some))?;
        let name = match id {
            Some(id) => topic_name(context.client, id).map(|name| name.to_string()).unwrap_or_default(),
            None => topic.string()?.to_owned(),
        };
        Ok((
            Topic { name, id },
            topic.structs(|it| Ok((it.i32()?, it.nullable_bytes()?.unwrap_or_default())))?,
        ))
    })?;
    let mut batches = asked.iter().flat_map(|(_, batches)| batches).map(|(_, bytes)| *bytes);
    let mut producers = batches.clone().filter_map(transactional);
    let producer = producers.next();
    let refusal = match transaction {
        _ if !(-1..=1).contains(&acks) => Some(Refusal::new(
            ErrorCode::InvalidRequiredAcks,
            format!("expected acks -1, 0 or 1, got {acks}"),
        )),
        None if batches.any(Batch::is_transactional) => Some(Refusal::new(
            ErrorCode::TransactionalIdAuthorizationFailed,
            "expected a transactional id with a transactional batch, got none",
        )),
        Some(name) if !context.may(Operation::Transact, name)? => Some(Refusal::new(
            ErrorCode::TransactionalIdAuthorizationFailed,
            "access to the transactional id refused",
        )),
        _ if producers.any(|other| Some(other) != producer) => Some(Refusal::new(
            ErrorCode::InvalidProducerIdMapping,
            "expected the transactional batches of one producer and epoch, got those of several",
        )),
        _ => None,
    };
    let mut offers = open(context, asked, refusal.as_ref())?;
    if let Some((producer, name)) = producer.zip(transaction) {
        let claim = Claim { name: name.to_owned(), producer, adds: request.version() >= ADDS_SINCE };
        enlist(context, &claim, &mut offers)?;
    }
    Ok((acks != 0, offers))
}

fn transactional(bytes: &[u8]) -> Option<Producer> {
    Batch::producer_of(bytes)
        .filter(|it| it.is_transactional)
        .map(|it| Producer { id: it.id, epoch: it.epoch })
}

/// `refusal` is one of the whole request.
fn open<'a>(
    context: &mut Context<'_>,
    asked: ByTopic<Topic, &'a [u8]>,
    refusal: Option<&Refusal>,
) -> Result<Offers<'a>, Halt> {
    let checked: Vec<_> = context.check(|client| {
        let checked = asked.iter().map(|(topic, batches)| match topic.id {
            Some(_) if topic.name.is_empty() => Ok(Vec::new()),
            _ => client.partitions_to_append(&topic.name, batches.iter().map(|it| it.0)),
        });
        checked.collect()
    })?;
    let offers = asked.into_iter().zip(checked).map(|((topic, batches), checked)| {
        let mut opened = context.note_denial(context.action, &topic.name, checked).map(Vec::into_iter);
        let mut next = || match (refusal, &mut opened) {
            (Some(refusal), _) => Err(refusal.clone()),
            (None, None) => {
                Err(Refusal::new(ErrorCode::TopicAuthorizationFailed, "access to the topic refused"))
            }
            (None, Some(opened)) => opened.next().flatten().ok_or_else(|| missing_partition(&topic)),
        };
        let offers =
            batches.into_iter().map(|(number, bytes)| (number, Offer { bytes, to: next() })).collect();
        (topic, offers)
    });
    Ok(offers.collect())
}

fn missing_partition(topic: &Topic) -> Refusal {
    match topic.id {
        Some(_) if topic.name.is_empty() => Refusal::new(ErrorCode::UnknownTopicId, "no topic has this id"),
        _ if is_internal(&topic.name) => {
            Refusal::new(ErrorCode::InvalidTopicException, "the topic is internal")
        }
        _ => Refusal::new(ErrorCode::UnknownTopicOrPartition, "the topic or the partition does not exist"),
    }
}

/// Refuses the transactional batches whose partitions cannot be enlisted.
fn enlist(context: &mut Context<'_>, claim: &Claim, offers: &mut Offers<'_>) -> Result<(), Halt> {
    let offers = offers.iter_mut().flat_map(|(_, offers)| offers).map(|(_, offer)| offer);
    let offers: Vec<_> =
        offers.filter(|offer| offer.to.is_ok() && transactional(offer.bytes).is_some()).collect();
    let logs: Vec<_> = offers.iter().flat_map(|offer| &offer.to).map(Appendable::log).collect();
    for (enlisted, offer) in context.enlist_partitions(claim, &logs)?.into_iter().zip(offers) {
        let Err(code) = enlisted else { continue };
        let (code, text) = match code {
            // All producers try again after this code, and without asking for metadata.
            ErrorCode::CoordinatorNotAvailable => {
                (ErrorCode::NotEnoughReplicas, "the coordinator of the transaction is not available")
            }
            ErrorCode::ProducerFenced => (code, "the producer has a successor, or its transaction has ended"),
            ErrorCode::TransactionAbortable => (code, "the partition was not added to the transaction"),
            ErrorCode::InvalidProducerIdMapping => (code, "the producer is not that of the transactional id"),
            ErrorCode::PolicyViolation => {
                (code, "the transaction or its coordinator has too many partitions")
            }
            _ => (code, "the partition cannot join the transaction on this node"),
        };
        offer.to = Err(Refusal::new(code_for_write(context.header.version >= 11, code), text));
    }
    Ok(())
}
