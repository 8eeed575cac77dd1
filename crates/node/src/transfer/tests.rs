//! Transfers between queues of a broker without connections.

use std::time::Duration;

use posthouse_model::exchange::ExchangeKind;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::shares::UserNumber;
use posthouse_model::message::props::{HeaderView, Properties};
use posthouse_model::name::Name;
use posthouse_model::queue_settings::{Overflow, QueueSettings};
use posthouse_queue::topology::{BindingRecord, DestinationName, ExchangeRecord, Routed};
use posthouse_vhosts::connection::waker::SessionWaker;
use posthouse_vhosts::queue::operations;
use posthouse_vhosts::queue::sharing::OWN_CHUNK_BYTES;

use super::*;
use crate::actions::messages::send::Sender;
use crate::broker::Broker;
use crate::broker::declare::QueueDeclaration;
use crate::lifecycle::start::StorageMode;
use crate::lifecycle::start::testing::{PLENTY_BYTES, broker, in_small_files};
use crate::publish::Publisher;
use crate::session::client::Client;

fn declare(broker: &Arc<Broker>, name: &str) -> Arc<QueueHandle> {
    let declaration = QueueDeclaration { name: name.into(), durable: true, ..QueueDeclaration::default() };
    broker.declare_queue(&broker.vhost("/").unwrap(), declaration, 0).unwrap().queue
}

fn publish(broker: &Arc<Broker>, queue: &Arc<QueueHandle>, bodies: &[&str]) {
    let mut publisher = Publisher::new(broker.clone(), Arc::default());
    let slot = publisher.slot(&[queue.id], |_| Some(queue.clone())).unwrap();
    bodies.iter().for_each(|body| publisher.append(slot, true, b"\0\x01q", b"", body.as_bytes()));
    publisher.flush();
}

/// Adds a publisher that is throttled because of a queue.
fn throttled(queue: &Arc<QueueHandle>) -> Arc<SessionWaker> {
    let publisher = Arc::<SessionWaker>::default();
    queue.lock().waiting.push(publisher.clone());
    publisher
}

fn moving(seq: Seq) -> Moving<'static> {
    let (flags, header, body) = (FLAG_PERSISTENT, &b""[..], &b"x"[..]);
    let (publisher, waits_until_ms, traces, route) = (UserNumber::NONE, None, None, &b"\0\x01q"[..]);
    Moving {
        seq,
        reason: None,
        flags,
        failures: 0,
        publisher,
        received_ms: 0,
        waits_until_ms,
        traces,
        route,
        header,
        body,
    }
}

/// A woken session may take the staging lock at once. The waker asserts that it is not held then.
#[test]
fn sessions_are_woken_after_the_staging_lock_is_released() {
    let data = tempfile::tempdir().unwrap();
    let broker = broker(in_small_files(data.path()), PLENTY_BYTES);
    let (source, target) = (declare(&broker, "source"), declare(&broker, "target"));
    publish(&broker, &source, &["a", "b", "c"]);
    let publisher = throttled(&source);
    assert_eq!(operations::remove(broker.services(), &source, &[(0, 0)]), 1);
    assert!(publisher.has_mail());
    // An arriving message evicts the one in the queue.
    target.lock().machine.set_settings(QueueSettings { max_length: Some(1), ..QueueSettings::default() });
    let publisher = throttled(&target);
    let mut transfer = Transfer::new(broker.mover(), &source, Mode::Ready, 1);
    let targets: Targets = std::iter::once(Target::new(target.clone())).collect();
    (1..=2).for_each(|seq| transfer.add(&targets, moving(seq)));
    assert_eq!(transfer.commit().moved, 2);
    assert!(publisher.has_mail());
    assert_eq!((source.lock().machine.ready(), target.lock().machine.ready()), (0, 1));
}

/// Publishers must not be rejected because capacity stays reserved for messages that have arrived.
#[test]
fn reservation_ends_when_its_messages_have_arrived() {
    let data = tempfile::tempdir().unwrap();
    let broker = broker(in_small_files(data.path()), PLENTY_BYTES);
    let (source, target) = (declare(&broker, "source"), declare(&broker, "target"));
    let settings =
        QueueSettings { max_length: Some(9), overflow: Overflow::RejectPublish, ..QueueSettings::default() };
    target.lock().machine.set_settings(settings);
    publish(&broker, &source, &["a", "b"]);
    for (seq, body_bytes) in [(0, 1), (1, OWN_CHUNK_BYTES)] {
        let mut transfer = Transfer::new(broker.mover(), &source, Mode::Ready, 1);
        let targets: Targets = std::iter::once(Target::new(target.clone())).collect();
        transfer.add(&targets, Moving { body: &vec![0; body_bytes], ..moving(seq) });
        let mut group = transfer.groups.pop_front().unwrap();
        transfer.make_fit(&mut group);
        transfer.claim(&mut group);
        let capacity = || target.lock().machine.capacity().messages;
        let before = capacity();
        transfer.commit_group(&mut group, broker.services().recorder().as_mut());
        assert_eq!((before, capacity()), (8 - seq, 8 - seq));
    }
}

