//! Frames of the stream protocol, and what the broker makes of their entries.

use std::hint::black_box;

use posthouse_model::message::chunk::ChunkBuilder;
use posthouse_stream::arguments::{Properties, of_stream};
use posthouse_stream::entry::{self, Converter};
use posthouse_stream::publish::{SubEntryError, Unpacker};
use posthouse_stream::request::{Command, Request};
use posthouse_stream::wire::{Frame, Reader};

pub(crate) fn frames(input: &[u8]) {
    _ = black_box(Frame::parse(input, 1 << 10));
    store_and_deliver(input, None);
    // Without the size, which the fuzzer would have to keep right.
    let mut fields = Reader(input);
    let (Ok(key), Ok(version)) = (fields.u16(), fields.u16()) else { return };
    match Command::read(Frame { key, version, content: fields.0 }) {
        Ok(Command::Publish(publish)) => {
            assert_eq!(publish.entries().count(), publish.count());
            let mut unpacker = Unpacker::default();
            for entry in publish.entries() {
                _ = unpacker.unpack(&entry, |message| {
                    store_and_deliver(message, entry.filter_value);
                    Ok::<_, SubEntryError>(())
                });
            }
        }
        Ok(Command::Request(_, Request::Subscribe(it))) => _ = black_box(Properties::read(&it.properties)),
        Ok(Command::Request(_, Request::Create { arguments, .. })) => _ = black_box(of_stream(&arguments)),
        _ => {}
    }
}

/// Every client can read the stored headers, and the message returns unchanged.
fn store_and_deliver(message: &[u8], filter_value: Option<&[u8]>) {
    let (mut converter, mut builder) = (Converter::default(), ChunkBuilder::default());
    let read = converter.read(message, filter_value, 1);
    assert_eq!(read.as_ref().map(|(header, _)| header.check_headers()), Ok(Ok(false)));
    if let Ok((header, body)) = read {
        assert_eq!(header.body_size(), body.len() as u64);
        builder.push(0, 0, b"\0\x01s", header.payload(), body);
    }
    for record in builder.finish().records() {
        assert_eq!(crate::written(|out| entry::write(out, &record)), message);
    }
}
