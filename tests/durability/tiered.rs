//! A stream's oldest messages move to a store, and are read from there as they were from the disk.

use std::ops::Range;
use std::path::PathBuf;

use posthouse_amqp10::composites::OwnedMap;
use posthouse_amqp10::composites::termini::Source;
use posthouse_testkit::amqp10::{Amqp10Peer, source};
use posthouse_testkit::kafka::{ApiKey, ErrorCode, KafkaPeer, write_partition};
use posthouse_testkit::s3::{KEY_ID, S3, SECRET};
use posthouse_testkit::stream::StreamPeer;
use posthouse_testkit::{
    Broker, Consume, FieldValue, Method, Options, Peer, Properties, Publish, Queue, expect_method, table,
    text,
};
use tempfile::TempDir;

use crate::conversions::packs::{fill, read_parts, stomp_consumer};
use crate::management::eventually;
use crate::protection::{alone, confirming, files, send};

/// The steps of an upload, in order.
const STEPS: [&str; 5] =
    ["tiering.packed", "tiering.uploaded", "tiering.verified", "tiering.proposed", "tiering.committed"];

/// A store in a directory.
pub(crate) struct Tier(TempDir);

impl Tier {
    pub(crate) fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    pub(crate) fn of(&self, options: Options) -> Options {
        options.set("POSTHOUSE__TIERING__TO", self.0.path().display())
    }

    pub(crate) fn objects(&self) -> Vec<PathBuf> {
        files(self.0.path().join("streams"))
    }
}

