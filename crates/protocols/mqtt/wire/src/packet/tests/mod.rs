mod mutations;

use proptest::prelude::*;

use super::*;
use crate::property::{Properties, Property, PropertyWriter, put_properties};
use crate::reason::Reason;

const VERSIONS: [Version; 3] = [Version::V31, Version::V311, Version::V5];

fn read(bytes: &[u8], version: Version) -> Result<Packet<'_>, PacketError> {
    let (frame, taken) = next_frame(bytes, PACKET_BYTES_MAX)?.expect("whole");
    assert_eq!(taken, bytes.len());
    frame.read(version)
}

/// Properties with a length, to be lent.
fn properties(write: impl FnOnce(&mut PropertyWriter<'_>)) -> Vec<u8> {
    let mut out = Vec::new();
    put_properties(&mut out, write);
    out
}

fn of(bytes: &[u8], place: Kind) -> Properties<'_> {
    Properties::read(&mut Reader { rest: bytes }, place).unwrap()
}

#[test]
fn connect_is_read_as_written() {
    let session = properties(|properties| properties.number(Property::SessionExpiry, 60));
    let delay = properties(|properties| properties.number(Property::WillDelay, 5));
    for version in VERSIONS {
        let place = |bytes, place| match version {
            Version::V5 => of(bytes, place),
            _ => Properties::default(),
        };
        let will = Will {
            topic: "gone",
            payload: b"\0x",
            qos: Qos::ExactlyOnce,
            retain: true,
            properties: place(&delay, Kind::Will),
        };
        let connect = Connect {
            version,
            is_bridge: version == Version::V311,
            clean: true,
            keep_alive_s: 30,
            client_id: "c",
            will: Some(will),
            login: Login { user: Some("u"), password: Some(b"\xff") },
            properties: place(&session, Kind::Connect),
        };
        let mut out = Vec::new();
        write_connect(&mut out, &connect);
        assert_eq!(read(&out, Version::V311), Ok(Packet::Connect(Box::new(connect))));
    }
}

/// A CONNECT of 3.1.1 with these flags, and the fields `rest` behind the keep alive.
fn connect(protocol: &str, level: u8, flags: u8, rest: &[u8]) -> Vec<u8> {
    let mut out = vec![0x10, (protocol.len() + 6 + rest.len()) as u8, 0, protocol.len() as u8];
    out.extend_from_slice(protocol.as_bytes());
    out.extend_from_slice(&[level, flags, 0, 10]);
    out.extend_from_slice(rest);
    out
}

#[test]
fn malformed_connects_are_refused() {
    let refusal = |bytes: Vec<u8>| read(&bytes, Version::V311).unwrap_err();
    let bits = |field, got| PacketError::BadBits { field, got };
    let v4 = |flags, rest: &[u8]| refusal(connect("MQTT", 4, flags, rest));
    assert_eq!(v4(1, b"\0\0"), bits("reserved connect flag", 1), "MQTT-3.1.2-3");
    assert_eq!(v4(0b0000_1000, b"\0\0"), bits("flags of a will without a will", 8), "MQTT-3.1.2-11");
    assert_eq!(v4(0b0010_0000, b"\0\0"), bits("flags of a will without a will", 32), "MQTT-3.1.2-13");
    assert_eq!(v4(0b0001_1100, b"\0\0\0\x01t\0\0"), PacketError::BadQos, "MQTT-3.1.2-12");
    assert_eq!(v4(0b0100_0000, b"\0\0\0\0"), bits("password without a user name", 64), "MQTT-3.1.2-22");
    assert_eq!(v4(0, b"\0\0\0"), PacketError::TrailingBytes { kind: Kind::Connect, bytes: 1 });
    assert_eq!(v4(0b1000_0000, b"\0\0"), PacketError::Truncated("user name"), "MQTT-3.1.2-19");
    assert_eq!(refusal(connect("MQTT", 6, 0, b"\0\0")), PacketError::UnknownVersion(6));
    assert_eq!(refusal(connect("HTTP", 4, 0, b"\0\0")), PacketError::UnknownProtocol);
    assert!(read(&connect("MQTT", 5, 0b0100_0000, b"\0\0\0\0\0"), Version::V5).is_ok(), "5.0 allows it");
}

#[test]
fn publish_is_read_as_written() {
    let mut more = Vec::new();
    PropertyWriter::new(&mut more).user(&"n".repeat(100), &"v".repeat(100));
    let with_length = properties(|properties| properties.user(&"n".repeat(100), &"v".repeat(100)));
    for version in VERSIONS {
        for qos in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce] {
            let is_answered = qos != Qos::AtMostOnce;
            let id = if is_answered { 0x1234 } else { 0 };
            let head = PublishHead { topic: "a/b", qos, id, retain: true, dup: is_answered };
            let mut out = Vec::new();
            write_publish(&mut out, &head, version, &more, 200);
            out.extend_from_slice(&[7; 200]);
            let properties = match version {
                Version::V5 => of(&with_length, Kind::Publish),
                _ => Properties::default(),
            };
            let publish = Publish { head, properties, payload: &[7; 200] };
            assert_eq!(read(&out, version), Ok(Packet::Publish(publish)));
        }
    }
}

