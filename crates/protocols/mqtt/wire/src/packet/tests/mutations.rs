//! Valid packets of every kind and version, and mutations of them, which reach fields that random bytes rarely do.
//!
//! 256 cases; 50,000 with `POSTHOUSE_LONG=1`.

use proptest::prelude::*;
use proptest::sample::Index;

use super::{VERSIONS, read};
use crate::packet::*;
use crate::property::{Properties, Property, PropertyWriter, Value};
use crate::reason::Reason;
use crate::wire::{Reader, put_binary, put_with_length};

/// The values from which a valid packet of any kind is made.
#[derive(Debug)]
struct Fields {
    /// Valid as a topic.
    text: String,
    bytes: Vec<u8>,
    id: u16,
    qos: Qos,
    flag: bool,
    has_will: bool,
    has_login: bool,
    /// The properties to include where they are allowed, as bits by identifier.
    chosen: u64,
    filters: Vec<&'static str>,
}

prop_compose! {
    fn fields()(
        text in prop::sample::select(&["t", "rooms/kitchen/temp", "/", "k\u{fc}che/\u{1f321}"][..]),
        // Some need two bytes for a length.
        bytes in prop_oneof![4 => prop::collection::vec(any::<u8>(), 0..8), 1 => Just(vec![0x80; 130])],
        id in 1..=u16::MAX,
        qos in prop::sample::select(&[Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce][..]),
        (flag, has_will, has_login, chosen) in any::<(bool, bool, bool, u64)>(),
        filters in prop::collection::vec(prop::sample::select(&["#", "a/+/c", "$share/g/t", "t"][..]), 1..5),
    ) -> Fields {
        Fields { text: text.to_owned(), bytes, id, qos, flag, has_will, has_login, chosen, filters }
    }
}

/// Returns the identifiers of the properties that the specification allows in `place`, except User Property.
fn allowed_properties(place: Kind) -> &'static [u8] {
    match place {
        Kind::Connect => &[0x11, 0x15, 0x16, 0x17, 0x19, 0x21, 0x22, 0x27],
        Kind::ConnAck => {
            &[0x11, 0x12, 0x13, 0x15, 0x16, 0x1a, 0x1c, 0x1f, 0x21, 0x22, 0x24, 0x25, 0x27, 0x28, 0x29, 0x2a]
        }
        Kind::Will => &[0x01, 0x02, 0x03, 0x08, 0x09, 0x18],
        Kind::Publish => &[0x01, 0x02, 0x03, 0x08, 0x09, 0x0b, 0x23],
        Kind::Subscribe => &[0x0b],
        Kind::Disconnect => &[0x11, 0x1c, 0x1f],
        Kind::Auth => &[0x15, 0x16, 0x1f],
        Kind::PubAck | Kind::PubRec | Kind::PubRel | Kind::PubComp | Kind::SubAck | Kind::UnsubAck => &[0x1f],
        Kind::Unsubscribe | Kind::PingReq | Kind::PingResp => &[],
    }
}

impl Fields {
    /// Encodes the chosen properties without their length; none in 3.x.
    fn properties(&self, place: Kind, version: Version) -> Vec<u8> {
        let mut out = Vec::new();
        let mut writer = PropertyWriter::new(&mut out);
        for &property in Property::ALL {
            let id = property as u8;
            let is_allowed = property == Property::User || allowed_properties(place).contains(&id);
            if version < Version::V5 || !is_allowed || self.chosen & 1 << id == 0 {
                continue;
            }
            match id {
                0x01 | 0x17 | 0x19 | 0x24 | 0x25 | 0x28..=0x2a => writer.number(property, self.flag.into()),
                0x03 | 0x08 | 0x12 | 0x15 | 0x1a | 0x1c | 0x1f => {
                    writer.bytes(property, self.text.as_bytes())
                }
                0x09 | 0x16 => writer.bytes(property, &self.bytes),
                0x26 => self.filters.iter().for_each(|value| writer.user(&self.text, value)),
                _ => writer.number(property, self.id.into()),
            }
        }
        out
    }

