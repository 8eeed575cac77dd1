use super::*;
use crate::bridge::topics::Line;
use crate::packet::{PACKET_BYTES_MAX, write_disconnect, write_sub_ack};

const TERMS: Terms = Terms {
    session_present: false,
    receive_max: 10,
    qos_max: Qos::ExactlyOnce,
    retains: true,
    packet_bytes_max: PACKET_BYTES_MAX,
    keep_alive_s: None,
    topic_alias_max: 0,
    broker_id: None,
};

fn topics() -> Topics {
    let lines = ["up/# out 2 '' edge/", "down/# in 2 '' edge/"];
    lines.iter().map(|line| line.parse::<Line>().unwrap()).collect()
}

/// The packets in `bytes`, as they are printed for debugging.
fn shown(bytes: &[u8], version: Version) -> Vec<String> {
    let (mut at, mut packets) = (0, Vec::new());
    while let Some((frame, taken)) = next_frame(&bytes[at..], PACKET_BYTES_MAX).unwrap() {
        at += taken;
        packets.push(match frame.read(version).unwrap() {
            Packet::Publish(Publish { head, properties, payload }) => {
                let PublishHead { topic, qos, id, retain, dup } = head;
                let flags =
                    format!("{}{}", if retain { " retain" } else { "" }, if dup { " dup" } else { "" });
                format!("{topic} {} {id}{flags} {} {properties:?}", qos as u8, payload.len())
            }
            Packet::Ack(Ack { kind, id, reason, .. }) => format!("{kind} {id} {:#04x}", reason.code()),
            other => panic!("{other:?}"),
        });
    }
    assert_eq!(at, bytes.len());
    packets
}

fn publish(topic: &str, qos: Qos, version: Version, payload: &[u8]) -> Vec<u8> {
    let mut properties = Vec::new();
    PropertyWriter::new(&mut properties).user("a", "b");
    let mut out = Vec::new();
    let id = if qos == Qos::AtMostOnce { 0 } else { 7 };
    let head = PublishHead { topic, qos, id, retain: true, dup: id > 0 };
    write_publish(&mut out, &head, version, &properties, payload.len());
    out.extend_from_slice(payload);
    out
}

fn ack(kind: Kind, version: Version, reason: Reason) -> Vec<u8> {
    let mut out = Vec::new();
    write_ack(&mut out, kind, 7, version, reason);
    out
}

#[test]
fn forwarded_packets_keep_their_identifiers() {
    let topics = topics();
    for (version, properties) in [(Version::V311, "{}"), (Version::V5, "{User: Pair(\"a\", \"b\")}")] {
        let mut link = Forwarding::new(&topics, version, TERMS, 100);
        let mut out = Outputs::default();
        let sent = publish("up/x", Qos::ExactlyOnce, Version::V5, b"x");
        // An incomplete packet is not consumed.
        let beginning = [&sent[..], &sent[..5]].concat();
        assert_eq!(link.on_local(&beginning, &mut out), Ok(sent.len()));
        let released = ack(Kind::PubRel, Version::V5, Reason::SUCCESS);
        assert_eq!(link.on_local(&released, &mut out), Ok(4));
        let expected = [format!("edge/up/x 2 7 retain dup 1 {properties}"), "PUBREL 7 0x00".to_owned()];
        assert_eq!((shown(&out.remote, version), out.local.len()), (expected.to_vec(), 0));
        out.remote.clear();
        for kind in [Kind::PubRec, Kind::PubComp] {
            link.on_remote(&ack(kind, version, Reason::SUCCESS), &mut out).unwrap();
        }
        assert_eq!(shown(&out.local, Version::V5), ["PUBREC 7 0x00", "PUBCOMP 7 0x00"]);
        out.local.clear();
        link.on_remote(&publish("edge/down/y", Qos::AtLeastOnce, version, b""), &mut out).unwrap();
        assert_eq!(shown(&out.local, Version::V5), [format!("down/y 1 7 retain dup 0 {properties}")]);
        assert_eq!(link.counts(), Counts { sent: 1, received: 1, ..Counts::default() });
    }
}

#[test]
fn broker_with_a_lower_qos_is_served() {
    let topics = topics();
    for (qos_max, to_remote, at_once) in [
        (Qos::AtLeastOnce, "edge/up/x 1 7 dup 1 {}", &[][..]),
        (Qos::AtMostOnce, "edge/up/x 0 0 1 {}", &["PUBREC 7 0x00"]),
    ] {
        let terms = Terms { qos_max, retains: false, ..TERMS };
        let mut link = Forwarding::new(&topics, Version::V311, terms, 100);
        let mut out = Outputs::default();
        link.on_local(&publish("up/x", Qos::ExactlyOnce, Version::V5, b"x"), &mut out).unwrap();
        assert_eq!(shown(&out.remote, Version::V311), [to_remote]);
        assert_eq!(shown(&out.local, Version::V5), at_once);
        if qos_max == Qos::AtLeastOnce {
            link.on_remote(&ack(Kind::PubAck, Version::V311, Reason::SUCCESS), &mut out).unwrap();
            assert_eq!(shown(&out.local, Version::V5), ["PUBREC 7 0x00"]);
        }
        out = Outputs::default();
        link.on_local(&ack(Kind::PubRel, Version::V5, Reason::SUCCESS), &mut out).unwrap();
        assert_eq!(
            (shown(&out.local, Version::V5), out.remote.len()),
            (vec!["PUBCOMP 7 0x00".to_owned()], 0)
        );
        assert_eq!(link.counts().sent, 1);
    }
}

