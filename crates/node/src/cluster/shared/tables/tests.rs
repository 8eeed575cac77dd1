//! Tests of the rules by which changes take effect.

use posthouse_model::exchange::ExchangeKind;
use posthouse_model::field::FieldTable;
use posthouse_model::name::Name;
use posthouse_queue::topology::{BindingRecord, DestinationName, ExchangeRecord, TopologyChange};
use posthouse_vhosts::queue::setup::QueueSetup;
use posthouse_vhosts::replication::ids::GroupId;
use posthouse_vhosts::vhost::metadata::VhostMetadata;

use super::*;

fn vhost() -> MetaOp {
    records::put_vhost("/", &VhostMetadata::default())
}

fn queue(id: u64) -> MetaOp {
    named(id, "q")
}

fn named(id: u64, name: &str) -> MetaOp {
    let definition = QueueDefinition {
        vhost: Name::truncated("/"),
        name: Name::truncated(name),
        durable: true,
        auto_delete: false,
        owner: None,
        group: None,
    };
    records::put_queue(QueueId(id), &definition, &QueueSetup::default())
}

fn exchange(kind: ExchangeKind) -> MetaOp {
    let exchange = ExchangeRecord {
        name: Name::truncated("x"),
        kind,
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: FieldTable::default(),
    };
    records::topology_change("/", &TopologyChange::PutExchange(exchange))
}

fn binding(source: &str) -> MetaOp {
    let binding = BindingRecord {
        source: Name::truncated(source),
        destination: DestinationName::Queue(Name::truncated("q")),
        routing_key: Name::truncated("k"),
        arguments: FieldTable::default(),
    };
    records::topology_change("/", &TopologyChange::PutBinding(binding))
}

fn deletion(op: &MetaOp) -> MetaOp {
    let (MetaOp::Put { table, key, .. } | MetaOp::Delete { table, key }) = op.clone();
    MetaOp::Delete { table, key }
}

fn tables(ops: &[MetaOp]) -> Tables {
    let mut tables = Tables::default();
    for op in ops {
        assert_eq!(tables.apply(op.clone()), std::slice::from_ref(op));
    }
    tables
}

#[test]
fn first_declaration_wins_and_equal_ones_do_nothing() {
    let mut tables = tables(&[vhost(), queue(1), exchange(ExchangeKind::Fanout)]);
    for other in [queue(2), queue(1), exchange(ExchangeKind::Topic), exchange(ExchangeKind::Fanout)] {
        assert_eq!(tables.apply(other), []);
    }
}

#[test]
fn nothing_is_created_under_a_deleted_parent() {
    let mut tables = tables(&[vhost(), queue(1)]);
    assert_eq!(tables.apply(binding("x")), [], "the exchange is gone");
    assert_eq!(tables.apply(binding("amq.topic")), [binding("amq.topic")]);
    tables.apply(deletion(&vhost()));
    tables.forget_superseded(&(MetaTable::Queues, records::key(&["/", "q"])), |_| true);
    assert_eq!(tables, Tables::default());
    assert_eq!(tables.apply(queue(2)), [], "the virtual host is gone");
}

#[test]
fn bindings_are_deleted_with_either_end() {
    let all = [vhost(), queue(1), exchange(ExchangeKind::Fanout), binding("x"), binding("amq.topic")];
    let mut without_queue = tables(&all);
    let gone = without_queue.apply(deletion(&queue(1)));
    assert_eq!(gone, [deletion(&binding("amq.topic")), deletion(&binding("x")), deletion(&queue(1))]);
    let mut without_exchange = tables(&all);
    let gone = without_exchange.apply(deletion(&exchange(ExchangeKind::Fanout)));
    assert_eq!(gone, [deletion(&binding("x")), deletion(&exchange(ExchangeKind::Fanout))]);
    assert_eq!(without_exchange.apply(deletion(&binding("x"))), []);
}

fn member(number: u16, name: &str, state: MemberState) -> MetaOp {
    let (id, heir) = (u64::from(number), None);
    Member { id, name: name.to_owned(), address: None, state, heir }.put(NodeNumber(number))
}

/// A queue that a node has made.
fn queue_of(node: u16, name: &str, durable: bool, group: Option<u16>) -> MetaOp {
    let (vhost, name, group) = (Name::truncated("/"), Name::truncated(name), group.and_then(GroupId::new));
    let definition = QueueDefinition { vhost, name, durable, auto_delete: false, owner: None, group };
    records::put_queue(QueueId(NodeNumber(node).first_id()), &definition, &QueueSetup::default())
}

