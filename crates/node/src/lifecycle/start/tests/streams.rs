//! A stream on a simulated disk: after a power failure, synced messages are there under their numbers, whatever failed
//! before, down to the limit of retention.

use posthouse_model::args::streams::{StreamConsumerArguments, StreamOffset};
use posthouse_model::message::props::HeaderView;
use posthouse_queue::delivery::run::{Limits, TakeEnd};
use posthouse_vhosts::connection::waker::ConsumerWaker;
use posthouse_vhosts::queue::setup::QueueSetup;

use crate::lifecycle::start::tests::*;

const STREAM: &str = "s";
const READER: u64 = 1 << 40;
const NAMED: u64 = READER + 1;
const NAME: &[u8] = b"n";

/// Opens the data on `disk`; the stream retains about 150 messages.
fn open(disk: &SimDisk, definitions: &[MetaOp]) -> (Node, Arc<QueueHandle>) {
    let (node, queue) = with_stream(Node::open(disk, definitions));
    assert_eq!(queue.definition.group, None);
    (node, queue)
}

/// Like [`open`], with the stream in a replication group.
fn open_replicated(disk: &SimDisk, definitions: &[MetaOp]) -> (Node, Arc<QueueHandle>) {
    let (node, queue) = with_stream(Node::start_with_groups(disk, definitions, GroupId::MIN).unwrap());
    assert_eq!(queue.definition.group, Some(GroupId::MIN));
    (node, queue)
}

fn with_stream(node: Node) -> (Node, Arc<QueueHandle>) {
    let entry = |name: &str, value| (name.to_owned(), value);
    let arguments = FieldTable(vec![
        entry("x-queue-type", FieldValue::string("stream")),
        entry("x-max-length-bytes", FieldValue::I32(200_000)),
        entry("x-stream-max-segment-size-bytes", FieldValue::I32(1)),
    ]);
    let name = STREAM.to_owned();
    let declaration = QueueDeclaration { name, durable: true, arguments, ..QueueDeclaration::default() };
    let vhost = node.broker.vhost("/").unwrap();
    let queue = node.broker.declare_queue(&vhost, declaration, 0).unwrap().queue;
    (node, queue)
}

/// The state that was on disk before a failure.
#[derive(Clone, Copy, Default, Debug)]
struct Synced {
    /// Messages.
    messages: u64,
    /// The named consumer's offset.
    offset: u64,
    /// An upper bound of the offset, which may not be on disk.
    offset_at_most: u64,
}

/// Publishes the numbers from 0 on, each under its own number, settles them as a named consumer, and checkpoints.
fn work(node: &Node, queue: &Arc<QueueHandle>) -> Synced {
    let waker = ConsumerWaker::new(node.waker.clone(), 0, 1, "t".into());
    let arguments = StreamConsumerArguments { offset: StreamOffset::First, ..Default::default() };
    node.broker.add_reader(queue, NAMED, waker, &arguments, Some(NAME)).unwrap();
    let mut synced = Synced::default();
    let mut publisher = Publisher::new(node.broker.clone(), node.waker.clone());
    let slot = publisher.slot(&[queue.id], |_| Some(queue.clone())).unwrap();
    let mut header = Vec::new();
    // Streams persist transient messages, too.
    Properties::default().encode(BODY_BYTES as u64, &mut header);
    let mut next = 0;
    for round in 0..ROUNDS {
        for _ in 0..3 * BATCH {
            publisher.append(slot, false, b"\0\0", &numbered(&header, next), &body(next));
            publisher.note_numbered(slot);
            next += 1;
        }
        publisher.flush();
        synced.offset_at_most = settle(node, queue, 2 * BATCH as u32);
        if !node.sync() {
            return synced;
        }
        synced = Synced { messages: next, offset: synced.offset_at_most, ..synced };
        if round % 8 == 7 && !node.checkpoint() {
            return synced;
        }
    }
    synced
}

/// Adds the publisher's number of the message to a header.
fn numbered(header: &[u8], id: u64) -> Vec<u8> {
    let entries = vec![
        ("x-stream-publisher-reference".to_owned(), FieldValue::string("p")),
        ("x-stream-publishing-id".to_owned(), FieldValue::I64(id as i64)),
    ];
    let mut table = Vec::new();
    FieldTable(entries).encode(&mut table);
    HeaderView::parse(header).unwrap().with_headers(Some(&table))
}

/// Settles that many messages as the named consumer. Returns its new offset.
fn settle(node: &Node, queue: &Arc<QueueHandle>, messages: u32) -> u64 {
    let mut runs = Vec::new();
    let limits = Limits { messages, bytes: usize::MAX };
    while operations::take(node.broker.services(), queue, NAMED, limits, false, &mut runs).end
        == TakeEnd::NeedsPageIn
    {
        std::thread::yield_now();
    }
    let ranges: Vec<_> = runs.iter().map(|run| (run.first_seq, run.last_seq())).collect();
    posthouse_vhosts::queue::streams::settle(
        node.broker.services(),
        queue,
        NAMED,
        &ranges,
        posthouse_vhosts::queue::streams::Outcome::Settled,
    );
    offset(queue).unwrap()
}

fn offset(queue: &QueueHandle) -> Option<u64> {
    queue.lock().machine.stream().unwrap().stored_offsets().first().map(|stored| stored.next)
}

