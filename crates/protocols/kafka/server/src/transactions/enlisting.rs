//! Lets a transaction begin at a partition or a group with its first write there, as KIP-890 has it.
//!
//! The request stays in the input while the coordinator is asked, so later batches cannot overtake it. The participant
//! then begins the transaction itself, unless the transaction's end has reached it first.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_kafka::ErrorCode;
use posthouse_kafka::transactions::{Participant, Producer};
use posthouse_model::ids::QueueId;
use posthouse_node::log::{Log, Turn};
use posthouse_vhosts::connection::reply::Reply;

use crate::context::{Context, Halt};
use crate::coordinator::{Claim, Verdict};
use crate::groups::Found;
use crate::partitions::code_of;

type Verdicts = BTreeMap<Participant, Verdict>;

/// What the coordinator was asked for the request that a connection is handling.
#[derive(Default)]
pub(crate) struct Enlisting {
    awaited: Option<Reply<Verdicts>>,
    verdicts: Verdicts,
    /// The streams that the request's partitions had at that time.
    streams: Vec<QueueId>,
}

impl Context<'_> {
    /// Returns for each partition whether the producer's transaction is open there. The user must be allowed to use the
    /// transactional id, and to write to them.
    pub(crate) fn enlist_partitions(
        &mut self,
        claim: &Claim,
        logs: &[&Log],
    ) -> Result<Vec<Result<(), ErrorCode>>, Halt> {
        // A stream that was created while the request waited may have missed the end of the transaction.
        let streams: Vec<_> = logs.iter().map(|log| log.id()).collect();
        if streams != self.enlisting.streams {
            *self.enlisting = Enlisting { streams, ..Enlisting::default() };
        }
        let participant = |log: &Log| Participant::Stream(log.name().to_owned());
        let states: Vec<_> = logs.iter().map(|log| (*log, is_open(log, claim.producer))).collect();
        let closed = states.iter().filter(|(_, was_open)| *was_open == Ok(false));
        let verdicts = self.verdicts(claim, closed.map(|(log, _)| participant(log)).collect())?;
        let begun = states.into_iter().map(|(log, was_open)| {
            if was_open? {
                return Ok(());
            }
            let Producer { id, epoch } = claim.producer;
            // The batch follows this change in the log, and waits for both.
            drop(log.begin_transaction(Turn {
                producer: id,
                epoch,
                serial: verdicts[&participant(log)]?.serial,
            }));
            // If the transaction has just ended or the leader has changed, the next attempt tells.
            is_open(log, claim.producer)?.then_some(()).ok_or(ErrorCode::CoordinatorNotAvailable)
        });
        Ok(begun.collect())
    }

    /// Like [`Self::enlist_partitions`], for the group of a TxnOffsetCommit with its coordinator.
    pub(crate) fn enlist_group(&mut self, claim: &Claim, group: &str, found: Found) -> Result<Found, Halt> {
        let Ok(coordinator) = &found else { return Ok(found) };
        let is_open = coordinator.run(|machines, _| {
            let open = machines.groups.get(group).map(|group| group.offsets.open_transactions());
            Ok(open.iter().flatten().any(|transaction| transaction.producer == claim.producer))
        });
        if is_open != Ok(false) {
            return Ok(is_open.and(found));
        }
        let participant = Participant::Group(group.to_owned());
        let verdict = self.verdicts(claim, [participant.clone()].into())?[&participant];
        let begun = coordinator.run(|machines, now| machines.groups.begin_transaction(group, verdict?, now));
        Ok(begun.map_err(|code| code_for_write(self.header.version >= 4, code)).and(found))
    }

    /// Returns verdicts on at least these participants.
    fn verdicts(&mut self, claim: &Claim, mut wanted: BTreeSet<Participant>) -> Result<&Verdicts, Halt> {
        let Enlisting { awaited, verdicts, .. } = &mut *self.enlisting;
        loop {
            if let Some(reply) = awaited {
                verdicts.extend(reply.check(self.client.waker()).ok_or(Halt::AwaitsCoordinator)?);
                *awaited = None;
            }
            wanted.retain(|participant| !verdicts.contains_key(participant));
            if wanted.is_empty() {
                return Ok(verdicts);
            }
            let (all, vhost) = (self.kafka.coordinators.clone(), self.client.vhost.clone());
            let (claim, participants) = (claim.clone(), Vec::from_iter(std::mem::take(&mut wanted)));
            *awaited = Some(Reply::new(async move {
                let verdicts = all.enlist(&vhost, claim, &participants).await;
                participants.into_iter().zip(verdicts).collect()
            }));
        }
    }
}

fn is_open(log: &Log, producer: Producer) -> Result<bool, ErrorCode> {
    let known = log.producer(producer.id).map_err(|error| code_of(&error))?;
    if producer.epoch < known.turn.epoch {
        return Err(ErrorCode::ProducerFenced);
    }
    Ok(known.is_open && known.turn.epoch == producer.epoch)
}

/// Returns what a write is told whose participant is not enlisted. Unlike [`ErrorCode::ProducerFenced`], these codes
/// let a producer abort. It so finds out whether it has a successor, or has only timed out.
pub(crate) fn code_for_write(knows_abortable: bool, code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::TransactionAbortable if !knows_abortable => ErrorCode::InvalidTxnState,
        _ => code,
    }
}
