//! Stopping a broker: nothing changes after the last checkpoint, and a full disk does not delay it for ever.

use std::sync::mpsc;

use posthouse_model::policy::{Policy, PolicyKind};
use posthouse_queue::topology::{BindingRecord, DestinationName};
use posthouse_vhosts::clock::now_ms;

use crate::actions::set_policy::set_policy;
use crate::lifecycle::start::tests::*;

/// Waits until the clock that expiry uses has passed this time.
fn wait_until(at_ms: u64) {
    while now_ms() <= at_ms {
        std::thread::yield_now();
    }
}

#[test]
fn nothing_expires_after_a_stop() {
    let mut soon_ms = 300;
    // Repeated with more time if the stop took longer than that.
    let (disk, _node, messages, unused, last_ms) = loop {
        let disk = SimDisk::new(1);
        let node = Node::open(&disk, &definitions());
        let first_ms = now_ms();
        let messages = node.declare("m", &[("x-message-ttl", soon_ms)]);
        let unused = node.declare("u", &[("x-expires", soon_ms)]);
        node.publish(&messages, 0..5);
        let last_ms = now_ms();
        stop(&node.broker).unwrap();
        if now_ms() < first_ms + u64::from(soon_ms) {
            break (disk, node, messages, unused, last_ms);
        }
        soon_ms *= 4;
    };
    // The expiry thread would have acted by then.
    wait_until(last_ms + u64::from(soon_ms) + 100);
    assert_eq!(messages.lock().machine.ready(), 5);
    assert!(!unused.lock().deleted);
    // Nothing followed the checkpoint: the start is a clean one, and they expire only now.
    let events = Arc::new(LogEvents::new(|_| {}));
    let opened = MessageStore::open(Arc::new(disk), Path::new("/data"), StorageOptions::default(), events);
    let recovered = opened.unwrap().1;
    assert!(recovered.clean, "{} records", recovered.replayed_records);
    assert_eq!(recovered.queues.iter().map(|queue| queue.state.live()).sum::<u64>(), 5);
}

/// Dead letters wait for the log, which waits for the disk.
#[test]
fn stop_ends_on_a_full_disk() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk, &definitions());
    let (a, b) = (node.queue("a"), node.queue("b"));
    node.publish(&a, 0..20);
    node.publish(&b, 0..20);
    let definitions = node.definitions();
    disk.set_capacity(0);
    let policy = serde_json::json!({
        "pattern": "^a$",
        "definition": {"dead-letter-exchange": "", "dead-letter-routing-key": "b", "max-length": 1},
    });
    // Each dead letter takes as much of the log again.
    let wal = node.broker.wal().unwrap().clone();
    let policy = Policy::from_value("p", &policy, PolicyKind::User).unwrap();
    set_policy(&node.broker, "/", PolicyKind::User, policy).unwrap();
    let mut publisher = Publisher::new(node.broker.clone(), node.waker.clone());
    let slot = publisher.slot(&[a.id], |_| Some(a.clone())).unwrap();
    let mut header = Vec::new();
    Properties { delivery_mode: Some(2), ..Properties::default() }.encode(BODY_BYTES as u64, &mut header);
    for number in 20..220 {
        publisher.append(slot, true, b"\0\0", &header, &body(number));
        publisher.flush();
    }
    while wal.shortage().is_none() {
        std::thread::yield_now();
    }
    // One of the broker's own threads waits for the log, too.
    node.broker.workers().spawn("waits", move |_| assert!(wal.sync().is_err())).unwrap();
    let (told, stopped) = mpsc::channel();
    let broker = node.broker.clone();
    let stopping = std::thread::spawn(move || told.send(stop(&broker)).unwrap());
    let error = stopped.recv_timeout(Duration::from_secs(30)).expect("it ends").unwrap_err().to_string();
    assert_eq!(error, "storage has stopped: the disk is full while closing");
    stopping.join().unwrap();
    // Messages that were on disk are there, in the one queue or the other.
    let node = Node::start(&disk.crash(), &definitions).unwrap();
    let mut found: Vec<u64> =
        ["a", "b"].into_iter().flat_map(|name| node.get_all(&node.queue(name))).collect();
    found.sort_unstable();
    let twice: Vec<u64> = (0..20).flat_map(|number| [number, number]).collect();
    assert_eq!(found.iter().filter(|number| **number < 20).copied().collect::<Vec<_>>(), twice);
}

/// Events up to the end are published, and are on disk.
#[test]
fn events_before_a_stop_are_persisted() {
    const EVENTS: u64 = 2_000;
    let data = tempfile::tempdir().unwrap();
    let options = || {
        let storage_mode = testing::in_small_files(data.path());
        StartOptions {
            event_vhost: Some("/".into()),
            ..testing::options(storage_mode, testing::PLENTY_BYTES)
        }
    };
    let broker = crate::lifecycle::start::start(options()).unwrap();
    let vhost = broker.vhost("/").unwrap();
    let declaration = QueueDeclaration { name: "log".into(), durable: true, ..QueueDeclaration::default() };
    broker.declare_queue(&vhost, declaration, 0).unwrap();
    let binding = BindingRecord {
        source: Name::truncated(posthouse_vhosts::monitoring::events::EXCHANGE),
        destination: DestinationName::Queue(Name::truncated("log")),
        routing_key: Name::truncated("the.end"),
        arguments: FieldTable::default(),
    };
    vhost.bind(broker.store(), binding).unwrap();
    (0..EVENTS).for_each(|number| broker.events().emit("the.end", |fields| fields.number("number", number)));
    stop(&broker).unwrap();
    drop((broker, vhost));
    let broker = crate::lifecycle::start::start(options()).unwrap();
    let queue = broker.vhost("/").unwrap().find_queue("log").unwrap();
    assert_eq!(queue.lock().machine.ready(), EVENTS);
    stop(&broker).unwrap();
}
