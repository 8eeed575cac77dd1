//! Commands to bytes and back, and the limits of frames.

use proptest::prelude::*;

use crate::primitives::{MAX_DEPTH, Primitive, read_map, read_stream};
use crate::*;

const VERSIONS: [Version; 4] = [Version(9), Version(10), Version(11), Version(12)];

fn encoded(frame: &Frame<'_>, version: Version) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame.encode(version, &mut bytes);
    bytes
}

/// One of each command, with a value other than the default in every field that version 9 has.
#[expect(clippy::too_many_lines, reason = "a table")]
fn commands() -> Vec<Command<'static>> {
    let text = |text: &'static str| Some(Text::from(text));
    let connection_id = Some(ConnectionId { value: "c".into() });
    let consumer_id = ConsumerId { connection_id: "c".into(), session_id: 1, value: 2 };
    let producer_id = ProducerId { connection_id: "c".into(), session_id: 1, value: 3 };
    let local = LocalTransactionId { value: 4, connection_id: ConnectionId { value: "c".into() } };
    let transaction_id = Some(TransactionId::Local(local));
    let (queue, exception) = (Destination::queue("q"), Exception::new(exception::IO, "no"));
    let id = MessageId { broker_sequence_id: 6, ..MessageId::parse("c:1:3:5").unwrap() };
    let created = DestinationInfo {
        connection_id: connection_id.clone(),
        destination: Destination { kind: DestinationKind::TemporaryTopic, name: "t".into() },
        operation: DestinationOperation::Remove,
        timeout_ms: 7,
    };
    let message = Message {
        kind: MessageKind::Bytes,
        producer_id: Some(producer_id.clone()),
        destination: queue.clone(),
        transaction_id: transaction_id.clone(),
        original_destination: Some(Destination::topic("t")),
        message_id: id.clone(),
        group_id: text("g"),
        group_sequence: -1,
        correlation_id: text("\0\u{e4}\u{1f4e8}"),
        is_persistent: true,
        expiration: 8,
        priority: 9,
        reply_to: Some(Destination { kind: DestinationKind::TemporaryQueue, name: "r".into() }),
        timestamp: 10,
        jms_type: text("y"),
        content: Some(b"body"),
        properties: Some(b"\0\0\0\0"),
        advisory: Some(Box::new(created.clone())),
        is_compressed: true,
        redelivery_counter: 11,
        user_id: text("u"),
        broker_in_time: 12,
        broker_out_time: 13,
        is_first_of_group: false,
    };
    let (destination, xa) =
        (Some(queue.clone()), XaTransactionId { format_id: 1, global_id: Some(b"g"), branch: Some(b"b") });
    vec![
        ConnectionInfo {
            connection_id: ConnectionId { value: "c".into() },
            client_id: text("i"),
            password: text("p"),
            user_name: text("u"),
            is_manageable: true,
            is_fault_tolerant: true,
            is_failover_reconnect: true,
        }
        .into(),
        ConsumerInfo {
            consumer_id: consumer_id.clone(),
            is_browser: true,
            destination: queue,
            prefetch_size: 1,
            maximum_pending_message_limit: 2,
            selector: text("a"),
            subscription_name: text("s"),
            no_local: true,
            is_exclusive: true,
            is_retroactive: true,
            priority: -3,
            is_optimized_acknowledge: true,
            ..ConsumerInfo::default()
        }
        .into(),
        MessageAck {
            destination: destination.clone(),
            transaction_id,
            consumer_id: consumer_id.clone(),
            kind: AckKind::Poison,
            first_message_id: Some(id.clone()),
            last_message_id: Some(id),
            message_count: 1,
            poison_cause: Some(exception.clone()),
        }
        .into(),
        BrokerInfo {
            broker_id: Some(BrokerId { value: "b".into() }),
            broker_url: text("u"),
            broker_name: text("n"),
            is_network_connection: true,
        }
        .into(),
        SessionInfo { session_id: SessionId { connection_id: "c".into(), value: 1 } }.into(),
        ProducerInfo { producer_id: producer_id.clone(), destination: destination.clone(), window_size: 9 }
            .into(),
        TransactionInfo {
            connection_id: connection_id.clone(),
            transaction_id: Some(TransactionId::Xa(xa)),
            step: TransactionStep::End,
        }
        .into(),
        created.into(),
        RemoveSubscriptionInfo {
            connection_id: connection_id.clone(),
            subscription_name: "s".into(),
            client_id: text("i"),
        }
        .into(),
        RemoveInfo { object_id: ObjectId::Consumer(consumer_id.clone()), last_delivered_sequence_id: 3 }
            .into(),
        ConnectionError { exception: exception.clone(), connection_id }.into(),
        ConsumerControl {
            destination: destination.clone(),
            close: true,
            consumer_id: consumer_id.clone(),
            prefetch: 4,
        }
        .into(),
        ConnectionControl {
            close: true,
            is_fault_tolerant: true,
            connected_brokers: text("a"),
            reconnect_to: text("b"),
            rebalance: true,
        }
        .into(),
        ProducerAck { producer_id, size: 5 }.into(),
        MessagePull { consumer_id: consumer_id.clone(), destination: destination.clone(), timeout_ms: -1 }
            .into(),
        MessageDispatch { consumer_id, destination, message: Some(message.clone()), redelivery_counter: 2 }
            .into(),
        Message { kind: MessageKind::Blob, ..message.clone() }.into(),
        message.into(),
        Response { correlation_id: 1 }.into(),
        ExceptionResponse { correlation_id: 1, exception }.into(),
        Command::KeepAlive,
        Command::Shutdown,
        Command::Flush,
    ]
}

