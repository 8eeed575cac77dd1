//! Produce: each batch is converted record by record, and enters its partition whole or not at all.

use std::sync::Arc;

use posthouse_kafka::batch::{Batch, Producer, Records, Refusal};
use posthouse_kafka::convert::Incoming;
use posthouse_kafka::{ErrorCode, Reader, Writer};
use posthouse_model::ids::Seq;
use posthouse_model::message::props::HeaderView;
use posthouse_model::queue_settings::topic::TopicSettings;
use posthouse_model::sync::Mutex;
use posthouse_node::clock::uptime_ms;
use posthouse_node::log::{self, Appendable, LogError, LogResult, Topics};
use posthouse_node::memory::{Charge, Purpose};
use posthouse_node::publish::publishing::{Message, Publishing};
use posthouse_node::session::client::Client;
use posthouse_node::session::permissions::Operation;
use posthouse_node::session::reply::Reply;
use posthouse_node::vhost::activity::Counted;

use super::gaps::{Gaps, leaves_gap};
use super::max_request_bytes;
use crate::kafka::context::{Context, Halt};
use crate::kafka::partitions::{ByTopic, code_of, read_by_topic, refusal_of};

/// About what the broker stores for a record besides the bytes that it has in a batch, its topic and its partition.
const RECORD_OVERHEAD_BYTES: usize = 96;

/// Memory for decompressing and converting is given up after a request that has needed more.
const KEPT_BYTES: usize = 1 << 20;

/// What a session reuses from one Produce to the next.
#[derive(Debug, Default)]
pub(super) struct Producing {
    incoming: Incoming,
    decompressed: Vec<u8>,
    gaps: Arc<Mutex<Gaps>>,
}

/// What a request has begun.
pub(super) struct Counts {
    pub(super) records: u64,
    /// At least 1.
    pub(super) batches: usize,
}

/// The end of a request.
pub(super) struct Produced {
    /// None with `acks=0`. Such a producer learns of an error only by the end of its connection.
    pub(super) response: Result<Option<Writer>, String>,
    /// The records that the response confirms.
    pub(super) confirmed: u64,
}

/// A batch that was given to its partition.
struct Appended {
    first_offset: Reply<LogResult<Seq>>,
    records: u32,
    /// The partition's oldest offset.
    start: Seq,
    /// What the topic adds to both offsets.
    base: Seq,
    /// The time that the records were given, if their topic asks for that.
    append_time_ms: Option<i64>,
}

/// The state of one request.
struct Produce<'a> {
    client: &'a Client,
    publishing: &'a mut Publishing,
    has_transaction: bool,
    now_ms: u64,
    /// The bytes that it may still decompress and store. Compression must not let one request hold up its thread.
    bytes_left: usize,
    records: u64,
    /// The bytes of these records.
    bytes: usize,
}

impl Producing {
    pub(super) fn buffer_bytes(&self) -> usize {
        self.decompressed.capacity() + self.incoming.capacity()
    }

