//! DeleteRecords: raises the first offset of partitions.

use posthouse_kafka::{ErrorCode, Reader};
use posthouse_node::log::Trimmable;
use posthouse_node::session::client::Client;
use posthouse_node::session::permissions::Operation;
use posthouse_vhosts::connection::reply::Reply;

use super::{Failure, Outcome, outcomes, permits};
use crate::context::{Answer, Context};
use crate::partitions::{code_of, read_by_topic};

/// Stands for the high watermark.
const END: i64 = -1;

pub(crate) fn delete_records(context: &mut Context<'_>, request: &mut Reader<'_>) -> Answer {
    let (asked, timeout_ms) = (read_by_topic(request, Reader::i64)?, request.i32()?);
    let permits =
        permits(context, Operation::TrimTopic, &asked.iter().map(|(topic, _)| *topic).collect::<Vec<_>>())?;
    let (client, mut removals) = (&*context.client, Vec::new());
    for ((_, partitions), permit) in asked.iter().zip(permits) {
        let mut logs = permit.map(|permit| permit.partitions(client));
        for &(number, offset) in partitions {
            // A partition that is named again counts as unknown, which bounds the work of a request.
            let log = logs.as_mut().map_err(|failure| failure.clone()).and_then(|logs| {
                let log = usize::try_from(number).ok().and_then(|number| logs.get_mut(number)?.take());
                log.ok_or_else(|| Failure::new(ErrorCode::UnknownTopicOrPartition, ""))
            });
            removals.push(
                log.map_or_else(|failure| Reply::ready(Err(failure)), |log| remove(client, &log, offset)),
            );
        }
    }
    let asked: Vec<_> = asked.into_iter().map(|(topic, partitions)| (topic.to_owned(), partitions)).collect();
    let mut writer = context.writer();
    Ok(Reply::new(async move {
        let mut outcomes = outcomes(removals, timeout_ms).await.into_iter();
        writer.throttle_time(0).structs(&asked, |writer, (topic, partitions)| {
            let outcomes: Vec<_> = outcomes.by_ref().take(partitions.len()).collect();
            writer.string(topic).structs(
                partitions.iter().zip(outcomes),
                |writer, ((number, _), outcome)| {
                    let (first, code) =
                        outcome.map_or_else(|failure| (-1, failure.code), |first| (first, ErrorCode::None));
                    writer.i32(*number).i64(first).error(code);
                },
            );
        });
        writer
    }))
}

fn remove(client: &Client, partition: &Trimmable, offset: i64) -> Reply<Outcome<i64>> {
    let out_of_range = move || {
        let text = format!("expected an offset up to the end of the partition, got {offset}");
        Failure::new(ErrorCode::OffsetOutOfRange, text)
    };
    if let Err(error) = posthouse_topics::check_trimmable(partition.log()) {
        return Reply::ready(Err(error.into()));
    }
    if offset < END {
        return Reply::ready(Err(out_of_range()));
    }
    let base = partition.log().base();
    let floor = u64::try_from(offset).ok().map(|offset| offset.saturating_sub(base));
    let removed = partition.remove_below(floor).map(move |removed| {
        let first = removed.map_err(|error| Failure::new(code_of(&error), error.to_string()))?;
        first.map(|first| (base + first) as i64).ok_or_else(out_of_range)
    });
    client.audit_outcome("delete_records", partition.log().name(), removed)
}