    /// Encodes a valid packet.
    fn packet(&self, kind: Kind, version: Version) -> Vec<u8> {
        let (mut out, encoded) = (Vec::new(), self.properties(kind, version));
        let (topic, payload, qos, retain) = (&*self.text, &*self.bytes, self.qos, self.flag);
        match kind {
            Kind::Connect => {
                let of_will = self.properties(Kind::Will, version);
                let properties = Properties::parse(&of_will, Kind::Will).unwrap();
                let login = Login { user: Some(topic), password: self.flag.then_some(payload) };
                let connect = Connect {
                    version,
                    is_bridge: false,
                    clean: self.flag,
                    keep_alive_s: self.id,
                    client_id: topic,
                    will: self.has_will.then_some(Will { topic, payload, qos, retain, properties }),
                    login: if self.has_login { login } else { Login::default() },
                    properties: Properties::parse(&encoded, kind).unwrap(),
                };
                write_connect(&mut out, &connect);
            }
            Kind::Publish => {
                let head = PublishHead { topic, qos, id: self.id, retain, dup: qos == Qos::ExactlyOnce };
                write_publish(&mut out, &head, version, &encoded, payload.len());
                out.extend_from_slice(payload);
            }
            Kind::PingReq | Kind::PingResp => put_packet(&mut out, kind.first_byte(), |_| {}),
            _ => put_packet(&mut out, kind.first_byte(), |out| self.put_body(out, kind, version, &encoded)),
        }
        out
    }