/// Lets all streams keep so many bytes on their disks.
pub(crate) fn keep(broker: &Broker, bytes: u64) {
    let policy = format!(r#"{{"local-max-bytes": {bytes}}}"#);
    broker.ctl(&["set_policy", "tier", ".*", &policy, "--apply-to", "streams"]);
}

/// Waits until a stream has at most so many local bytes, and returns its tiered ones.
pub(crate) fn await_local(broker: &Broker, stream: &str, most: u64) -> u64 {
    eventually(|| {
        let rows = broker.ctl(&["list_queues", "name", "local_bytes", "tiered_bytes"]);
        let (local, tiered) =
            rows.lines().find_map(|row| row.strip_prefix(stream))?.trim().split_once('\t')?;
        (local.parse::<u64>().ok()? <= most).then(|| tiered.parse().ok().filter(|bytes| *bytes > 0))?
    })
}

/// Declares the stream `orders`, whose objects have about four of the messages of [`publish`].
pub(crate) fn declare(broker: &Broker) {
    let size = ("x-stream-max-segment-size-bytes", FieldValue::I64(256 << 10));
    let arguments = table([("x-queue-type", text("stream")), size]);
    broker.peer().declare(1, &Queue { arguments, ..Queue::durable("orders") });
}

fn publish(broker: &Broker, numbers: Range<u32>) {
    send(broker, "orders", numbers.map(|number| number.to_le_bytes().repeat(16 << 10)));
}

fn reader(broker: &Broker, stream: &str, offset: u32) -> Peer {
    let (mut peer, arguments) = (broker.peer(), table([("x-stream-offset", FieldValue::I64(offset.into()))]));
    peer.prefetch(1, 2000, false);
    peer.consume(1, &Consume { arguments, ..Consume::from(stream) });
    peer
}

fn expect_from(peer: &mut Peer, numbers: Range<u32>) {
    numbers.for_each(|number| assert_eq!(peer.message(1).body[..4], number.to_le_bytes()));
}

/// Checks that `orders` has these messages, each of which begins with its offset.
pub(crate) fn expect(broker: &Broker, numbers: Range<u32>) {
    expect_from(&mut reader(broker, "orders", numbers.start), numbers);
}

pub(crate) fn segment_bytes(broker: &Broker) -> u64 {
    files(broker.data_dir().join("segments")).iter().flat_map(|it| it.metadata()).map(|it| it.len()).sum()
}

fn kafka(broker: &Broker) -> KafkaPeer {
    KafkaPeer::log_in(broker.kafka_address(), "guest", "guest")
}

fn offset_at(broker: &Broker, time_ms: i64) -> i64 {
    kafka(broker).call_flexible(
        (ApiKey::ListOffsets, 9),
        |it| write_partition(it.i32(-1).i8(0), "t").i32(-1).i64(time_ms).tags().tags(),
        |it| {
            let _ = (it.i32()?, it.i8()?, it.string()?, it.i8()?, it.i32()?);
            assert_eq!(it.i16()?, 0);
            it.i64().and_then(|_time| it.i64())
        },
    )
}

/// Starts a broker whose topic `t` has the messages of [`fill`] in one object.
fn with_topic(options: Options) -> Broker {
    let broker = Broker::start(options.kafka().streams().stomp());
    kafka(&broker).describe("t").unwrap();
    fill(&broker, &mut kafka(&broker));
    keep(&broker, 0);
    await_local(&broker, "t-0", 0);
    broker
}

#[test]
fn every_protocol_reads_from_s3_and_an_outage_stalls_only_those_readers() {
    let mut server = S3::start();
    let options = alone()
        .set("POSTHOUSE__TIERING__TO", "s3://tier/prod")
        .set("POSTHOUSE__S3__ENDPOINT", server.endpoint());
    let mut broker =
        with_topic(options.set("AWS_ACCESS_KEY_ID", KEY_ID).set("AWS_SECRET_ACCESS_KEY", SECRET));
    broker.kill();
    broker.start_again();
    read_parts(&broker, "app");
    let all = Vec::from_iter((0..40).map(|number| number.to_string()));
    assert_eq!(stomp_consumer(&broker, "offset=7").texts(33), all[7..]);
    let mut amqp10 = Amqp10Peer::guest(broker.address());
    let filter = OwnedMap::new(|map| _ = map.symbol("rabbitmq:stream-offset-spec").ulong(0));
    let link = amqp10.receiver("in", Source { filter: filter.pairs(), ..source("t-0") }).unwrap();
    amqp10.grant(link, 100, false);
    let mut stream = StreamPeer::log_in(broker.stream_address(), "guest", "guest");
    stream.subscribe("t-0", 100);
    let (mut entries, mut kafka) = (std::iter::repeat_with(|| stream.chunk()).flatten(), kafka(&broker));
    for (offset, body) in (0..).zip(all.iter().map(String::as_bytes)) {
        assert!(amqp10.receive(link).unwrap().payload.ends_with(body));
        assert!(entries.next().unwrap().ends_with(body));
        assert_eq!(kafka.fetch("t", offset).unwrap().value.unwrap(), body);
    }
    assert_eq!([1_013, -2, -3, -4, -5].map(|ms| offset_at(&broker, ms)), [13, 0, 20, 40, 39]);

    declare(&broker);
    publish(&broker, 0..8);
    await_local(&broker, "orders", 0);
    let mut old = server.frozen(|| {
        let old = reader(&broker, "orders", 0);
        publish(&broker, 8..200);
        expect(&broker, 8..200);
        old
    });
    expect_from(&mut old, 0..200);
    await_local(&broker, "orders", 256 << 10);
    expect(&broker, 0..200);
}

#[test]
fn crash_at_any_step_of_an_upload_loses_nothing_and_the_disk_is_freed() {
    let tier = Tier::new();
    let mut broker = Broker::start(tier.of(alone()));
    declare(&broker);
    for (round, step) in (0..).zip(STEPS) {
        keep(&broker, 1 << 30);
        publish(&broker, round * 20..round * 20 + 20);
        broker.fail_at(step, "pause");
        keep(&broker, 512 << 10);
        broker.await_fail_point(step);
        broker.kill();
        broker.start_again();
        expect(&broker, 0..round * 20 + 20);
    }
    await_local(&broker, "orders", 512 << 10);
    eventually(|| (segment_bytes(&broker) < 2 << 20).then_some(()));
    expect(&broker, 0..100);
    broker.stop();
    broker.check();
}

#[test]
fn objects_of_one_stream_are_uploaded_together_and_noted_in_order() {
    let tier = Tier::new();
    let mut broker = Broker::start(tier.of(alone()).set("POSTHOUSE__MEMORY__BUDGET", "1GiB"));
    declare(&broker);
    publish(&broker, 0..60);
    broker.fail_at("tiering.verified", "pause");
    keep(&broker, 0);
    broker.await_fail_point("tiering.verified");
    eventually(|| (tier.objects().len() == 4).then_some(()));
    assert_eq!(broker.ctl(&["list_queues", "tiered_bytes"]), "0\n");
    broker.fail_at("tiering.verified", "off");
    let tiered = await_local(&broker, "orders", 0);
    let stored: u64 = tier.objects().iter().map(|it| it.metadata().unwrap().len()).sum();
    assert!(stored < tiered + (64 << 10), "{stored} bytes were uploaded for {tiered}");
    expect(&broker, 0..60);
}

#[test]
fn publisher_of_tiered_messages_is_known_after_a_crash() {
    let tier = Tier::new();
    let mut broker = Broker::start(tier.of(alone()));
    declare(&broker);
    broker.ctl(&["set_policy", "tier", "orders", r#"{"local-max-age": "1s"}"#]);
    let publish_once = |broker: &Broker| {
        let headers =
            [("x-stream-publisher-reference", text("app")), ("x-stream-publishing-id", FieldValue::I64(1))];
        let properties = Properties { headers: Some(table(headers)), ..Properties::default() };
        let mut peer = confirming(broker);
        peer.publish_with(1, &Publish { properties, ..Publish::to("", "orders") });
        peer.confirmed(1, 1);
        peer.counts(1, "orders").0
    };
    broker.fail_at("tiering.committed", "pause");
    publish_once(&broker);
    broker.await_fail_point("tiering.committed");
    broker.kill();
    broker.start_again();
    assert_eq!(publish_once(&broker), 1);
}

#[test]
fn missing_or_damaged_object_is_named_and_can_be_put_back() {
    let tier = Tier::new();
    let mut broker = with_topic(tier.of(alone()));
    let path = tier.objects().remove(0);
    let (name, sound) = (path.file_name().unwrap().to_str().unwrap(), std::fs::read(&path).unwrap());
    let refuses = |broker: &Broker, cause: &str| {
        expect_method!(reader(broker, "t-0", 0), 1, Method::BasicCancel { .. });
        assert_eq!(kafka(broker).fetch("t", 7), Err(ErrorCode::CorruptMessage as i16));
        let of_stomp = stomp_consumer(broker, "first").answer().unwrap().text();
        for error in [of_stomp, broker.ctl_refused(&["browse_queue", "t-0"])] {
            assert!(error.contains("offsets 0 to 39 of stream 't-0'") && error.contains(cause), "{error}");
        }
    };
    let flipped = |at: usize| [&sound[..at], &[!sound[at]], &sound[at + 1..]].concat();
    for bytes in [flipped(100), flipped(sound.len() - 20), sound[..100].to_vec()] {
        std::fs::write(&path, bytes).unwrap();
        refuses(&broker, name);
    }
    std::fs::remove_file(&path).unwrap();
    refuses(&broker, name);
    std::fs::write(&path, &sound).unwrap();
    read_parts(&broker, "app");
    let log = broker.stop_for_log();
    assert!(log.contains(name) && !log.contains("messages lost"), "{log}");
    broker.start_again_with(alone().kafka().stomp());
    refuses(&broker, "tiering.to");
}

#[test]
fn deleted_records_and_retention_reach_into_objects() {
    let tier = Tier::new();
    let mut broker = with_topic(tier.of(alone()));
    let before = await_local(&broker, "t-0", 0);
    kafka(&broker).call(
        (ApiKey::DeleteRecords, 0),
        |it| write_partition(it, "t").i64(10).i32(30_000),
        |it| it.i32(),
    );
    broker.kill();
    broker.start_again();
    assert_eq!(await_local(&broker, "t-0", 0), before * 3 / 4);
    assert_eq!(kafka(&broker).fetch("t", 9), Err(ErrorCode::OffsetOutOfRange as i16));
    assert_eq!(reader(&broker, "t-0", 0).message(1).text(), "10");
    assert_eq!(broker.ctl(&["browse_queue", "t-0", "--count", "1", "payload"]), "10\n");
    broker.ctl(&["set_policy", "tier", "t-0", r#"{"max-age": "1s"}"#]);
    eventually(|| (offset_at(&broker, -2) == 40).then_some(()));
}
