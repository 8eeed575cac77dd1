//! Tests of paging, throttling and failed reads.

use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_queue::delivery::run::{Limits, TakeEnd};
use posthouse_storage::StorageError;
use posthouse_vhosts::connection::waker::{ConsumerWaker, Inbox, SessionWaker};
use posthouse_vhosts::queue::drain::Drain;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::operations;
use posthouse_vhosts::queue::paging::page_in::{FailedRead, after_failed_read};
use posthouse_vhosts::queue::paging::*;

use crate::broker::Broker;
use crate::broker::declare::QueueDeclaration;
use crate::lifecycle::start::StorageMode;
use crate::lifecycle::start::testing::{PLENTY_BYTES, broker, in_small_files};
use crate::publish::Publisher;

#[test]
fn idle_queues_are_paged_out_when_memory_is_over_budget() {
    let data = tempfile::tempdir().unwrap();
    let budget = 1 << 20;
    let broker = broker(in_small_files(data.path()), budget);
    let vhost = broker.vhost("/").unwrap();
    let mut publisher = Publisher::new(broker.clone(), Arc::default());
    for n in 0..30 {
        let declaration = QueueDeclaration { name: format!("q{n}"), ..QueueDeclaration::default() };
        let queue = broker.declare_queue(&vhost, declaration, 0).unwrap().queue;
        let slot = publisher.slot(&[queue.id], |id| vhost.queue_by_id(id)).unwrap();
        publisher.append(slot, false, b"\0\x01q", b"", &[0; 100 << 10]);
        publisher.flush();
    }
    await_paged_out(&broker, budget);
}

#[test]
fn small_batches_are_shared_until_their_descriptors_fill_a_quarter_of_the_budget() {
    let data = tempfile::tempdir().unwrap();
    let budget = 1 << 20;
    let broker = broker(in_small_files(data.path()), budget);
    let (vhost, queues) =
        (broker.vhost("/").unwrap(), ["a", "b", "c", "d"].map(|name| declare(&broker, name)));
    let mut publisher = Publisher::new(broker.clone(), Arc::default());
    let slot = publisher.slot(&queues.each_ref().map(|queue| queue.id), |id| vhost.queue_by_id(id)).unwrap();
    for _ in 0..2000 {
        publisher.append(slot, false, b"\0\x01q", b"", &[0; 4 << 10]);
        publisher.flush();
    }
    let bytes: usize = queues.iter().map(|queue| queue.lock().machine.index_bytes()).sum();
    assert!((budget / 4..budget / 2).contains(&bytes), "{bytes} bytes");
}

/// Waits until all messages in memory take no more than this.
fn await_paged_out(broker: &Broker, budget_bytes: usize) {
    let patience = Instant::now() + Duration::from_secs(120);
    while broker.memory().bytes() > budget_bytes {
        assert!(Instant::now() < patience, "{} bytes in memory", broker.memory().bytes());
        std::thread::yield_now();
    }
}

#[test]
fn consumer_continues_after_a_damaged_chunk_on_any_read_path() {
    let data = tempfile::tempdir().unwrap();
    let budget = 1 << 20;
    let broker = broker(in_small_files(data.path()), budget);
    let vhost = broker.vhost("/").unwrap();
    let declaration = QueueDeclaration { name: "q".into(), durable: true, ..QueueDeclaration::default() };
    let queue = broker.declare_queue(&vhost, declaration, 0).unwrap().queue;
    let mut publisher = Publisher::new(broker.clone(), Arc::default());
    let slot = publisher.slot(&[queue.id], |id| vhost.queue_by_id(id)).unwrap();
    for _ in 0..100 {
        publisher.append(slot, true, b"\0\x01q", b"", &[0; 100 << 10]);
        publisher.flush();
    }
    let session = Arc::new(SessionWaker::default());
    let id = broker.next_consumer_id();
    let waker = ConsumerWaker::new(session.clone(), 7, 1, "c".into());
    operations::add_consumer(&queue, id, waker, 0, false).unwrap();
    await_paged_out(&broker, budget);
    let (first_seq, location) = loop {
        let mut state = queue.lock();
        // No request to read: the consumer is parked, and stays so.
        let (mut runs, limits) = (Vec::new(), Limits { messages: 1, bytes: usize::MAX });
        let (end, _) = state.machine.take(id, limits, true, &mut runs, &mut Vec::new());
        if end == TakeEnd::NeedsPageIn {
            let next = state.machine.queue().unwrap().plan_page_in(1, |location| location.len as usize);
            break next[0];
        }
        assert!(!runs.is_empty(), "no message was paged out");
    };
    session.take(&mut Inbox::default());
    for file in std::fs::read_dir(data.path().join("segments")).unwrap() {
        let path = file.unwrap().path();
        let bytes = std::fs::read(&path).unwrap().len();
        std::fs::write(&path, vec![0xff; bytes]).unwrap();
    }
    let read = read_chunk(broker.services(), &queue, first_seq, location);
    assert!(matches!(read, Err(Unread::Moved)));
    let mut inbox = Inbox::default();
    session.take(&mut inbox);
    assert_eq!(inbox.ready, [7]);
}

