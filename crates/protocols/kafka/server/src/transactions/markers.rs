//! WriteTxnMarkers, by which an operator aborts the transaction that holds up a partition.
//!
//! Kafka aborts it in that partition alone, and its producer may still commit the rest. Here all of it is aborted.

use std::sync::Arc;

use posthouse_kafka::transactions::Producer;
use posthouse_kafka::{ErrorCode, Reader};
use posthouse_node::log::{Log, Turn};
use posthouse_node::session::permissions::Operation;
use posthouse_vhosts::vhost::VirtualHost;

use super::{read_partitions, read_producer};
use crate::context::{Answer, Context};
use crate::coordinator::{Coordinators, Streams};
use crate::groups::write_codes;
use crate::partitions::code_of;

pub(crate) fn write_txn_markers(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let markers = request.structs(|marker| {
        let fields = (read_producer(marker)?, marker.bool()?, read_partitions(marker)?);
        let (_coordinator_epoch, _transaction_version) = (marker.i32()?, marker.since(2, 0, Reader::i8)?);
        Ok(fields)
    })?;
    let is_allowed = context.may_in_cluster(Operation::AlterCluster)?;
    let (all, vhost) = (context.kafka.coordinators.clone(), context.client.vhost.clone());
    let (mut streams, mut aborts) = (Streams::new(&context.client.broker, &vhost), Vec::new());
    for (producer, is_commit, partitions) in markers {
        let found = partitions.into_iter().map(|partition| {
            let open = match streams.find(&partition) {
                // Only a coordinator commits.
                _ if !is_allowed || is_commit => Err(ErrorCode::ClusterAuthorizationFailed),
                Some(log) => open_transaction(log, producer),
                None => Err(ErrorCode::UnknownTopicOrPartition),
            };
            if let Ok(Some((log, _))) = &open {
                context.client.audit(context.action, log.name());
            }
            (partition, open)
        });
        aborts.push((producer, found.collect::<Vec<_>>()));
    }
    let aborted = async move {
        let mut results = Vec::new();
        for (producer, partitions) in aborts {
            let mut codes = Vec::new();
            for (partition, open) in partitions {
                codes.push((partition, ErrorCode::of(&abort(&all, &vhost, open).await)));
            }
            results.push((producer, codes));
        }
        results
    };
    context.answer_with(aborted, |writer, results| {
        writer.structs(results, |writer, (producer, codes)| {
            write_codes(writer.i64(producer.id as i64), &codes)
        });
    })
}

/// The transaction that a producer has open in a partition, if any.
type OpenTransaction = Result<Option<(Log, Turn)>, ErrorCode>;

fn open_transaction(log: &Log, producer: Producer) -> OpenTransaction {
    let known = log.producer(producer.id).map_err(|error| code_of(&error))?;
    if producer.epoch < known.turn.epoch {
        return Err(ErrorCode::InvalidProducerEpoch);
    }
    Ok(known.is_open.then(|| (log.clone(), known.turn)))
}

async fn abort(
    all: &Arc<Coordinators>,
    vhost: &Arc<VirtualHost>,
    open: OpenTransaction,
) -> Result<(), ErrorCode> {
    let Some((log, turn)) = open? else { return Ok(()) };
    all.abort(vhost, turn).await.map_err(|code| match code {
        // Admin clients try again after this code.
        ErrorCode::CoordinatorNotAvailable => ErrorCode::NotLeaderOrFollower,
        _ => code,
    })?;
    // No coordinator may have known it.
    log.end_transaction(turn, false).await.map_err(|error| code_of(&error))
}