/// Declares a deduplication exchange in front of a recent-history exchange, to which a queue is bound.
fn declare_exchanges(broker: &Arc<Broker>, queue: &str) {
    let vhost = broker.vhost("/").unwrap();
    let size = ("x-cache-size".to_owned(), FieldValue::I32(9));
    let kinds = [
        ("once", ExchangeKind::Deduplication, FieldTable(vec![size])),
        ("history", ExchangeKind::RecentHistory, FieldTable::default()),
    ];
    for (name, kind, arguments) in kinds {
        let name = Name::truncated(name);
        let (durable, auto_delete, internal) = (false, false, false);
        let exchange = ExchangeRecord { name, kind, durable, auto_delete, internal, arguments };
        broker.declare_exchange(&vhost, exchange).unwrap();
    }
    let bindings = [
        ("once", DestinationName::Exchange(Name::truncated("history"))),
        ("history", DestinationName::Queue(Name::truncated(queue))),
    ];
    for (source, destination) in bindings {
        let (source, routing_key, arguments) =
            (Name::truncated(source), Name::truncated(""), FieldTable::default());
        vhost.bind(broker.store(), BindingRecord { source, destination, routing_key, arguments }).unwrap();
    }
}

fn header_with(value: &str) -> Vec<u8> {
    let value = ("x-deduplication-header".to_owned(), FieldValue::LongStr(value.as_bytes().to_vec()));
    let (headers, mut header) = (Some(FieldTable(vec![value])), Vec::new());
    Properties { headers, ..Properties::default() }.encode(1, &mut header);
    header
}

/// Moves a message through the exchanges, after something happened to it. Returns how many messages the history has
/// then, and whether another one with the same value is a duplicate.
fn enter_after(happens: impl FnOnce(&Arc<Broker>, &Arc<QueueHandle>, &Arc<QueueHandle>)) -> (usize, bool) {
    let data = tempfile::tempdir().unwrap();
    let broker = broker(in_small_files(data.path()), PLENTY_BYTES);
    let vhost = broker.vhost("/").unwrap();
    let (source, target) = (declare(&broker, "source"), declare(&broker, "target"));
    let settings =
        QueueSettings { max_length: Some(1), overflow: Overflow::RejectPublish, ..QueueSettings::default() };
    target.lock().machine.set_settings(settings);
    declare_exchanges(&broker, "target");
    publish(&broker, &source, &["x"]);
    let header = header_with("value");
    let view = HeaderView::parse(&header).unwrap();
    let routed = || Routed { header: Some(view), ..Routed::default() };
    let way = vhost.find_own_route("once", routed(), true);
    let targets: Targets = std::iter::once(Target::new(target.clone())).collect();
    let mut transfer = Transfer::new(broker.mover(), &source, Mode::Ready, 1).entering(&vhost);
    let moving = Moving { traces: way.traces, route: b"\x04once\0", header: &header, ..moving(0) };
    transfer.add(&targets, moving);
    happens(&broker, &source, &target);
    transfer.commit_listing();
    let (capacity, ready) = {
        let state = target.lock();
        (state.machine.capacity().messages, state.machine.ready())
    };
    assert_eq!(capacity + ready, 1, "nothing is reserved any more");
    let publication = posthouse_vhosts::vhost::recent_history::Publication {
        route: b"\x04once\0",
        is_persistent: false,
        header: &header,
        body: b"",
    };
    let histories = vhost.history("history").len();
    let is_duplicate = vhost.route_and_keep("once", routed(), publication, 2).unwrap().swallowed;
    (histories, is_duplicate)
}

#[test]
fn exchanges_record_a_moved_message() {
    assert_eq!(enter_after(|_, _, _| {}), (1, true));
}

#[test]
fn exchanges_do_not_record_a_message_cancelled_meanwhile() {
    let cancel = |broker: &Arc<Broker>, source: &Arc<QueueHandle>, _: &Arc<QueueHandle>| {
        assert_eq!(operations::remove(broker.services(), source, &[(0, 0)]), 1);
    };
    assert_eq!(enter_after(cancel), (0, false));
}

#[test]
fn exchanges_do_not_record_a_message_without_capacity() {
    let fill = |broker: &Arc<Broker>, _: &Arc<QueueHandle>, target: &Arc<QueueHandle>| {
        publish(broker, target, &["in the way"]);
    };
    assert_eq!(enter_after(fill), (0, false));
}

#[test]
fn exchanges_do_not_record_a_message_rerouted_meanwhile() {
    let rebind = |broker: &Arc<Broker>, _: &Arc<QueueHandle>, _: &Arc<QueueHandle>| {
        let vhost = broker.vhost("/").unwrap();
        let other = declare(broker, "other");
        let (source, arguments) = (Name::truncated("history"), FieldTable::default());
        let destination = DestinationName::Queue(other.definition.name.clone());
        let binding = BindingRecord { source, destination, routing_key: Name::truncated(""), arguments };
        vhost.bind(broker.store(), binding).unwrap();
    };
    assert_eq!(enter_after(rebind), (0, false));
}

#[test]
fn messages_without_a_connection_are_waited_for_until_they_are_enqueued() {
    let broker = broker(StorageMode::InMemory, PLENTY_BYTES);
    let source = declare(&broker, "source");
    let none_is_open = || broker.services().batches().await_open(Duration::ZERO);
    let transfer = Transfer::new(broker.mover(), &source, Mode::Ready, 1);
    assert!(!none_is_open());
    transfer.commit();
    assert!(none_is_open());

    let mut sender = Sender::new(Client::operator(broker.clone(), broker.vhost("/").unwrap()));
    sender.publishing.begin_batch(&sender.client, 1);
    assert!(!none_is_open());
    sender.confirm(&mut None);
    assert!(none_is_open());
}