    pub(super) fn produce(
        &mut self,
        context: &mut Context<'_>,
        request: &mut Reader<'_>,
        (topics, publishing): (&mut Topics, &mut Publishing),
        now_ms: u64,
    ) -> Result<(Reply<Produced>, Counts), Halt> {
        // The client's own timeout ends a wait for replicas.
        let (transaction, acks, _timeout_ms) =
            (request.since(3, None, Reader::nullable_string)?, request.i16()?, request.i32()?);
        let asked = read_by_topic(request, |partition| Ok(partition.nullable_bytes()?.unwrap_or_default()))?;
        let refusal = match transaction {
            _ if !(-1..=1).contains(&acks) => Some(Refusal::new(
                ErrorCode::InvalidRequiredAcks,
                format!("expected acks -1, 0 or 1, got {acks}"),
            )),
            Some(id) if !context.may(Operation::Transact, id)? => Some(Refusal::new(
                ErrorCode::TransactionalIdAuthorizationFailed,
                "access to the transactional id refused",
            )),
            _ => None,
        };
        let opened = open(context, topics, &asked)?;
        let client = &*context.client;
        let (memory, max_bytes) = (client.broker.memory(), max_request_bytes(&client.broker));
        // A batch does not state its decompressed size.
        let is_compressed =
            asked.iter().flat_map(|(_, batches)| batches).any(|(_, bytes)| Batch::is_compressed(bytes));
        let unpacking =
            client.begin_unpacking(if is_compressed { max_bytes } else { 0 }).ok_or(Halt::AwaitsMemory)?;
        let (has_transaction, bytes_left) =
            (transaction.is_some(), memory.pool_bytes().clamp(max_bytes, 4 * max_bytes));
        let mut produce =
            Produce { client, publishing, has_transaction, now_ms, bytes_left, records: 0, bytes: 0 };
        let mut appended: ByTopic<String, Result<Appended, Refusal>> = Vec::with_capacity(asked.len());
        for ((topic, partitions), opened) in asked.into_iter().zip(opened) {
            let mut opened = opened.map(Vec::into_iter);
            let mut append = |number, bytes| match (&refusal, &mut opened) {
                (Some(refusal), _) => Err(refusal.clone()),
                (None, None) => {
                    Err(Refusal::new(ErrorCode::TopicAuthorizationFailed, "access to the topic refused"))
                }
                (None, Some(opened)) => opened
                    .next()
                    .flatten()
                    .ok_or_else(unknown_partition)
                    .and_then(|to| self.append(&mut produce, (topic, number), to, bytes))
                    .inspect_err(|refusal| self.note_refusal(refusal, (topic, number), bytes)),
            };
            let partitions = partitions.into_iter().map(|(number, bytes)| (number, append(number, bytes)));
            appended.push((topic.to_owned(), partitions.collect()));
        }
        if self.buffer_bytes() > KEPT_BYTES.min(memory.room(Purpose::Buffers)) {
            (self.decompressed, self.incoming) = Default::default();
        }
        let batches = appended.iter().map(|(_, partitions)| partitions.len().max(1)).sum::<usize>().max(1);
        let counts = Counts { records: produce.records, batches };
        client.count(Counted::ConfirmWanted, if acks == 0 { 0 } else { counts.records });
        let unpacked = unpacking.charge(produce.bytes);
        Ok((Reply::new(respond(context.writer(), appended, acks != 0, self.gaps.clone(), unpacked)), counts))
    }

    fn note_refusal(&self, refusal: &Refusal, partition: (&str, i32), bytes: &[u8]) {
        if leaves_gap(refusal)
            && let Ok(Batch { producer: Some(producer), .. }) = Batch::of_producer(bytes)
        {
            self.gaps.lock().note(producer, partition, uptime_ms());
        }
    }

    fn append(
        &mut self,
        produce: &mut Produce<'_>,
        (topic, number): (&str, i32),
        to: Appendable,
        bytes: &[u8],
    ) -> Result<Appended, Refusal> {
        let (client, log) = (produce.client, to.log());
        let (base, start) = (log.base(), log.ends().map_err(|error| refusal_of_log(&error))?.first);
        let settings = log.queue().lock().machine.settings().topic;
        let max = settings.max_batch_bytes.unwrap_or(client.broker.settings().max_message_bytes);
        if bytes.len() as u64 > max {
            let text =
                format!("expected a batch of at most {max} bytes (max.message.bytes), got {}", bytes.len());
            return Err(Refusal::new(ErrorCode::MessageTooLarge, text));
        }
        let batch = Batch::of_producer(bytes)?;
        let writer = writer_of(batch.producer, produce.has_transaction)?;
        if let Some(producer) = batch.producer {
            self.gaps.lock().admit(producer, (topic, number), uptime_ms())?;
        }
        if produce.bytes_left == 0 {
            return Err(Refusal::new(
                ErrorCode::RequestTimedOut,
                "the request has too much data: send this again",
            ));
        }
        let max_bytes = max_request_bytes(&client.broker);
        let records = batch.records(&mut self.decompressed, max_bytes);
        let overhead = batch.count as usize * (RECORD_OVERHEAD_BYTES + topic.len());
        let expected_bytes = records.as_ref().map_or(max_bytes, |records| records.bytes() + overhead);
        produce.bytes_left = produce.bytes_left.saturating_sub(expected_bytes);
        let records = records?;
        let mut stored = produce.publishing.begin_log_batch(client, to, expected_bytes);
        let append_time_ms = settings.has_append_time.then_some(produce.now_ms as i64);
        convert(records, &mut self.incoming, (settings, append_time_ms), client, &mut stored)?;
        produce.records += u64::from(batch.count);
        produce.bytes += stored.bytes();
        let first_offset = produce.publishing.append(client, stored, writer);
        Ok(Appended { first_offset, records: batch.count, start, base, append_time_ms })
    }
}

/// The partitions that a request names of one topic; none if the user may not write to it.
type Opened = Option<Vec<Option<Appendable>>>;