#[test]
fn malformed_publishes_are_refused() {
    let refusal = |bytes: &[u8]| read(bytes, Version::V5).unwrap_err();
    assert_eq!(refusal(&[0x36, 3, 0, 1, b't']), PacketError::BadQos, "MQTT-3.3.1-4");
    assert_eq!(refusal(&[0x32, 6, 0, 1, b't', 0, 0, 0]), PacketError::NoPacketId(Kind::Publish), "2.2.1-3");
    assert!(matches!(refusal(&[0x38, 4, 0, 1, b't', 0]), PacketError::BadFlags { .. }), "MQTT-3.3.1-2");
    assert_eq!(refusal(&[0x30, 4, 0, 1, b'#', 0]), PacketError::BadTopicName, "MQTT-3.3.2-2");
    assert_eq!(refusal(&[0x30, 3, 0, 0, 0]), PacketError::BadTopicName, "without an alias");
    let aliased = [0x30, 6, 0, 0, 3, 0x23, 0, 1];
    assert!(matches!(read(&aliased, Version::V5), Ok(Packet::Publish(_))));
}

#[test]
fn subscriptions_are_read_as_written() {
    let options = SubscribeOptions {
        qos: Qos::AtLeastOnce,
        no_local: true,
        retain_as_published: true,
        retain_handling: RetainHandling::SendIfNew,
    };
    let plain = SubscribeOptions { qos: Qos::ExactlyOnce, ..SubscribeOptions::default() };
    for (version, options) in [(Version::V311, plain), (Version::V5, options)] {
        let (filters, id) = ([("a/+", options), ("#", plain)], (version == Version::V5).then_some(9));
        let mut out = Vec::new();
        write_subscribe(&mut out, 7, version, id, filters);
        let Ok(Packet::Subscribe(subscribe)) = read(&out, version) else { panic!() };
        assert_eq!((subscribe.id, subscribe.subscription_id()), (7, id));
        assert_eq!(subscribe.filters.iter().collect::<Vec<_>>(), filters);
        out.clear();
        write_unsubscribe(&mut out, 8, version, ["a/+", "#"]);
        let Ok(Packet::Unsubscribe(unsubscribe)) = read(&out, version) else { panic!() };
        assert_eq!(unsubscribe.filters.iter().map(|(filter, _)| filter).collect::<Vec<_>>(), ["a/+", "#"]);
        out.clear();
        let reasons = [Reason::GRANTED_QOS_1, Reason::UNSPECIFIED_ERROR];
        write_sub_ack(&mut out, 7, version, &reasons);
        let Ok(Packet::SubAck(ack)) = read(&out, version) else { panic!() };
        assert_eq!((ack.kind, ack.id, &ack.reasons[..]), (Kind::SubAck, 7, &reasons[..]));
    }
}

#[test]
fn malformed_subscriptions_are_refused() {
    let refusal = |bytes: &[u8], version| read(bytes, version).unwrap_err();
    let bad_flags = refusal(&[0x80, 6, 0, 1, 0, 1, b't', 0], Version::V311);
    assert!(matches!(bad_flags, PacketError::BadFlags { .. }), "MQTT-3.8.1-1");
    assert_eq!(refusal(&[0x82, 2, 0, 1], Version::V311), PacketError::NoFilters(Kind::Subscribe), "3.8.3-3");
    let bits = |got| PacketError::BadBits { field: "subscription options", got };
    assert_eq!(refusal(&[0x82, 6, 0, 1, 0, 1, b't', 4], Version::V311), bits(4), "MQTT-3.8.3-4");
    assert_eq!(refusal(&[0x82, 7, 0, 1, 0, 0, 1, b't', 0x30], Version::V5), bits(0x30));
    assert_eq!(refusal(&[0x82, 7, 0, 1, 0, 0, 1, b't', 0x40], Version::V5), bits(0x40), "MQTT-3.8.3-5");
    assert_eq!(refusal(&[0xa2, 2, 0, 1], Version::V311), PacketError::NoFilters(Kind::Unsubscribe));
    let mut many = Vec::new();
    write_unsubscribe(&mut many, 1, Version::V5, std::iter::repeat_n("t", FILTERS_MAX + 1));
    assert!(matches!(refusal(&many, Version::V5), PacketError::TooMany { .. }));
}

