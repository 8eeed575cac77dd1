//! What the broker and other protocols see of a published message.

use super::*;

#[test]
fn stored_bytes_are_fixed() {
    let footer = section(0x78, |out| _ = out.map(|_| {}));
    let message = [annotations(&[("a", Value::Null)]), list(0x73, &[]), data(b"b"), data(b"cd"), footer];
    let expected = [
        &b"\xff\x3c\0\0\0\0\0\0\0\0\0\x03\0\0"[..],
        b"\x01\0\0\0\x05amqp1",
        b"\x10\0\0\0\x0c\0\0\0\0\0\0\0\x01\xa3\x01a\x40",
        b"\x12\0\0\0\x14\x05\0\0\0\x01\0\x53\x75\xa0\x01\x05\0\0\0\x02\0\x53\x75\xa0\x02",
        b"\x11\0\0\0\x04\0\x53\x73\x45",
        b"\x13\0\0\0\x06\0\x53\x78\xc1\x01\0",
    ];
    assert_eq!(stored(&message), (expected.concat(), b"bcd".to_vec()));
}

#[test]
fn header_and_properties_become_properties() {
    let header = list(0x70, &[Value::Bool(true), Value::Ubyte(7), Value::Uint(60_000)]);
    let fields = [
        Value::Ulong(u64::MAX),
        Value::Binary(b"ann"),
        Value::String("/queues/to"),
        Value::String("subject"),
        Value::String("/queues/a%2Fb"),
        Value::Uuid(*b"\x01\x23\x45\x67\x89\xab\xcd\xef\0\0\0\0\0\0\0\xff"),
        Value::Symbol("text/plain"),
        Value::Symbol("gzip"),
        Value::Timestamp(0),
        Value::Timestamp(5_999),
        Value::String("group"),
    ];
    let message =
        [header, annotations(&[("x-opt-jms-dest", Value::Byte(1))]), list(0x73, &fields), data(b"b")];
    let expected = Basic {
        content_type: text("text/plain"),
        content_encoding: text("gzip"),
        headers: table(&[
            ("x-message-group", FieldValue::string("group")),
            ("x-opt-jms-dest", FieldValue::I8(1)),
        ]),
        delivery_mode: Some(2),
        priority: Some(7),
        correlation_id: text("urn:uuid:01234567-89ab-cdef-0000-0000000000ff"),
        reply_to: text("a/b"),
        expiration: text("60000"),
        message_id: text("18446744073709551615"),
        timestamp: Some(5),
        message_type: text("subject"),
        user_id: text("ann"),
        app_id: text("group"),
        cluster_id: None,
    };
    assert_eq!(view(&message), expected);
    let (payload, mut reader) = (message.concat(), Reader::default());
    let Incoming { to, subject, jms_destination, user_id, .. } = reader.read(&payload, 0).unwrap();
    assert_eq!((to, subject, jms_destination), (Some("/queues/to"), Some("subject"), Some(1)));
    assert_eq!(user_id, Some(&b"ann"[..]));
}

#[test]
fn what_no_property_can_hold_becomes_a_header() {
    let long = "l".repeat(256);
    let reply_to = Value::String("/exchanges/amq.topic/a.b%20c");
    let given =
        [(0, Value::Binary(b"\0")), (3, Value::String(&long)), (4, reply_to), (5, Value::String(&long))];
    let headers = table(&[
        ("x-message-id", FieldValue::Bytes(vec![0])),
        ("x-correlation-id", FieldValue::string(&long)),
        ("x-reply-to-topic", FieldValue::string("a.b c")),
        ("JMSType", FieldValue::string(&long)),
    ]);
    let reply_to = text("/exchanges/amq.topic/a.b%20c");
    assert_eq!(view(&[properties(&given)]), Basic { headers, reply_to, ..Basic::default() });
}

#[test]
fn message_of_jms_has_its_default_priority_and_exact_time() {
    let message = [
        annotations(&[("x-opt-jms-msg-type", Value::Byte(2))]),
        properties(&[(3, Value::String("order")), (9, Value::Timestamp(1_234))]),
        value(Value::Map(types::Pairs::EMPTY)),
    ];
    let headers = table(&[
        ("x-opt-jms-msg-type", FieldValue::I8(2)),
        ("JMSTimestamp", FieldValue::I64(1_234)),
        ("JMSType", FieldValue::string("order")),
    ]);
    let (priority, timestamp, message_type) = (Some(4), Some(1), text("amqp-1.0"));
    assert_eq!(view(&message), Basic { headers, priority, timestamp, message_type, ..Basic::default() });
}

#[test]
fn message_expires_at_the_first_of_its_two_times() {
    let now = NOW_MS as i64;
    for (ttl, end, expected) in [
        (Value::Null, Value::Null, None),
        (Value::Null, Value::Timestamp(0), None),
        (Value::Uint(0), Value::Null, Some("0")),
        (Value::Null, Value::Timestamp(now + 70), Some("70")),
        (Value::Uint(50), Value::Timestamp(now + 70), Some("50")),
        (Value::Uint(90), Value::Timestamp(now + 70), Some("70")),
        (Value::Uint(90), Value::Timestamp(now - 1), Some("0")),
        (Value::Null, Value::Timestamp(i64::MAX), Some("315360000000")),
    ] {
        let message = [list(0x70, &[Value::Null, Value::Null, ttl]), properties(&[(8, end)])];
        assert_eq!(view(&message).expiration.as_deref(), expected, "{ttl:?} {end:?}");
    }
}

