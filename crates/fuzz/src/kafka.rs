//! Requests and record batches of Kafka, and what the broker makes of them.

use std::hint::black_box;
use std::sync::{Arc, LazyLock};

use posthouse_kafka::batch::{Batch, BatchWriter, Record, Records, TimeKind};
use posthouse_kafka::convert::{Incoming, Outgoing};
use posthouse_kafka::groups::{Groups, consumer};
use posthouse_kafka::pack::{self, Part, Storing};
use posthouse_kafka::transactions::Transactions;
use posthouse_kafka_server::{Kafka, KafkaSettings};
use posthouse_model::message::chunk::bitmap::SeqBitmap;
use posthouse_model::message::chunk::{Chunk, ChunkBuilder};
use posthouse_model::message::pack::{Form, Pack};
use posthouse_model::message::props::HeaderView;
use posthouse_node::broker::Broker;
use posthouse_node::test_broker;
use posthouse_topics::Checked;
use tokio::runtime::{Builder, Runtime};

const MAX_BYTES: usize = 64 << 10;

static SERVER: LazyLock<(Runtime, Arc<Broker>, Arc<Kafka>)> = LazyLock::new(|| {
    let Ok(runtime) = Builder::new_current_thread().enable_time().build() else { panic!("no runtime") };
    let settings = KafkaSettings {
        vhost: "/".to_owned(),
        auto_create_topics: true,
        partitions: 1,
        max_group_delay: std::time::Duration::MAX,
        offsets_retention: std::time::Duration::from_secs(60),
        max_transaction_timeout: std::time::Duration::from_secs(60),
    };
    posthouse_runtime::register_pack_codecs();
    let broker = test_broker::broker();
    let kafka = runtime.block_on(async { Kafka::new(&broker, settings) });
    (runtime, broker, kafka)
});

/// The first byte says what follows: requests, a batch from its attributes on, a stored content header, or an
/// entry of a coordinator's table.
pub(crate) fn requests_and_batches(input: &[u8]) {
    match input {
        [b'r', input @ ..] => requests(input),
        [b'b', input @ ..] => batch(input),
        [b'h', header @ ..] => deliver(header, b"", None),
        [b't', key_bytes, entry @ ..] => {
            entry.split_at_checked((*key_bytes).into()).into_iter().for_each(table)
        }
        _ => {}
    }
}

/// Each input finds the topic `t`, and no other.
fn requests(input: &[u8]) {
    let (runtime, broker, kafka) = &*SERVER;
    let Ok(vhost) = broker.vhost("/") else { return };
    runtime.block_on(async {
        assert!(posthouse_topics::create(broker, &vhost, "t", 2, &[]).await.is_ok());
        posthouse_kafka_server::fuzzing::requests(kafka, input);
        for deletion in
            posthouse_topics::names(&vhost).iter().filter_map(|name| Checked::deletion(&vhost, name).ok())
        {
            assert!(deletion.carry_out(broker, &vhost).await.is_ok());
        }
    });
}

/// A coordinator reads the entry or refuses it. The value also serves as a member's subscription and assignment.
fn table((key, value): (&[u8], &[u8])) {
    let entries = [(key.to_vec(), value.to_vec())];
    black_box((Groups::load(&entries, 0).is_ok(), Transactions::load(&entries).is_ok()));
    black_box((consumer::subscribed_topics(value), consumer::assigned_partitions(value)));
    black_box(consumer::ConsumerSubscription::read(value).is_ok());
}

/// The input gets a length and a checksum, which the fuzzer would hardly find.
fn batch(input: &[u8]) {
    let (length, crc) = ((input.len() as u32 + 9).to_be_bytes(), crc32c::crc32c(input).to_be_bytes());
    let bytes = [&[0; 8][..], &length, &[0, 0, 0, 0, 2], &crc, input].concat();
    let (mut buffer, mut incoming) = (Vec::new(), Incoming::default());
    // The disk may hold what no producer could have sent.
    if let Some((details, body)) = bytes[13..].split_at_checked(48) {
        black_box(unpacked(&Pack::whole(Form::Kafka, 3, 0, details, body).cut(1..3)));
    }
    let Ok(batch) = Batch::of_producer(&bytes) else { return };
    let Ok(mut records) = batch.records(&mut buffer, MAX_BYTES) else { return };
    assert_eq!(stored(batch, records.clone(), true), stored(batch, records.clone(), false));
    while let Ok(Some(record)) = records.next_record() {
        let header = incoming.header_of(&record, 2_048);
        assert_eq!(HeaderView::parse(header).map(|header| header.check_headers()), Ok(Ok(false)));
        deliver(header, record.value.unwrap_or_default(), Some(record));
    }
}

/// Returns the messages that other protocols get of a batch. What Kafka's consumers get of it must be valid.
fn stored(batch: Batch<'_>, records: Records<'_>, may_pack: bool) -> Option<Vec<u8>> {
    let (codec, mut messages) = (batch.compression.map(|it| (it, 0)), ChunkBuilder::default());
    let storing = Storing { may_pack, codec, append_time_ms: None, frame_bytes: 2_048, overhead_bytes: 26 };
    let result = storing.store(pack::Checked::of(batch, records, |_, _| Ok(())).ok()?, &mut |part| {
        match part {
            Part::Message(header, body) => messages.push(0, 0, b"\0\0", header, body),
            Part::Pack(pack) => {
                let head = crate::written(|out| pack::write_head(out, 0, &pack));
                assert!(Batch::of_producer(&[&head[..], pack.body].concat()).is_ok());
                messages.append_records(unpacked(&pack).unwrap_or_default().bytes());
            }
        }
        Ok(())
    });
    assert_eq!(result, Ok(()));
    Some(messages.bytes().to_vec())
}

/// Also removes the first message, as compaction would.
fn unpacked(pack: &Pack<'_>) -> Option<Chunk> {
    let mut builder = ChunkBuilder::default();
    builder.push_pack(0, 0, b"\0\0", pack);
    let chunk = builder.finish();
    let record = chunk.record_at(0)?;
    let messages = pack::unpack(&record).ok()?;
    if messages.count() > 1 {
        let mut removed = SeqBitmap::new(messages.end_delta());
        removed.set(0);
        let thinned = pack::thin(&record, &messages.without(&removed), None).unwrap_or_default();
        thinned.records().for_each(|record| _ = black_box(pack::unpack(&record)));
    }
    Some(messages)
}

/// The delivery is a valid batch, and has the record that was produced.
fn deliver(header: &[u8], body: &[u8], produced: Option<Record<'_>>) {
    let (mut builder, mut outgoing) = (ChunkBuilder::default(), Outgoing::default());
    builder.push(0, 0, b"\x01t\x010", header, body);
    for stored in builder.finish().records() {
        let record = outgoing.record_of(&stored);
        let bytes = crate::written(|out| {
            let mut writer = BatchWriter::new(out, TimeKind::Created);
            writer.push(0, &record);
            writer.finish();
        });
        assert!(Batch::of_producer(&bytes).is_ok());
        let Some(produced) = produced else { continue };
        assert_eq!(
            (record.time_ms, record.key, record.value),
            (produced.time_ms, produced.key, produced.value)
        );
        assert!(record.headers.iter().eq(produced.headers.iter()));
    }
}