fn frames() -> impl Iterator<Item = Frame<'static>> {
    commands().into_iter().map(|command| Frame { command_id: 7, response_required: true, command })
}

#[test]
fn every_command_is_read_as_it_was_written_in_every_version() {
    let offer = Frame::new(WireFormatInfo::of_broker(1 << 20, "1.2.3"));
    for frame in frames().chain([offer]) {
        for version in VERSIONS {
            let bytes = encoded(&frame, version);
            assert_eq!(frame_bytes(&bytes[..4], 1 << 10), Ok(Some(bytes.len())));
            assert_eq!(Frame::decode(&bytes, version), Ok(frame.clone()));
        }
    }
}

/// Returns the frames of `java_frames.txt` whose title begins so. ActiveMQ's client 6.3.1 has written them.
pub(crate) fn of_java(title: &str) -> Vec<Vec<u8>> {
    let entries = include_str!("java_frames.txt").split("\n\n").filter(|entry| entry.starts_with(title));
    let bytes_of = |digits: String| {
        (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
    };
    entries.map(|entry| bytes_of(entry.lines().skip(1).collect())).collect()
}

#[test]
fn commands_have_the_bytes_of_javas_client() {
    for version in [Version::OLDEST, Version::NEWEST] {
        let expected = of_java(&format!("{} ", version.0));
        assert_eq!(expected.len(), frames().count());
        for (frame, bytes) in frames().zip(expected) {
            assert_eq!(Frame::decode(&bytes, version).as_ref(), Ok(&frame));
            let is_blob = matches!(frame.command, Command::Message(Message { kind: MessageKind::Blob, .. }));
            assert!(is_blob || encoded(&frame, version) == bytes, "{frame:?}");
        }
    }
}

#[test]
fn offer_of_javas_client_is_read() {
    let bytes = &of_java("offer")[0];
    let Command::WireFormatInfo(offer) = Frame::decode(bytes, Version::NEWEST).unwrap().command else {
        panic!("another command");
    };
    assert_eq!((offer.provider_name.as_deref(), is_openwire(bytes)), (Some("ActiveMQ"), true));
    assert_eq!(
        WireFormatInfo::of_broker(1000, "1").negotiate(&offer),
        Ok(Terms {
            version: Version(12),
            max_inactivity_ms: 30_000,
            initial_delay_ms: 10_000,
            max_frame_bytes: 1000
        })
    );
}

#[test]
fn version_9_lacks_the_fields_of_version_10() {
    let message_id = MessageId { text_view: Some("v".into()), ..MessageId::default() };
    let newer = [
        Frame::new(Message { message_id, is_first_of_group: true, ..Message::default() }),
        Frame::new(ConsumerInfo { client_id: Some("i".into()), ..ConsumerInfo::default() }),
    ];
    for (newer, older) in
        newer.iter().zip([Frame::new(Message::default()), Frame::new(ConsumerInfo::default())])
    {
        assert_eq!(Frame::decode(&encoded(newer, Version(10)), Version(10)).as_ref(), Ok(newer));
        assert_eq!(Frame::decode(&encoded(newer, Version(9)), Version(9)), Ok(older));
    }
}

#[test]
fn frame_that_is_cut_off_or_too_long_is_refused() {
    for frame in frames() {
        let mut bytes = encoded(&frame, Version::NEWEST);
        for end in 0..bytes.len() {
            let error = Frame::decode(&bytes[..end], Version::NEWEST).unwrap_err();
            assert!(matches!(error, WireError::Truncated { .. }), "{frame:?} {end} {error}");
        }
        bytes.push(0);
        let after = frame.command.name();
        assert_eq!(Frame::decode(&bytes, Version::NEWEST), Err(WireError::Trailing { after, bytes: 1 }));
    }
}

#[test]
fn size_of_a_frame_is_checked_before_the_frame_has_come() {
    assert_eq!(frame_bytes(b"\0\0\0", 100), Ok(None));
    assert_eq!(frame_bytes(b"\0\0\0\x64", 100), Ok(Some(104)));
    let error = |prefix| frame_bytes(prefix, 100).unwrap_err().to_string();
    assert_eq!(error(b"\0\0\0\x65"), "expected a frame of 1 to 100 bytes, got 101");
    assert_eq!(error(b"\0\0\0\0"), "expected a frame of 1 to 100 bytes, got 0");
    assert_eq!(error(b"\xff\xff\xff\xff"), "expected a frame of 1 to 100 bytes, got 4294967295");
}

#[test]
fn errors_name_what_is_wrong() {
    let error =
        |frame: &[u8]| Frame::decode(&[&[0; 4], frame].concat(), Version::NEWEST).unwrap_err().to_string();
    assert_eq!(error(b"\x63\0\0\0\0\0"), "expected a command, got the code 99");
    assert_eq!(error(b"\x04\0\0\0\0\0\0"), "expected a value for SessionInfo.session_id, got null");
    assert_eq!(error(b"\x04\0\0\0\0\0\x01\x1f"), "expected a SessionId, got the code 31");
    assert_eq!(error(b"\x07\0\0\0\0\0\0\0\x08"), "expected a step of a transaction, got the code 8");
    assert_eq!(error(b"\x02\0\0\0\0\0\0\0\x01\0\x01"), "a network of brokers is not supported");
    assert_eq!(
        error(b"\x01RabbitMQ"),
        "expected a WireFormatInfo that begins with 'ActiveMQ', got other bytes"
    );
    let other = Frame::decode(b"\0\0\0\x08\x5a\0\0\0\x09\x01ab", Version::NEWEST).unwrap();
    assert_eq!((other.command_id, other.command.name()), (9, "MessageDispatchNotification"));
}

#[test]
fn terms_are_the_lower_of_both_offers() {
    let broker = WireFormatInfo::of_broker(1000, "1");
    assert!(
        is_openwire(&encoded(&Frame::new(broker.clone()), Version::NEWEST))
            && !is_openwire(b"AMQP\0\0\x09\x01")
    );
    let terms = |version, ms, max_frame_bytes| {
        let peer = WireFormatInfo { version, max_inactivity_ms: ms, max_frame_bytes, ..broker.clone() };
        broker.negotiate(&peer).map(|it| (it.version.0, it.max_inactivity_ms, it.max_frame_bytes))
    };
    assert_eq!(terms(9, 0, 0), Ok((9, 0, 1000)));
    assert_eq!(terms(13, 50_000, 999), Ok((12, 30_000, 999)));
    assert_eq!(terms(8, 0, 0).unwrap_err().to_string(), "expected OpenWire version 9 or later, got 8");
    assert_eq!(terms(-247, 0, 0), Err(WireError::Version(-247)));
}

#[test]
fn long_text_is_cut_off_before_a_character() {
    let frame = Frame::new(ExceptionResponse {
        correlation_id: 1,
        exception: Exception::new("", "\u{e4}".repeat(40_000)),
    });
    let cut = ExceptionResponse { correlation_id: 1, exception: Exception::new("", "\u{e4}".repeat(32_767)) };
    assert_eq!(Frame::decode(&encoded(&frame, Version::NEWEST), Version::NEWEST), Ok(Frame::new(cut)));
}

#[test]
fn only_the_exact_text_of_a_message_id_is_read() {
    let id = MessageId::parse("ID:host-1-2-3:4:-1:6:70").unwrap();
    let ProducerId { connection_id, session_id, value } = &id.producer_id;
    assert_eq!(
        (&**connection_id, *session_id, *value, id.producer_sequence_id),
        ("ID:host-1-2-3:4", -1, 6, 70)
    );
    for other in ["ID:a:1:1:1-5", "1:2:3", "a:1:1:01", "a:1:1:+1", "a:1:-0:1", "a:1::1", ""] {
        assert_eq!(MessageId::parse(other), None, "{other}");
    }
}

#[test]
fn values_are_bounded_in_depth_and_by_their_bytes() {
    let nested = |depth| [b"\x0c\0\0\0\x01".repeat(depth), vec![0]].concat();
    assert!(matches!(read_stream(&nested(MAX_DEPTH)).next(), Some(Ok(Primitive::List(_)))));
    assert_eq!(Vec::from_iter(read_stream(&nested(MAX_DEPTH + 1))), [Err(WireError::TooDeep)]);
    assert_eq!(read_map(b"\x7f\xff\xff\xff\0\x01a\0").unwrap().count(), 2);
    assert_eq!(read_map(b"\xff\xff\xff\xff").unwrap().count(), 0);
}

proptest! {
    #[test]
    fn any_text_survives_modified_utf8(text in "(?s).{0,40}|[a\0\u{1f4e8}]{0,9}") {
        let mut bytes = Vec::new();
        crate::text::push_modified(&mut bytes, text.as_bytes());
        prop_assert!(bytes.iter().all(|byte| (1..0xf0).contains(byte)));
        prop_assert_eq!(crate::text::decode(&bytes), text);
    }

    #[test]
    fn changed_frame_is_refused_or_is_written_as_one_that_means_the_same(
        frame in prop::sample::select(Vec::from_iter(frames())),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut bytes = encoded(&frame, Version::NEWEST);
        for (index, byte) in changes {
            *index.get_mut(&mut bytes) = byte;
        }
        if let Ok(read) = Frame::decode(&bytes, Version::NEWEST) {
            let again = encoded(&read, Version::NEWEST);
            prop_assert_eq!(Frame::decode(&again, Version::NEWEST), Ok(read));
        }
    }
}