#[test]
fn new_node_takes_the_place_and_the_durable_queues_of_one_of_its_name() {
    use MemberState::{Gone, Joining, Member as Full};
    let (kept, lost) = (queue_of(2, "kept", true, None), queue_of(2, "lost", false, None));
    let both = [vhost(), kept.clone(), lost.clone(), member(1, "a", Full), member(2, "b", Full)];
    let mut tables = tables(&both);
    let done = tables.apply(member(3, "b", Joining));
    assert_eq!((done.len(), &done[0], &done[1]), (3, &member(3, "b", Joining), &deletion(&lost)));
    let members = tables.members();
    let former = &members[&NodeNumber(2)];
    assert_eq!((former.state, former.heir), (Gone, Some(NodeNumber(3))));
    assert_eq!(tables.apply(member(2, "b", Full)), [], "it is gone for good");
    assert_eq!(tables.apply(member(4, "c", Joining)), [], "one joins at a time");
    // It is lost, too, before it has joined.
    assert_eq!(tables.apply(member(4, "b", Joining)).len(), 2);
    assert_eq!(members::heir_of(&tables.members(), NodeNumber(2)), NodeNumber(4));
    tables.apply(member(4, "b", Full));
    assert_eq!(tables.apply(member(5, "c", Joining)).len(), 1);
    // Removing the last node of a name deletes its queues, including inherited ones.
    assert_eq!(tables.apply(member(4, "b", Gone)), [member(4, "b", Gone), deletion(&kept)]);
}

#[test]
fn queues_that_all_nodes_have_stay_without_the_node_that_made_them() {
    let mut tables = tables(&[vhost(), queue_of(2, "q", true, Some(1)), member(2, "b", MemberState::Member)]);
    let gone = member(2, "b", MemberState::Gone);
    assert_eq!(tables.apply(gone.clone()), [gone]);
}

fn conversion(from: &MetaOp, to: &MetaOp) -> Conversion {
    let read = |op: &MetaOp| match op {
        MetaOp::Put { key, value, .. } => records::read_queue(key, value).unwrap(),
        MetaOp::Delete { .. } => panic!("{op:?}"),
    };
    Conversion::new(&read(from), &read(to))
}

#[test]
fn conversion_replaces_its_queue_once_and_is_deleted_with_it() {
    let [former, successor, other] =
        [(1, None), (2, Some(1)), (3, Some(1))].map(|(node, group)| queue_of(node, "q", true, group));
    let begun = conversion(&former, &successor);
    assert_eq!(tables(&[vhost()]).apply(begun.put()), [], "the queue is gone");
    assert_eq!(tables(&[vhost(), other.clone()]).apply(begun.put()), [], "it was declared anew");
    let mut tables = tables(&[vhost(), former.clone(), binding("amq.topic")]);
    let done = tables.apply(begun.put());
    let [_, MetaOp::Put { key, value, .. }] = &done[..] else { panic!("{done:?}") };
    assert_eq!(id_of(key, value), Some(QueueId(NodeNumber(2).first_id())));
    assert_eq!(tables.apply(conversion(&former, &other).put()), [], "the first one wins");
    assert_eq!(tables.apply(former.clone()), [], "the former queue cannot be changed");
    let filled = begun.clone().filled().put();
    assert_eq!(tables.apply(filled.clone()), [filled]);
    assert_eq!(tables.apply(begun.put()), [], "it is filled once");
    for parent in [former, vhost()] {
        let mut tables = tables.clone();
        let gone = tables.apply(deletion(&parent));
        assert!(gone.contains(&deletion(&binding("amq.topic"))) && !tables.has_conversions());
    }
}

#[test]
fn local_definitions_of_an_earlier_release_are_shared() {
    let tables = tables(&[vhost(), queue(1), named(2, "mqtt-orders")]);
    assert_eq!(tables.formerly_own(), [named(2, "mqtt-orders")]);
}

#[test]
fn snapshot_replaces_all_definitions() {
    let new = tables(&[vhost(), queue(2)]);
    let mut old = tables(&[vhost(), queue(1), exchange(ExchangeKind::Fanout)]);
    let copy = Tables::decode(&new.encode()).unwrap();
    assert_eq!(copy, new);
    assert_eq!(old.replace(copy), [deletion(&exchange(ExchangeKind::Fanout)), queue(2)]);
    let name = (MetaTable::Queues, records::key(&["/", "q"]));
    assert_eq!(old.superseded(&name), [QueueId(1)]);
    old.forget_superseded(&name, |_| true);
    assert_eq!(old, new);
}

#[test]
fn ids_of_deleted_queues_are_noted_and_those_of_losers_are_not() {
    let mut tables = tables(&[vhost(), queue(1)]);
    for op in [queue(2), deletion(&queue(1)), queue(3), deletion(&vhost())] {
        tables.apply(op);
    }
    let name = (MetaTable::Queues, records::key(&["/", "q"]));
    assert_eq!(tables.superseded(&name), [QueueId(1), QueueId(3)]);
}
