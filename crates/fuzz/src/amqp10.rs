//! What clients of AMQP 1.0 send. The input is tried as a frame, as its body, as a message, as an address and
//! as the filters of a source.

use std::hint::black_box;

use posthouse_amqp10::address::{self, Address, Hint};
use posthouse_amqp10::client;
use posthouse_amqp10::composites::performatives::Performative;
use posthouse_amqp10::composites::{Field, OwnedMap, sasl};
use posthouse_amqp10::filters::{Filters, Rules};
use posthouse_amqp10::frame::{self, Kind};
use posthouse_amqp10::management::{Envelope, Request};
use posthouse_amqp10::message;
use posthouse_amqp10::tables;
use posthouse_amqp10::types::{Pairs, Reader, Value, Writer};
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::text::selector::{Dialect, Selector};

use crate::written;

pub(crate) fn frames_and_messages(input: &[u8]) {
    let _ = black_box((frame::next(input, Kind::Amqp, 1 << 17), sasl::Init::decode(input, "")));
    if let Ok((performative, _)) = Performative::parse(input) {
        let bytes = written(|out| performative.write(&mut Writer::new(out)));
        let (again, _) = Performative::parse(&bytes).expect("a performative that was written here");
        assert_eq!(written(|out| again.write(&mut Writer::new(out))), bytes);
        if let Performative::Attach(attach) = performative {
            attach.source.inspect(|source| filters(source.filter));
            black_box(tables::read_lossy(attach.properties));
        }
    }
    message::fuzzing::message(input);
    client::fuzzing::server_frames(input);
    forwarded(input);
    if let Ok(Envelope { method, path, body, .. }) = Envelope::parse(input) {
        let _ = black_box(Request::parse(method, path, body));
    }
    if let Ok(set @ Value::Map(pairs)) = Reader::new(input).value()
        && set.check().is_ok()
    {
        filters(pairs);
    }
    if let Ok(text) = str::from_utf8(input) {
        addresses(text);
        filters(OwnedMap::new(|set| _ = set.symbol("amqp:sql-filter").string(text)).pairs());
    }
}

fn filters(set: Pairs<'_>) {
    if let Some(selector) = Filters::read(set, Rules::Amqp).ok().and_then(|filters| filters.selector()) {
        let _ = black_box(Selector::parse_as(&selector, Dialect::Jms));
    }
}

fn addresses(text: &str) {
    black_box([Hint::None, Hint::Queue, Hint::Topic].map(|hint| Address::parse(text, hint).is_ok()));
    black_box(address::binding_key(text));
    if address::check_name(text).is_ok() {
        assert_eq!(
            Address::parse(&address::of_queue(text), Hint::None).ok(),
            Some(Address::Queue(text.into()))
        );
    }
}

/// A shovel's changes leave the body and the footer as they are.
fn forwarded(input: &[u8]) {
    let table = || FieldTable(vec![("subject".to_owned(), FieldValue::string("new"))]);
    let changes = message::Changes {
        properties: table(),
        application_properties: table(),
        annotations: table(),
        dropped: vec!["x-delay"],
    };
    if let (Ok(changed), Ok(before)) = (changes.apply(input, 0), message::Sections::parse(input)) {
        assert!(changed.ends_with(&[before.body, before.footer].concat()));
    }
}
