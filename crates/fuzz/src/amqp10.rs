//! What clients of AMQP 1.0 send. The input is tried as a frame, as its body, as a message and as an address.

use std::hint::black_box;

use posthouse_amqp10::address::{Address, Hint};
use posthouse_amqp10::composites::performatives::Performative;
use posthouse_amqp10::composites::{Field, sasl};
use posthouse_amqp10::filters::Filters;
use posthouse_amqp10::frame::{self, Kind};
use posthouse_amqp10::management::{Envelope, Request};
use posthouse_amqp10::message;
use posthouse_amqp10::tables;
use posthouse_amqp10::types::Writer;

use crate::written;

pub(crate) fn frames_and_messages(input: &[u8]) {
    let _ = black_box((frame::next(input, Kind::Amqp, 1 << 17), sasl::Init::decode(input, "")));
    if let Ok((performative, _)) = Performative::parse(input) {
        let bytes = written(|out| performative.write(&mut Writer::new(out)));
        let (again, _) = Performative::parse(&bytes).expect("a performative that was written here");
        assert_eq!(written(|out| again.write(&mut Writer::new(out))), bytes);
        if let Performative::Attach(attach) = performative {
            let filters = attach.source.map(|source| Filters::read(source.filter));
            black_box((filters, tables::read_lossy(attach.properties)));
        }
    }
    message::fuzzing::message(input);
    if let Ok(Envelope { method, path, body, .. }) = Envelope::parse(input) {
        let _ = black_box(Request::parse(method, path, body));
    }
    let _ = black_box(Address::parse(&String::from_utf8_lossy(input), Hint::None));
}
