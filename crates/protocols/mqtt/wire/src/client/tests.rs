use super::*;
use crate::packet::{write_conn_ack, write_disconnect, write_pong, write_sub_ack};
use crate::property::Property;

/// A client that has connected, to a server that takes two messages at a time.
fn connected(version: Version) -> Client {
    let (mut client, mut out, mut input) = (Client::new(version), Vec::new(), Vec::new());
    write_conn_ack(&mut input, version, Reason::SUCCESS, true, |properties| {
        properties.number(Property::ReceiveMaximum, 2);
        properties.number(Property::MaximumQos, 1);
    });
    let (bytes, event) = client.receive(&input, &mut out).unwrap();
    let Some(Event::Connected(terms)) = event else { panic!("{event:?}") };
    // 3.1 has no session-present flag.
    let is_present = version > Version::V31;
    assert_eq!((bytes, terms.session_present, out.is_empty()), (input.len(), is_present, true));
    if version == Version::V5 {
        assert_eq!((terms.receive_max, terms.qos_max), (2, Qos::AtLeastOnce));
    }
    client
}

/// The only packet in `bytes`.
fn ack(bytes: &[u8], version: Version) -> (Kind, u16, Reason) {
    let (frame, taken) = next_frame(bytes, 1_000).unwrap().expect("a packet");
    assert_eq!(taken, bytes.len());
    match frame.read(version) {
        Ok(Packet::Ack(Ack { kind, id, reason, .. })) => (kind, id, reason),
        other => panic!("{other:?}"),
    }
}

fn answer(client: &mut Client, kind: Kind, id: u16, reason: Reason) -> (Option<Event<'static>>, Vec<u8>) {
    let (mut input, mut out) = (Vec::new(), Vec::new());
    write_ack(&mut input, kind, id, client.version, reason);
    let (bytes, event) = client.receive(&input, &mut out).unwrap();
    assert_eq!(bytes, input.len());
    let event = event.map(|event| match event {
        Event::Acknowledged { number, reason } => Event::Acknowledged { number, reason },
        other => panic!("{other:?}"),
    });
    (event, out)
}

#[test]
fn published_messages_are_acknowledged_and_bounded() {
    let mut client = connected(Version::V5);
    let mut out = Vec::new();
    let message =
        Message { topic: "t", qos: Qos::AtLeastOnce, retain: false, properties: b"", payload: b"x" };
    assert_eq!(client.publish(&message, &mut out), Some(0));
    let twice = Message { qos: Qos::ExactlyOnce, ..message };
    assert_eq!(client.publish(&twice, &mut out), Some(1));
    assert_eq!(client.publish(&message, &mut out), None, "the server takes two");
    let once = Message { qos: Qos::AtMostOnce, ..message };
    assert_eq!(client.publish(&once, &mut out), Some(2), "QoS 0 is not counted");
    let done = |number, reason| Some(Event::Acknowledged { number, reason });
    let full = Reason::QUOTA_EXCEEDED;
    assert_eq!(answer(&mut client, Kind::PubAck, 1, full), (done(0, full), vec![]));
    let (event, out) = answer(&mut client, Kind::PubRec, 2, Reason::SUCCESS);
    assert_eq!((event, ack(&out, Version::V5)), (None, (Kind::PubRel, 2, Reason::SUCCESS)));
    assert_eq!(client.unacknowledged(), 1);
    assert_eq!(answer(&mut client, Kind::PubComp, 2, Reason::SUCCESS).0, done(1, Reason::SUCCESS));
    assert_eq!(client.unacknowledged(), 0);
}

#[test]
fn message_with_qos_2_comes_once() {
    for version in [Version::V31, Version::V311, Version::V5] {
        let mut client = connected(version);
        let mut input = Vec::new();
        let head = PublishHead { topic: "t", qos: Qos::ExactlyOnce, id: 7, retain: false, dup: false };
        write_publish(&mut input, &head, version, b"", 1);
        input.push(b'x');
        let mut out = Vec::new();
        let (_, event) = client.receive(&input, &mut out).unwrap();
        let Some(Event::Message(publish)) = event else { panic!("{event:?}") };
        assert_eq!((publish.head, publish.payload, out.len()), (head, &b"x"[..], 0));
        client.acknowledge(&publish.head, &mut out);
        assert_eq!(ack(&out, version), (Kind::PubRec, 7, Reason::SUCCESS));
        out.clear();
        assert_eq!(client.receive(&input, &mut out), Ok((input.len(), None)));
        assert_eq!(ack(&out, version), (Kind::PubRec, 7, Reason::SUCCESS));
        let (event, out) = answer(&mut client, Kind::PubRel, 7, Reason::SUCCESS);
        assert_eq!((event, ack(&out, version)), (None, (Kind::PubComp, 7, Reason::SUCCESS)));
        let (_, event) = client.receive(&input, &mut Vec::new()).unwrap();
        assert!(matches!(event, Some(Event::Message(_))), "the identifier stands for another message");
    }
}

#[test]
fn refusals_and_disconnects_carry_their_reason() {
    for (version, code) in [(Version::V311, 4), (Version::V5, 0x86)] {
        let mut input = Vec::new();
        let reason = Reason::BAD_USER_NAME_OR_PASSWORD;
        write_conn_ack(&mut input, version, reason, false, |properties| {
            properties.bytes(Property::ReasonString, b"no");
        });
        let text = if version == Version::V5 { "no".to_owned() } else { String::new() };
        let refused = Client::new(version).receive(&input, &mut Vec::new());
        assert_eq!(refused, Err(ClientError::Refused { reason, text }), "{code}");
    }
    let mut input = Vec::new();
    write_disconnect(&mut input, Reason::SERVER_SHUTTING_DOWN, "");
    let ended = connected(Version::V5).receive(&input, &mut Vec::new()).unwrap_err();
    assert_eq!(ended.to_string(), "the server ended the connection: Server shutting down (0x8b)");
}

#[test]
fn requests_have_identifiers_of_their_own() {
    let mut client = connected(Version::V311);
    let mut out = Vec::new();
    let message = Message { topic: "t", qos: Qos::AtLeastOnce, retain: false, properties: b"", payload: b"" };
    client.publish(&message, &mut out);
    let options = SubscribeOptions::default();
    let ids = [client.subscribe([("a", options)], &mut out), client.unsubscribe(["a"], &mut out)];
    assert_eq!(ids, [65_535, 65_534]);
    let mut input = Vec::new();
    write_sub_ack(&mut input, ids[0], Version::V311, &[Reason::SUCCESS]);
    write_pong(&mut input);
    let (bytes, event) = client.receive(&input, &mut out).unwrap();
    assert!(matches!(event, Some(Event::Subscribed(SubAck { id: 65_535, .. }))));
    assert_eq!(client.receive(&input[bytes..], &mut out), Ok((2, Some(Event::Pong))));
}
