use proptest::prelude::*;

use super::performatives::*;
use super::states::*;
use super::termini::*;
use super::*;
use crate::types::Descriptor;

fn encode<'a>(field: &impl Field<'a>) -> Vec<u8> {
    let mut bytes = Vec::new();
    field.write(&mut Writer::new(&mut bytes));
    bytes
}

fn samples<'a>(number: u32, text: &'a str, flag: bool, map: Pairs<'a>) -> Vec<Performative<'a>> {
    let error = Some(Error { condition: Symbol("amqp:not-found"), description: Some(Text(text)), info: map });
    let modified = Modified { delivery_failed: flag, undeliverable_here: !flag, message_annotations: map };
    let outcome = Some(Outcome::Modified(modified));
    let state = Some(State::Transactional(Transactional { txn_id: Binary(text.as_bytes()), outcome }));
    let (address, capabilities) = (flag.then_some(Text(text)), Symbols(vec!["topic", "shared"]));
    let source =
        Some(Source { address, filter: map, capabilities: capabilities.clone(), ..Source::default() });
    let target = Some(match flag {
        true => Terminus::Coordinator(Coordinator { capabilities }),
        false => Terminus::Target(Target { address, dynamic: true, ..Target::default() }),
    });
    vec![
        Performative::Open(Open { container_id: Text(text), properties: map, ..Open::default() }),
        Performative::Begin(Begin { incoming_window: number, ..Begin::default() }),
        Performative::Attach(Attach {
            name: Text(text),
            handle: number,
            source,
            target,
            ..Attach::default()
        }),
        Performative::Flow(Flow { link_credit: Some(number), drain: Flag(flag), ..Flow::default() }),
        Performative::Transfer(Transfer { handle: number, state: state.clone(), ..Transfer::default() }),
        Performative::Disposition(Disposition { first: number, state, ..Disposition::default() }),
        Performative::Detach(Detach { handle: number, closed: flag, error: error.clone() }),
        Performative::End(End { error }),
        Performative::Close(Close { error: None }),
    ]
}

proptest! {
    #[test]
    fn performatives_are_read_as_they_were_written(number: u32, text in ".{0,300}", flag: bool) {
        let map = OwnedMap::new(|map| _ = map.symbol("key").string(&text));
        for performative in samples(number, &text, flag, map.pairs()) {
            let bytes = [encode(&performative), b"payload".to_vec()].concat();
            prop_assert_eq!(Performative::parse(&bytes), Ok((performative, &b"payload"[..])));
        }
    }

    #[test]
    fn a_damaged_performative_is_refused_or_can_be_sent_back(at: prop::sample::Index, byte: u8, flag: bool) {
        let map = OwnedMap::new(|map| _ = map.symbol("key").list(|list| _ = list.uint(1)));
        for performative in samples(300, "name", flag, map.pairs()) {
            let mut bytes = encode(&performative);
            *at.get_mut(&mut bytes) = byte;
            if let Ok((read, _)) = Performative::parse(&bytes) {
                let again = encode(&read);
                prop_assert_eq!(encode(&Performative::parse(&again).unwrap().0), again);
            }
        }
    }
}

#[test]
fn a_transfer_has_the_bytes_of_the_specification() {
    let (delivery_id, delivery_tag) = (Some(1), Some(Binary(b"t")));
    let transfer = Transfer { delivery_id, delivery_tag, message_format: Some(0), ..Transfer::default() };
    let bytes = [0x00, 0x53, 0x14, 0xc0, 9, 5, 0x43, 0x52, 1, 0xa0, 1, b't', 0x43, 0x42];
    assert_eq!(encode(&transfer), bytes);
    assert_eq!(Transfer::parse_usual(&bytes), Some((transfer, &[][..])));
}

#[test]
fn a_descriptor_may_be_a_symbol_and_an_error_names_its_field() {
    let mut bytes = Vec::new();
    Writer::new(&mut bytes)
        .descriptor(Descriptor::Name("amqp:detach:list"))
        .list(|list| _ = list.string("1"));
    let error = Performative::parse(&bytes).unwrap_err();
    assert_eq!(error.to_string(), "expected uint for handle of amqp:detach:list, got string");
}

#[test]
fn symbols_are_counted_before_they_are_collected() {
    let symbols = |count| encode(&Coordinator { capabilities: Symbols(vec![""; count]) });
    assert!(Coordinator::decode(&symbols(MAX_SYMBOLS), "target").is_ok());
    assert!(Coordinator::decode(&symbols(MAX_SYMBOLS + 1), "target").is_err());
}
