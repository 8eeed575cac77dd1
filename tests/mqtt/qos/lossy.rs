//! Sessions whose connections are cut at seeded random points of the QoS 1 and 2 handshakes, in both directions.
//!
//! 2 seeds of 150 messages; 25 of 1,000 with `POSTHOUSE_LONG=1`, or 4 in a cluster, where each takes over a minute.

use std::collections::{HashSet, VecDeque};
use std::net::SocketAddr;
use std::thread;

use posthouse_mqtt::packet::{Connect, Kind, Packet, PublishHead, Qos, Version, write_ack, write_publish};
use posthouse_mqtt::property::{Properties, Property, PropertyWriter};
use posthouse_mqtt::reason::Reason;
use posthouse_testkit::mqtt::connect;
use posthouse_testkit::{Broker, MqttPeer, Options};

/// Messages that the publisher has in flight at most.
const WINDOW: usize = 8;

/// A client with a persistent session, whose connections last for a random number of packets.
struct Lossy {
    address: SocketAddr,
    id: String,
    version: Version,
    random: u64,
    /// None after a cut. Packets that the client had not read are lost with it.
    peer: Option<MqttPeer>,
}

impl Lossy {
    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) as usize % bound
    }

    /// Connects, and returns whether the session was present.
    fn connect(&mut self) -> bool {
        let mut written = Vec::new();
        if self.version == Version::V5 {
            PropertyWriter::new(&mut written).number(Property::SessionExpiry, 1_000);
        }
        let properties = Properties::parse(&written, Kind::Connect).unwrap();
        let connect = Connect { properties, ..connect(&self.id, self.version, false) };
        let (peer, is_present) = MqttPeer::open(self.address, &connect);
        self.peer = Some(peer);
        is_present
    }

    /// Sends a packet. Sometimes the connection is cut before it, within it or after it.
    fn send(&mut self, packet: &[u8]) {
        let is_cut = self.below(16) == 0;
        let bytes = match self.below(3) {
            0 if is_cut => 0,
            1 if is_cut => self.below(packet.len()),
            _ => packet.len(),
        };
        let Some(peer) = &mut self.peer else { return };
        peer.send(|out| out.extend_from_slice(&packet[..bytes]));
        if is_cut {
            self.peer = None;
        }
    }

    fn acknowledge(&mut self, kind: Kind, id: u16) {
        let mut packet = Vec::new();
        write_ack(&mut packet, kind, id, self.version, Reason::SUCCESS);
        self.send(&packet);
    }

    fn publish(&mut self, topic: &str, qos: Qos, number: u16, dup: bool) {
        let (mut packet, head) =
            (Vec::new(), PublishHead { topic, qos, id: id_of(number), retain: false, dup });
        write_publish(&mut packet, &head, self.version, b"", 2);
        packet.extend(number.to_be_bytes());
        self.send(&packet);
    }
}

/// Identifiers are reused as soon as the window allows.
fn id_of(number: u16) -> u16 {
    number % WINDOW as u16 + 1
}

/// Publishes the numbers up to `count`, until all are acknowledged.
fn publish_all(client: &mut Lossy, topic: &str, qos: Qos, count: u16) {
    // Numbers, and whether PUBREC has arrived.
    let (mut in_flight, mut next) = (VecDeque::<(u16, bool)>::new(), 1);
    while next <= count || !in_flight.is_empty() {
        let may_publish =
            next <= count && in_flight.front().is_none_or(|(first, _)| next - first < WINDOW as u16);
        let publishes = may_publish && (in_flight.is_empty() || client.below(2) == 0);
        let Some(peer) = &mut client.peer else {
            assert!(client.connect(), "the session of {} is present", client.id);
            for &(number, is_received) in &in_flight {
                match is_received {
                    true => client.acknowledge(Kind::PubRel, id_of(number)),
                    false => client.publish(topic, qos, number, true),
                }
            }
            continue;
        };
        if publishes {
            in_flight.push_back((next, false));
            client.publish(topic, qos, next, false);
            next += 1;
            continue;
        }
        let (kind, id) = peer.packet(|packet| match packet {
            Packet::Ack(ack) if ack.kind == Kind::PubComp || !ack.reason.is_error() => (ack.kind, ack.id),
            other => panic!("expected an acknowledgement, got {other:?}"),
        });
        let place = in_flight.iter().position(|(number, _)| id_of(*number) == id).expect("it is in flight");
        if kind == Kind::PubRec {
            in_flight[place].1 = true;
            client.acknowledge(Kind::PubRel, id);
        } else {
            in_flight.remove(place);
        }
    }
}

/// Returns the numbers that an application would get, up to the first `count`.
fn receive_all(client: &mut Lossy, qos: Qos, count: u16) -> Vec<u16> {
    let (mut numbers, mut unreleased) = (Vec::new(), HashSet::new());
    while numbers.last() != Some(&count) {
        let Some(peer) = &mut client.peer else {
            assert!(client.connect(), "the session of {} is present", client.id);
            continue;
        };
        let (answer, id) = peer.packet(|packet| match packet {
            Packet::Publish(publish) if publish.head.qos == qos => {
                let id = publish.head.id;
                if qos == Qos::AtLeastOnce || unreleased.insert(id) {
                    numbers.push(u16::from_be_bytes(publish.payload.try_into().unwrap()));
                }
                (if qos == Qos::AtLeastOnce { Kind::PubAck } else { Kind::PubRec }, id)
            }
            Packet::Ack(ack) if ack.kind == Kind::PubRel => {
                unreleased.remove(&ack.id);
                (Kind::PubComp, ack.id)
            }
            other => panic!("expected PUBLISH or PUBREL, got {other:?}"),
        });
        client.acknowledge(answer, id);
    }
    numbers
}

/// Runs a publisher and a subscriber for each seed. `check` gets the numbers that arrived, and those published.
fn run(qos: Qos, check: fn(Vec<u16>, Vec<u16>, u64)) {
    let broker = Broker::start(Options::log());
    let long_seeds = if broker.is_balanced() { 4 } else { 25 };
    let is_long = std::env::var_os("POSTHOUSE_LONG").is_some();
    let (seeds, count) = if is_long { (long_seeds, 1_000) } else { (2, 150) };
    for seed in 0..seeds {
        let (topic, version) = (format!("t/{seed}"), [Version::V311, Version::V5][seed as usize % 2]);
        let [mut publisher, mut subscriber] = [0, 1].map(|role| {
            let (address, id) = (broker.mqtt_address(), format!("lossy-{seed}-{role}"));
            let mut client = Lossy { address, id, version, random: seed * 2 + role, peer: None };
            client.connect();
            client
        });
        subscriber.peer.as_mut().unwrap().subscribe(&topic, qos);
        let arrived = thread::scope(|scope| {
            scope.spawn(|| publish_all(&mut publisher, &topic, qos, count));
            receive_all(&mut subscriber, qos, count)
        });
        check(arrived, Vec::from_iter(1..=count), seed);
    }
}

#[test]
fn qos_2_arrives_exactly_once_and_in_order_over_lossy_connections() {
    run(Qos::ExactlyOnce, |arrived, published, seed| assert_eq!(arrived, published, "seed {seed}"));
}

#[test]
fn qos_1_arrives_at_least_once_and_in_order_over_lossy_connections() {
    run(Qos::AtLeastOnce, |mut arrived, published, seed| {
        let mut seen = HashSet::new();
        arrived.retain(|number| seen.insert(*number));
        assert_eq!(arrived, published, "seed {seed}");
    });
}