#[test]
fn failed_read_loses_messages_only_if_they_are_damaged() {
    let path = std::path::Path::new("segments/1.seg");
    let outcome = |error| after_failed_read(&StorageError::io("open", path, error));
    let (too_many_files, bad_sector) = (24, 5);
    assert_eq!(outcome(std::io::Error::from_raw_os_error(too_many_files)), FailedRead::TryAgain);
    assert_eq!(outcome(std::io::Error::from_raw_os_error(bad_sector)), FailedRead::Damage);
    assert_eq!(outcome(std::io::ErrorKind::NotFound.into()), FailedRead::Damage);
    let damaged = StorageError::Corrupt {
        path: path.to_owned(),
        offset: 0,
        what: "block checksum",
        expected: "1".into(),
        got: "2".into(),
    };
    assert_eq!(after_failed_read(&damaged), FailedRead::Damage);
}

#[test]
fn drain_is_fast_when_ready_messages_last_less_than_a_second() {
    let mut drain = Drain::default();
    assert!(drain.is_fast(50, 0, 1_000_000), "nothing is known before the first window ends");
    assert!(!drain.is_fast(150, 10, 1_000));
    assert!(!drain.is_fast(200, 500, 1_000), "the window has not ended");
    assert!(drain.is_fast(250, 110, 1_000));
    assert!(!drain.is_fast(350, 110, 1_000), "it stopped");
    assert!(drain.is_fast(450, 5_110, 1_000_000), "50,000 a second is fast however many are ready");
    drain.follow(5_000);
    assert!(drain.is_fast(550, 5_110, 1_000_000), "messages that a leader has removed count, too");
}

fn declare(broker: &Arc<Broker>, name: &str) -> Arc<QueueHandle> {
    let declaration = QueueDeclaration { name: name.into(), ..QueueDeclaration::default() };
    broker.declare_queue(&broker.vhost("/").unwrap(), declaration, 0).unwrap().queue
}

fn publish(publisher: &mut Publisher, queue: &Arc<QueueHandle>, messages: usize, step_ms: u64) {
    let slot = publisher.slot(&[queue.id], |_| Some(queue.clone())).unwrap();
    for _ in 0..messages {
        publisher.received_ms += step_ms;
        publisher.append(slot, false, b"\0\x01q", b"", &[0; 100 << 10]);
        publisher.flush();
    }
}

#[test]
fn get_that_waits_for_the_disk_is_notified_when_its_queue_is_purged() {
    let data = tempfile::tempdir().unwrap();
    let broker = broker(in_small_files(data.path()), PLENTY_BYTES);
    let mut publisher = Publisher::new(broker.clone(), Arc::default());
    let queue = paged_out(&broker, &mut publisher, "q");
    let paused = broker.services().pager().unwrap().pause();
    let waker = get_until_the_disk_is_needed(&broker, &queue);
    assert!(operations::purge(broker.services(), &queue).unwrap() > 0);
    drop(paused);
    await_mail(&waker);
}