    /// Appends the body of a packet whose writer does not take arbitrary properties.
    fn put_body(&self, out: &mut Vec<u8>, kind: Kind, version: Version, properties: &[u8]) {
        let is_v5 = version == Version::V5;
        match kind {
            Kind::ConnAck => out.extend_from_slice(&[u8::from(self.flag && version > Version::V31), 0]),
            Kind::Disconnect | Kind::Auth => {}
            _ => out.extend_from_slice(&self.id.to_be_bytes()),
        }
        if is_v5 {
            if !matches!(
                kind,
                Kind::ConnAck | Kind::Subscribe | Kind::SubAck | Kind::Unsubscribe | Kind::UnsubAck
            ) {
                out.push(Reason::SUCCESS.code());
            }
            put_with_length(out, |out| out.extend_from_slice(properties));
        }
        for filter in &self.filters {
            if matches!(kind, Kind::Subscribe | Kind::Unsubscribe) {
                put_binary(out, filter.as_bytes());
            }
            match kind {
                Kind::Subscribe if is_v5 && self.flag => out.push(0b10_1000 | self.qos as u8),
                Kind::Subscribe | Kind::SubAck => out.push(self.qos as u8),
                Kind::UnsubAck if is_v5 => out.push(Reason::SUCCESS.code()),
                _ => {}
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Mutation {
    Flip {
        bit: u8,
    },
    Insert(u8),
    Remove,
    Truncate,
    /// Replaces the rest with the end of another packet.
    Splice {
        packet: Index,
        from: Index,
    },
}

fn mutation() -> impl Strategy<Value = Mutation> {
    prop_oneof![
        3 => (0..8_u8).prop_map(|bit| Mutation::Flip { bit }),
        1 => prop_oneof![0..0x2b_u8, any::<u8>()].prop_map(Mutation::Insert),
        1 => Just(Mutation::Remove),
        1 => Just(Mutation::Truncate),
        1 => any::<(Index, Index)>().prop_map(|(packet, from)| Mutation::Splice { packet, from }),
    ]
}

fn mutate(bytes: &mut Vec<u8>, at: Index, mutation: Mutation, packets: &[(Version, Vec<u8>)]) {
    let at = at.index(bytes.len() + 1);
    match mutation {
        Mutation::Flip { bit } if at < bytes.len() => bytes[at] ^= 1 << bit,
        Mutation::Remove if at < bytes.len() => drop(bytes.drain(at..=at)),
        Mutation::Flip { .. } | Mutation::Remove => {}
        Mutation::Insert(byte) => bytes.insert(at, byte),
        Mutation::Truncate => bytes.truncate(at),
        Mutation::Splice { packet, from } => {
            let (_, other) = packet.get(packets);
            bytes.truncate(at);
            bytes.extend_from_slice(&other[from.index(other.len())..]);
        }
    }
}

/// Checks that iteration yields every property: the iterator ends silently at a malformed one.
fn walk_properties(properties: Properties<'_>) {
    let mut again = Vec::new();
    let mut writer = PropertyWriter::new(&mut again);
    for (property, value) in properties.iter() {
        match value {
            Value::Number(number) => writer.number(property, number),
            Value::Text(text) => writer.bytes(property, text.as_bytes()),
            Value::Binary(bytes) => writer.bytes(property, bytes),
            Value::Pair(name, value) => writer.user(name, value),
        }
    }
    assert_eq!(again, properties.as_bytes());
}

/// Checks that iteration yields every filter of a SUBSCRIBE or UNSUBSCRIBE.
fn walk_filters(filters: Filters<'_>, frame: Frame<'_>, version: Version) {
    let mut after_id = Reader { rest: &frame.body[2..] };
    if version == Version::V5 {
        Properties::read(&mut after_id, frame.kind).unwrap();
    }
    let mut again = Vec::new();
    for (filter, options) in filters.iter() {
        put_binary(&mut again, filter.as_bytes());
        again.extend((frame.kind == Kind::Subscribe).then(|| options.byte()));
    }
    assert_eq!(again, after_id.rest);
}

/// Reads the packet at the start of `bytes`, with all its properties and filters. Returns whether it is accepted.
fn walk(bytes: &[u8], version: Version) -> bool {
    let Ok(Some((frame, _))) = next_frame(bytes, PACKET_BYTES_MAX) else { return false };
    let Ok(packet) = frame.read(version) else { return false };
    match packet {
        Packet::Connect(connect) => {
            assert_eq!(frame.connect_version(), Some(connect.version));
            walk_properties(connect.properties);
            connect.will.iter().for_each(|will| walk_properties(will.properties));
        }
        Packet::Subscribe(Subscribe { properties, filters, .. })
        | Packet::Unsubscribe(Unsubscribe { properties, filters, .. }) => {
            walk_properties(properties);
            walk_filters(filters, frame, version);
        }
        Packet::ConnAck(ConnAck { properties, .. })
        | Packet::Publish(Publish { properties, .. })
        | Packet::Ack(Ack { properties, .. })
        | Packet::SubAck(SubAck { properties, .. })
        | Packet::Disconnect(Disconnect { properties, .. }) => walk_properties(properties),
        Packet::PingReq | Packet::PingResp => {}
    }
    true
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(
        if std::env::var_os("POSTHOUSE_LONG").is_some() { 50_000 } else { 256 }
    ))]

    /// Each case has a packet of every kind and version.
    #[test]
    fn valid_packets_are_accepted_and_mutated_ones_are_read_or_refused(
        fields in fields(),
        mutations in prop::collection::vec((any::<Index>(), mutation()), 1..5),
    ) {
        let packets: Vec<_> = VERSIONS
            .into_iter()
            .flat_map(|version| Kind::ALL.map(|kind| (version, kind)))
            .filter(|&(version, kind)| kind != Kind::Auth || version == Version::V5)
            .map(|(version, kind)| (version, fields.packet(kind, version)))
            .collect();
        for (version, valid) in &packets {
            prop_assert!(walk(valid, *version), "{:?} {:02x?}: {:?}", version, valid, read(valid, *version));
            let (frame, _) = next_frame(valid, PACKET_BYTES_MAX).unwrap().unwrap();
            let (mut whole, mut body) = (valid.clone(), frame.body.to_vec());
            for &(at, mutation) in &mutations {
                mutate(&mut whole, at, mutation, &packets);
                walk(&whole, *version);
                // With a corrected length, since a wrong one mostly ends the reading at the fixed header.
                mutate(&mut body, at, mutation, &packets);
                let mut framed = Vec::new();
                put_packet(&mut framed, valid[0], |out| out.extend_from_slice(&body));
                walk(&framed, *version);
            }
        }
    }
}