/// Reads the stream from its beginning, and compares.
fn verify(node: &Node, queue: &Arc<QueueHandle>, synced: Synced, what: &str) {
    let Synced { messages: synced, offset: settled, offset_at_most } = synced;
    // The offset may be lost only if it was never on disk.
    let stored = offset(queue).unwrap_or(0);
    assert!((settled..=offset_at_most).contains(&stored), "{what}: {stored}, {settled} was synced");
    let waker = ConsumerWaker::new(node.waker.clone(), 0, 1, "t".into());
    let arguments =
        StreamConsumerArguments { offset: StreamOffset::First, ..StreamConsumerArguments::default() };
    node.broker.add_reader(queue, READER, waker, &arguments, None).unwrap();
    let (floor, end) = {
        let state = queue.lock();
        let next = state.machine.next_seqs()[0];
        (next - state.machine.ready(), next)
    };
    assert!(end >= synced, "{what}: {end} messages, {synced} were synced");
    // Retention never leaves less than the limit minus a segment.
    assert!(floor + 80 <= synced.max(80), "{what}: begins at {floor}, {synced} were synced");
    let mut next = floor;
    loop {
        let mut runs = Vec::new();
        let limits = Limits { messages: 50, bytes: 20_000 };
        let taken = operations::take(node.broker.services(), queue, READER, limits, false, &mut runs);
        for run in runs {
            let mut offset = run.offset;
            for seq in run.first_seq..run.first_seq + u64::from(run.count) {
                let record = run.chunk.record_at(offset).unwrap();
                assert_eq!((seq, number_of(record.body())), (next, next), "{what}");
                offset += record.len() as u32;
                next += 1;
            }
        }
        match taken.end {
            TakeEnd::Parked => break,
            TakeEnd::Limit => {}
            TakeEnd::NeedsPageIn | TakeEnd::Searching => std::thread::yield_now(),
        }
    }
    // A checkpoint may know the numbers of messages that were never on disk: those are not assigned again.
    assert!((synced..=end).contains(&next), "{what}: read up to {next} of {end}, {synced} were synced");
    let known = queue.lock().machine.stream().unwrap().known_publishers();
    let last = known.first().map(|publisher| publisher.last_id + 1);
    assert_eq!(last.unwrap_or(0), next, "{what}: the publisher's number is that of its last message");
}

#[test]
fn synced_stream_survives_a_power_failure() {
    survives_a_power_failure(open);
}

#[test]
fn messages_that_retention_has_removed_stay_removed_after_a_power_failure() {
    let disk = SimDisk::new(0);
    let (node, queue) = open(&disk, &[]);
    (0..40).for_each(|batch| node.publish(&queue, 10 * batch..10 * batch + 10));
    let floor = |queue: &QueueHandle| queue.lock().machine.stream().unwrap().floor();
    assert!(floor(&queue) > 0);
    let (again, recovered) = open(&disk.crash(), &node.definitions());
    assert_eq!(floor(&recovered), floor(&queue));
    posthouse_vhosts::queue::streams::retain_all(again.broker.services(), [recovered.clone()]);
    assert!(floor(&recovered) <= 400 - 170, "the limit less a segment stays: {}", floor(&recovered));
}

#[test]
fn synced_replicated_stream_survives_a_power_failure() {
    survives_a_power_failure(open_replicated);
}

fn survives_a_power_failure(open: fn(&SimDisk, &[MetaOp]) -> (Node, Arc<QueueHandle>)) {
    let definitions = open(&SimDisk::new(0), &[]).0.definitions();
    for seed in 0..runs(3, 8) {
        let disk = SimDisk::new(seed);
        let (node, queue) = open(&disk, &definitions);
        let synced = work(&node, &queue);
        assert_eq!(synced.messages, ROUNDS * 3 * BATCH, "nothing failed");
        let after = disk.crash();
        for (disk, time) in [(after.clone(), "first"), (after.crash(), "second")] {
            let (node, queue) = open(&disk, &definitions);
            verify(&node, &queue, synced, &format!("seed {seed}, {time} time"));
        }
    }
}

#[test]
fn synced_stream_survives_any_failed_disk_operation() {
    let definitions = open(&SimDisk::new(0), &[]).0.definitions();
    let clean = SimDisk::new(1);
    let (node, queue) = open(&clean, &definitions);
    let before: Vec<u64> = OPERATIONS.iter().map(|&(op, _)| clean.count(op)).collect();
    work(&node, &queue);
    for (&(op, fault), before) in OPERATIONS.iter().zip(before) {
        let times = clean.count(op) - before;
        assert!(times > 0, "{op:?} was never done");
        for nth in (1..=times).step_by((times as usize).div_ceil(runs(4, 8))) {
            let disk = SimDisk::new(nth);
            let (node, queue) = open(&disk, &definitions);
            disk.fail(op, nth, fault);
            let synced = work(&node, &queue);
            let (node, queue) = open(&disk.crash(), &definitions);
            verify(&node, &queue, synced, &format!("{op:?} number {nth} failed with {fault:?}"));
        }
    }
}

/// Earlier builds accepted `x-stream-initial-offset` with any value, and began at 0.
#[test]
fn stream_of_an_earlier_build_has_its_messages_despite_an_initial_offset() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk, &definitions());
    let entry = |name: &str, value| (name.to_owned(), value);
    let plain = FieldTable(vec![entry("x-queue-type", FieldValue::string("stream"))]);
    let queue = node.declare_with(STREAM, plain.clone());
    node.publish(&queue, 0..5);
    let definitions = node.definitions();
    for offset in [FieldValue::I64(1000), FieldValue::I64(3), FieldValue::string("first")] {
        let mut arguments = plain.clone();
        arguments.0.push(entry("x-stream-initial-offset", offset));
        let setup = QueueSetup::declared(arguments);
        let mut definitions = definitions.clone();
        definitions.push(records::put_queue(queue.id, &queue.definition, &setup));
        let node = Node::start(&disk.crash(), &definitions).unwrap();
        let stream = node.queue(STREAM);
        let state = stream.lock();
        assert_eq!((state.machine.ready(), state.machine.next_seqs()[0]), (5, 5), "{setup:?}");
    }
}
