//! Generated messages, whole and damaged.

use posthouse_model::message::section as record_section;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::*;

fn encoded(write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut Writer::new(&mut bytes));
    bytes
}

/// The encoding of any value, not always the shortest.
fn any_value() -> impl Strategy<Value = Vec<u8>> {
    let fixed =
        [(0x40, 0), (0x41, 0), (0x43, 0), (0x50, 1), (0x61, 2), (0x70, 4), (0x74, 4), (0x80, 8), (0x83, 8)];
    let simple = prop_oneof![
        (prop::sample::select(fixed.to_vec()), any::<[u8; 8]>()).prop_map(|((format, size), bytes)| [
            &[format][..],
            &bytes[..size]
        ]
        .concat()),
        any::<[u8; 16]>().prop_map(|uuid| encoded(|out| _ = out.value(Value::Uuid(uuid)))),
        ".{0,100}".prop_map(|text| encoded(|out| _ = out.string(&text))),
        "[a-z]{0,3}".prop_map(|text| [&[0xb3, 0, 0, 0, text.len() as u8], text.as_bytes()].concat()),
        vec(any::<u8>(), 0..300).prop_map(|bytes| encoded(|out| _ = out.binary(&bytes))),
    ];
    simple.prop_recursive(3, 12, 4, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(|items| any_list(&items)),
            any_map(inner.clone()),
            inner.prop_map(|value| [&b"\0\x53\x01"[..], &value].concat()),
        ]
    })
}

fn any_list(items: &[Vec<u8>]) -> Vec<u8> {
    encoded(|out| _ = out.list(|list| items.iter().for_each(|item| _ = list.encoded(1, item))))
}

fn any_map(values: impl Strategy<Value = Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let name =
        "(x-)?[a-c]|x-(cc|delay|exchange|death|basic-type|opt-delivery-(time|delay)|message-(id|group))|B?CC";
    vec((name, values), 0..5).prop_map(|entries| {
        encoded(|out| {
            _ = out.map(|map| entries.iter().for_each(|(name, it)| _ = map.symbol(name).encoded(1, it)))
        })
    })
}

/// The sections before the bare message, and the others.
fn any_message() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
    let described = |code: u8| move |value: Vec<u8>| [&[0, 0x53, code][..], &value].concat();
    let map =
        |code| option::of(any_map(any_value()).prop_map(described(code))).prop_map(Option::unwrap_or_default);
    let header = (any::<bool>(), any::<u8>(), any::<u32>()).prop_map(|(durable, priority, ttl)| {
        list(0x70, &[Value::Bool(durable), Value::Ubyte(priority), Value::Uint(ttl)])
    });
    let fields = vec((prop::sample::select(vec![0, 2, 3, 4, 5, 6, 10]), "(/queues/)?.{0,90}"), 0..4)
        .prop_map(|given| {
            properties(
                &given.iter().map(|(position, text)| (*position, Value::String(text))).collect::<Vec<_>>(),
            )
        });
    let named = |bytes: Vec<u8>| {
        encoded(|out| _ = out.descriptor(Descriptor::Name("amqp:data:binary")).binary(&bytes))
    };
    let bytes = || vec(any::<u8>(), 0..300);
    let sequence = vec(any_value(), 0..3).prop_map(|items| any_list(&items)).prop_map(described(0x76));
    let body = prop_oneof![
        vec(prop_oneof![bytes().prop_map(|bytes| data(&bytes)), bytes().prop_map(named)], 0..4)
            .prop_map(|it| it.concat()),
        vec(sequence, 1..3).prop_map(|sections| sections.concat()),
        any_value().prop_map(described(0x77)),
    ];
    (header, map(0x71), map(0x72), option::of(fields), map(0x74), body, map(0x78)).prop_map(
        |(header, hop, annotations, fields, application, body, footer)| {
            (
                [header, hop, annotations].concat(),
                [fields.unwrap_or_default(), application, body, footer].concat(),
            )
        },
    )
}

proptest! {
    #[test]
    fn bare_message_and_footer_return_unchanged((before, lasting) in any_message()) {
        let sent = [before, lasting.clone()];
        let payload = deliver(0, &stored(&sent), Delivery::default());
        let received = Sections::parse(&payload).unwrap();
        prop_assert_eq!([received.prefix, received.body, received.footer].concat(), lasting);
        prop_assert_eq!(received.header, Sections::parse(&sent.concat()).unwrap().header);
        // A consumer that publishes what it has received adds nothing by that.
        let again = deliver(0, &stored(std::slice::from_ref(&payload)), Delivery::default());
        prop_assert_eq!(shown(&again)[2..].to_vec(), shown(&payload)[2..].to_vec());
        prop_assert_eq!(Sections::parse(&again).unwrap().annotations.len(), received.annotations.len());
    }

    #[test]
    fn body_survives_a_hop_through_another_protocol((before, lasting) in any_message()) {
        let (header, body) = stored(&[before, lasting]);
        let plain = (record_section::without(&header).into_owned(), body);
        prop_assert_eq!(stored(&[deliver(0, &plain, Delivery::default())]).1, plain.1);
    }

    #[test]
    fn damage_is_refused_or_harmless(
        (before, lasting) in any_message(),
        changes in vec(any::<(prop::sample::Index, u8)>(), 0..4),
    ) {
        let sent = [before, lasting];
        for mut bytes in [sent.concat(), stored(&sent).0] {
            changes.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
            fuzzing::message(&bytes);
        }
    }
}