fn open(
    context: &mut Context<'_>,
    topics: &mut Topics,
    asked: &ByTopic<&str, &[u8]>,
) -> Result<Vec<Opened>, Halt> {
    let checked: Vec<_> = context.check(|client| {
        let numbered = asked.iter().map(|(topic, batches)| (topic, batches.iter().map(|it| it.0)));
        numbered.map(|(topic, numbers)| client.partitions_to_append(topics, topic, numbers)).collect()
    })?;
    let checked = asked.iter().zip(checked);
    Ok(checked.map(|((topic, _), it)| context.note_denial(context.action, topic, it)).collect())
}

fn unknown_partition() -> Refusal {
    Refusal::new(ErrorCode::UnknownTopicOrPartition, "the topic or the partition does not exist")
}

fn writer_of(producer: Option<Producer>, has_transaction: bool) -> Result<log::Writer<'static>, Refusal> {
    match producer {
        None => Ok(log::Writer::Anonymous),
        Some(Producer { is_transactional: true, .. }) if !has_transaction => {
            let text = "expected a transactional id with a transactional batch, got none";
            Err(Refusal::new(ErrorCode::TransactionalIdAuthorizationFailed, text))
        }
        Some(Producer { id, epoch, first_sequence, is_transactional }) => {
            Ok(log::Writer::Producer(log::Producer { id, epoch, first_sequence, is_transactional }))
        }
    }
}

fn convert(
    mut records: Records<'_>,
    incoming: &mut Incoming,
    (settings, append_time_ms): (TopicSettings, Option<i64>),
    client: &Client,
    stored: &mut log::Batch,
) -> Result<(), Refusal> {
    let (needs_key, mut greatest_time_ms) = (settings.cleanup.compacts(), 0);
    while let Some(mut record) = records.next_record()? {
        if needs_key && record.key.is_none() {
            return Err(Refusal::new(
                ErrorCode::InvalidRecord,
                "expected a key in a compacted topic, got null",
            ));
        }
        record.time_ms = append_time_ms.unwrap_or(record.time_ms);
        greatest_time_ms = record.time_ms.max(greatest_time_ms);
        let header = HeaderView::parse(incoming.header_of(&record))
            .map_err(|error| Refusal::new(ErrorCode::InvalidRecord, error))?;
        let message = Message { header, body: record.value.unwrap_or_default() };
        stored.add(client, message).map_err(|error| refusal_of(&error))?;
    }
    stored.note_time(greatest_time_ms as u64);
    Ok(())
}

fn refusal_of_log(error: &LogError) -> Refusal {
    Refusal::new(code_of(error), error)
}

/// Waits until every batch is safe or refused.
async fn respond(
    mut writer: Writer,
    topics: ByTopic<String, Result<Appended, Refusal>>,
    is_wanted: bool,
    gaps: Arc<Mutex<Gaps>>,
    _unpacked: Option<Charge>,
) -> Produced {
    let (mut confirmed, mut failure) = (0, None);
    writer.length(Some(topics.len()));
    for (topic, partitions) in topics {
        writer.string(&topic).length(Some(partitions.len()));
        for (number, appended) in partitions {
            let stored = match appended {
                Ok(Appended { first_offset, records, start, base, append_time_ms }) => {
                    match first_offset.await {
                        Ok(offset) => {
                            confirmed += u64::from(records);
                            Ok([(base + offset) as i64, append_time_ms.unwrap_or(-1), (base + start) as i64])
                        }
                        Err(error) => Err(refusal_of_log(&error)),
                    }
                }
                Err(refusal) => Err(refusal),
            };
            let stored = stored.map_err(|refusal| gaps.lock().excuse(refusal, uptime_ms()));
            let ([offset, time_ms, start], refusal) = (*stored.as_ref().unwrap_or(&[-1; 3]), stored.err());
            writer
                .i32(number)
                .error(refusal.as_ref().map_or(ErrorCode::None, |refusal| refusal.code))
                .i64(offset);
            writer.since(2, |writer| writer.i64(time_ms)).since(5, |writer| writer.i64(start));
            let text = refusal.as_ref().map(|refusal| refusal.text.as_str());
            writer.since(8, |writer| writer.length(Some(0)).nullable_string(text)).tags();
            failure = failure.or(refusal);
        }
        writer.tags();
    }
    writer.throttle_time(1);
    match failure {
        _ if is_wanted => Produced { response: Ok(Some(writer)), confirmed },
        Some(refusal) => {
            Produced { response: Err(format!("a batch with acks=0 was refused: {refusal}")), confirmed: 0 }
        }
        None => Produced { response: Ok(None), confirmed: 0 },
    }
}