#[test]
fn delivery_time_and_delay_become_one_header() {
    let (time, delay) = ("x-opt-delivery-time", "x-opt-delivery-delay");
    for (given, expected) in [
        (&[(time, Value::Long(7))][..], Some(7)),
        (&[(time, Value::Timestamp(7))], Some(7)),
        (&[(time, Value::Uint(7))], Some(7)),
        (&[(delay, Value::Int(7))], Some(NOW_MS as i64 + 7)),
        (&[(delay, Value::Ulong(u64::MAX))], Some(i64::MAX)),
        (&[(delay, Value::Long(9)), (time, Value::Long(7))], Some(7)),
        (&[(delay, Value::Long(0))], None),
    ] {
        let headers = view(&[annotations(given)]).headers.unwrap();
        assert_eq!(headers.get(time), expected.map(FieldValue::I64).as_ref(), "{given:?}");
    }
}

#[test]
fn annotations_and_application_properties_become_headers() {
    let mut keys = Vec::new();
    Writer::new(&mut keys).symbols(&["k"]);
    let keys = types::Reader::new(&keys).value().unwrap();
    let long = "n".repeat(256);
    let message = [
        annotations(&[
            ("x-cc", keys),
            ("x-basic-type", Value::String("t")),
            ("other", Value::Null),
            ("x-exchange", Value::String("forged")),
            ("x-both", Value::Ulong(1)),
        ]),
        application(&[
            ("x-both", Value::Null),
            ("BCC", keys),
            (&long, Value::Null),
            ("time", Value::Timestamp(2_500)),
            ("letter", Value::Char('\u{e4}')),
            ("small", Value::Ushort(3)),
        ]),
    ];
    let headers = table(&[
        ("CC", FieldValue::Array(vec![FieldValue::string("k")])),
        ("x-both", FieldValue::I64(1)),
        ("time", FieldValue::Timestamp(2)),
        ("letter", FieldValue::string("\u{e4}")),
        ("small", FieldValue::U16(3)),
    ]);
    assert_eq!(view(&message), Basic { headers, message_type: text("t"), ..Basic::default() });
}

#[test]
fn only_data_and_strings_are_plain_bodies() {
    let sequence = [list(0x76, &[Value::Int(1)]), list(0x76, &[])];
    for (sections, plain) in [
        (vec![data(b"ab")], Some(&b"ab"[..])),
        (vec![data(b"a"), data(b""), data(b"b")], Some(b"ab")),
        (vec![value(Value::String("ab"))], Some(b"ab")),
        (vec![list(0x70, &[])], Some(b"")),
        (vec![value(Value::Null)], None),
        (vec![value(Value::Binary(b"ab"))], None),
        (sequence.to_vec(), None),
    ] {
        let expected = (plain.map_or(sections.concat(), <[u8]>::to_vec), plain.is_none());
        let is_encoded = view(&sections).message_type == text("amqp-1.0");
        assert_eq!((stored(&sections).1, is_encoded), expected);
    }
}

#[test]
fn refusal_names_the_cause() {
    let mut deep = vec![0x45];
    for _ in 0..types::MAX_DEPTH {
        deep = [&[0xc0, deep.len() as u8 + 1, 1][..], &deep].concat();
    }
    let deep = types::Reader::new(&deep).value().unwrap();
    let nulls = [&b"\xf0\0\0\x17\x75\0\0\x07\xd0\xe0"[..], &b"\x02\xff\x40".repeat(2000)].concat();
    let nulls = types::Reader::new(&nulls).value().unwrap();
    let large = vec![0; MAX_METADATA_BYTES];
    for (sections, expected) in [
        (vec![], "expected a message section, got no bytes"),
        (vec![b"\xa1\0".to_vec()], "expected a described value for a message section, got string"),
        (vec![list(0x79, &[])], "expected a message section, got the descriptor 0x79"),
        (
            vec![data(b""), list(0x73, &[])],
            "the section amqp:properties:list must not follow amqp:data:binary",
        ),
        (
            vec![data(b""), value(Value::Null)],
            "the section amqp:amqp-value:* must not follow amqp:data:binary",
        ),
        (vec![value(Value::Null); 2], "the section amqp:amqp-value:* must not follow amqp:amqp-value:*"),
        (vec![data(b"abc")[..6].to_vec()], "a value needs 3 bytes, but 1 are left"),
        (vec![list(0x70, &[Value::Uint(1)])], "expected boolean for durable, got uint"),
        (
            vec![properties(&[(1, Value::Binary(&[1; 256]))])],
            "expected a user-id of at most 255 bytes, got 256",
        ),
        (vec![annotations(&[("a", deep)])], "values are nested more than 32 deep"),
        (
            vec![application(&[("a", Value::Binary(&large))])],
            "expected at most 262144 bytes of annotations and",
        ),
        (vec![application(&[("a", nulls)])], "expected at most 262144 bytes of annotations and"),
        (vec![data(b""); 60_000], "expected at most 262144 bytes of annotations and"),
    ] {
        let error = Reader::default().read(&sections.concat(), 0).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
    assert_eq!(stored(&[data(&large), data(&large)]).1.len(), 2 * large.len());
}

#[test]
fn value_of_a_request_is_read_in_place() {
    assert_eq!(Sections::parse(&value(Value::Int(5))).unwrap().value(), Ok(Value::Int(5)));
    let error = Sections::parse(&data(b"")).unwrap().value().unwrap_err();
    assert_eq!(error.to_string(), "expected amqp-value for the body, got another section");
}