#[test]
fn answers_are_read_as_written() {
    for version in VERSIONS {
        for (kind, reason) in [
            (Kind::PubAck, Reason::SUCCESS),
            (Kind::PubRec, Reason::QUOTA_EXCEEDED),
            (Kind::PubRel, Reason::PACKET_ID_NOT_FOUND),
            (Kind::PubComp, Reason::SUCCESS),
        ] {
            let mut out = Vec::new();
            write_ack(&mut out, kind, 500, version, reason);
            let reason = if version == Version::V5 { reason } else { Reason::SUCCESS };
            let properties = Properties::default();
            assert_eq!(read(&out, version), Ok(Packet::Ack(Ack { kind, id: 500, reason, properties })));
        }
        let mut out = Vec::new();
        write_conn_ack(&mut out, version, Reason::SUCCESS, true, |properties| {
            properties.number(Property::ReceiveMaximum, 10);
        });
        let Ok(Packet::ConnAck(ack)) = read(&out, version) else { panic!() };
        // 3.1 has no session-present flag.
        assert_eq!((ack.session_present, ack.code), (version > Version::V31, 0));
    }
    let mut out = Vec::new();
    write_disconnect(&mut out, Reason::SESSION_TAKEN_OVER, "why");
    let Ok(Packet::Disconnect(disconnect)) = read(&out, Version::V5) else { panic!() };
    assert_eq!(disconnect.reason, Reason::SESSION_TAKEN_OVER);
    assert_eq!(disconnect.properties.text(Property::ReasonString), Some("why"));
    assert_eq!(read(&[0xe0, 1, 0], Version::V311).unwrap_err().reason(), Reason::MALFORMED_PACKET);
}

#[test]
fn packets_are_found_when_they_are_whole() {
    let mut out = Vec::new();
    write_ping(&mut out);
    write_pong(&mut out);
    assert_eq!(next_frame(&out[..1], 100), Ok(None));
    let (frame, taken) = next_frame(&out, 100).unwrap().unwrap();
    assert_eq!((frame.read(Version::V5), taken), (Ok(Packet::PingReq), 2));
    let long = [0x30, 0xff, 0x7f];
    assert_eq!(next_frame(&long, 100), Err(PacketError::TooLarge { bytes: 16_386, max: 100 }), "at once");
    assert_eq!(next_frame(&[0], 100), Err(PacketError::UnknownKind(0)));
    assert_eq!(read(&[0xf0, 0], Version::V311), Err(PacketError::UnknownKind(15)), "AUTH is new in 5.0");
    assert!(matches!(read(&[0xc1, 0], Version::V311), Err(PacketError::BadFlags { .. })), "MQTT-2.2.2-2");
}

/// Writes a packet anew, where it can be.
fn rewrite(packet: &Packet<'_>, version: Version) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    match packet {
        Packet::Connect(connect) => write_connect(&mut out, connect),
        Packet::Publish(Publish { head, properties, payload }) => {
            let mut written = Vec::new();
            PropertyWriter::new(&mut written).all(*properties);
            write_publish(&mut out, head, version, &written, payload.len());
            out.extend_from_slice(payload);
        }
        Packet::Ack(ack) => write_ack(&mut out, ack.kind, ack.id, version, ack.reason),
        Packet::Subscribe(subscribe) => {
            let id = subscribe.subscription_id();
            write_subscribe(&mut out, subscribe.id, version, id, subscribe.filters.iter());
        }
        Packet::Unsubscribe(Unsubscribe { id, filters, .. }) => {
            write_unsubscribe(&mut out, *id, version, filters.iter().map(|(filter, _)| filter));
        }
        _ => return None,
    }
    Some(out)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn any_bytes_are_read_or_refused(
        first in any::<u8>(),
        body in prop::collection::vec(prop_oneof![Just(0_u8), 0..16_u8, any::<u8>()], 0..40),
        version in prop::sample::select(&VERSIONS[..]),
    ) {
        let mut bytes = vec![first, body.len() as u8];
        bytes.extend_from_slice(&body);
        if let Ok(Some((frame, taken))) = next_frame(&bytes, 64) {
            prop_assert_eq!(taken, bytes.len());
            if let Ok(packet) = frame.read(version) {
                // A decoded packet survives a round trip.
                let version = if let Packet::Connect(connect) = &packet { connect.version } else { version };
                if let Some(again) = rewrite(&packet, version) {
                    let same = read(&again, version).map(|packet| rewrite(&packet, version));
                    prop_assert_eq!(same, Ok(Some(again.clone())));
                }
            }
        }
    }

    #[test]
    fn incomplete_packets_need_more_input(payload in prop::collection::vec(any::<u8>(), 0..300), cut in 0..200_usize) {
        let head = PublishHead { topic: "t", qos: Qos::AtLeastOnce, id: 1, retain: false, dup: false };
        let mut out = Vec::new();
        write_publish(&mut out, &head, Version::V5, b"", payload.len());
        out.extend_from_slice(&payload);
        let cut = cut.min(out.len() - 1);
        prop_assert_eq!(next_frame(&out[..cut], 1_000), Ok(None));
    }
}