#[test]
fn unforwardable_messages_are_acknowledged() {
    let topics = topics();
    let terms = Terms { packet_bytes_max: 60, ..TERMS };
    let mut link = Forwarding::new(&topics, Version::V5, terms, 100);
    let mut out = Outputs::default();
    link.on_local(&publish("other", Qos::AtLeastOnce, Version::V5, b""), &mut out).unwrap();
    link.on_remote(&publish("other", Qos::ExactlyOnce, Version::V5, b""), &mut out).unwrap();
    assert_eq!(link.take_refusal(), None, "subscribed under earlier settings");
    link.on_local(&publish("up/x", Qos::AtLeastOnce, Version::V5, &[0; 61]), &mut out).unwrap();
    assert!(link.take_refusal().unwrap().ends_with("exceeds the other broker's limit of 60"));
    link.on_remote(&publish("edge/down/x", Qos::AtLeastOnce, Version::V5, &[0; 101]), &mut out).unwrap();
    assert_eq!(link.take_refusal().unwrap(), "message of 101 bytes exceeds this broker's limit of 100");
    assert_eq!(shown(&out.local, Version::V5), ["PUBACK 7 0x00", "PUBACK 7 0x83"]);
    assert_eq!(shown(&out.remote, Version::V5), ["PUBREC 7 0x00", "PUBACK 7 0x00"]);
    assert_eq!(link.counts(), Counts { refused: 2, ..Counts::default() });
}

#[test]
fn message_without_capacity_for_its_path_is_refused() {
    let topics = topics();
    let mut link = Forwarding::new(&topics, Version::V5, TERMS, 100).with_own_id(Some(BrokerId(1)));
    let long = "f".repeat(65_535);
    for users in [vec![("a", "b"); USER_PROPERTIES_MAX], vec![(RECEIVED_FROM, &*long)]] {
        let (mut properties, mut input, mut out) = (Vec::new(), Vec::new(), Outputs::default());
        users.iter().for_each(|(name, value)| PropertyWriter::new(&mut properties).user(name, value));
        let head = PublishHead { topic: "up/x", qos: Qos::AtLeastOnce, id: 7, retain: false, dup: false };
        write_publish(&mut input, &head, Version::V5, &properties, 0);
        link.on_local(&input, &mut out).unwrap();
        assert_eq!(shown(&out.local, Version::V5), ["PUBACK 7 0x00"]);
        assert!(out.remote.is_empty());
    }
    assert_eq!(link.counts(), Counts { refused: 2, ..Counts::default() });
}

#[test]
fn refusals_are_final_unless_a_queue_is_full() {
    let topics = topics();
    let mut link = Forwarding::new(&topics, Version::V5, TERMS, 100);
    let mut out = Outputs::default();
    let forbidden = ack(Kind::PubAck, Version::V5, Reason::NOT_AUTHORIZED);
    link.on_remote(&forbidden, &mut out).unwrap();
    assert_eq!(shown(&out.local, Version::V5), ["PUBACK 7 0x87"]);
    assert_eq!(link.take_refusal().unwrap(), "the other broker refuses a message: Not authorized (0x87)");
    let full = ack(Kind::PubRec, Version::V5, Reason::QUOTA_EXCEEDED);
    assert_eq!(link.must_end(), None);
    let mut out = Outputs::default();
    link.on_remote(&full, &mut out).unwrap();
    assert_eq!(link.must_end(), Some(LinkError::Full("the other broker")));
    let mut link = Forwarding::new(&topics, Version::V5, TERMS, 100);
    link.on_local(&full, &mut out).unwrap();
    assert_eq!(link.must_end(), Some(LinkError::Full("this broker")));
    assert!(out.local.is_empty() && out.remote.is_empty(), "the message stays unacknowledged");
}

#[test]
fn disconnects_and_refused_subscriptions_are_reported() {
    let topics = topics();
    let mut link = Forwarding::new(&topics, Version::V5, TERMS, 100);
    let (mut input, mut out) = (Vec::new(), Outputs::default());
    write_sub_ack(&mut input, 65_535, Version::V5, &[Reason::GRANTED_QOS_1, Reason::NOT_AUTHORIZED]);
    link.on_remote(&input, &mut out).unwrap();
    assert!(link.take_refusal().unwrap().contains("subscription"));
    input.clear();
    write_disconnect(&mut input, Reason::SESSION_TAKEN_OVER, "why");
    let ended = link.on_remote(&input, &mut out).unwrap_err().to_string();
    assert_eq!(ended, "the server ended the connection: Session taken over (0x8e), \"why\"");
    assert_eq!(link.on_local(&input, &mut out), Err(LinkError::Local(Reason::SESSION_TAKEN_OVER)));
}