#[test]
fn queue_is_paged_in_while_a_thread_waits_for_another() {
    let data = tempfile::tempdir().unwrap();
    let broker = broker(in_small_files(data.path()), PLENTY_BYTES);
    let queue = paged_out(&broker, &mut Publisher::new(broker.clone(), Arc::default()), "q");
    let other = declare(&broker, "busy");
    let _busy = other.lock();
    broker.services().pager().unwrap().page_in(&other);
    await_mail(&get_until_the_disk_is_needed(&broker, &queue));
}

/// Declares a queue with more messages than stay in memory.
fn paged_out(broker: &Arc<Broker>, publisher: &mut Publisher, name: &str) -> Arc<QueueHandle> {
    let (queue, patience) = (declare(broker, name), Instant::now() + Duration::from_secs(120));
    publish(publisher, &queue, 80, 1_000);
    while queue.lock().machine.memory_bytes() > 3 << 20 {
        assert!(Instant::now() < patience, "not written to segments");
        std::thread::yield_now();
    }
    queue
}

fn get_until_the_disk_is_needed(broker: &Broker, queue: &Arc<QueueHandle>) -> Arc<SessionWaker> {
    let waker = Arc::<SessionWaker>::default();
    while operations::get(broker.services(), queue, true, &waker).1.is_some() {}
    waker
}

fn await_mail(waker: &SessionWaker) {
    let patience = Instant::now() + Duration::from_secs(120);
    while !waker.has_mail() {
        assert!(Instant::now() < patience, "the session was not notified");
        std::thread::yield_now();
    }
}

#[test]
fn publishers_resume_when_the_clock_was_set_back() {
    let data = tempfile::tempdir().unwrap();
    let broker = broker(in_small_files(data.path()), PLENTY_BYTES);
    let mut publisher = Publisher::new(broker.clone(), Arc::default());
    let queue = declare(&broker, "q");
    publisher.received_ms = 10_000_000;
    publish(&mut publisher, &queue, 25, 0);
    while posthouse_vhosts::queue::operations::get(broker.services(), &queue, true, &Arc::default())
        .1
        .is_some()
    {}
    publisher.received_ms -= 3_600_000;
    publish(&mut publisher, &queue, 60, 0);
    let mut now_ms = publisher.received_ms;
    let patience = std::time::Instant::now() + std::time::Duration::from_secs(120);
    while publisher.must_wait(now_ms) {
        now_ms += 100;
        assert!(std::time::Instant::now() < patience, "still throttled though nothing is delivered");
        std::thread::yield_now();
    }
}

#[test]
fn publishers_are_throttled_while_dropped_messages_are_moved() {
    let broker = broker(StorageMode::InMemory, PLENTY_BYTES);
    let (grave, queue) = (declare(&broker, "grave"), declare(&broker, "q"));
    let text = |name: &str, value: &str| (name.to_owned(), FieldValue::string(value));
    queue.lock().setup.set_arguments(FieldTable(vec![
        ("x-max-length".to_owned(), FieldValue::I32(0)),
        text("x-dead-letter-exchange", ""),
        text("x-dead-letter-routing-key", "grave"),
    ]));
    posthouse_vhosts::vhost::apply_policies::apply_settings(broker.services(), &queue);
    let mut publisher = Publisher::new(broker.clone(), Arc::default());
    let slot = publisher.slot(&[queue.id], |_| Some(queue.clone())).unwrap();
    // Enough that the thread that moves them does not finish in the turn that it may begin before it must wait.
    const MESSAGES: u64 = 100_000;
    let held = grave.lock();
    let header = [&60u16.to_be_bytes()[..], &[0; 12]].concat();
    for _ in 0..MESSAGES {
        publisher.append(slot, false, b"\0\x01q", &header, b"x");
    }
    publisher.flush();
    assert!(publisher.is_throttling() && is_throttled(&mut queue.lock()));
    drop(held);
    let patience = std::time::Instant::now() + std::time::Duration::from_secs(120);
    while publisher.must_wait(0) {
        assert!(std::time::Instant::now() < patience, "never resumed");
        std::thread::yield_now();
    }
    while grave.lock().machine.ready() < MESSAGES {
        assert!(std::time::Instant::now() < patience, "not all of them arrived");
        std::thread::yield_now();
    }
}
