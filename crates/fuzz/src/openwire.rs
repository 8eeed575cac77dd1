//! Frames of OpenWire, and what the broker makes of their messages.

use posthouse_amqp10::message::Reader;
use posthouse_model::message::chunk::ChunkBuilder;
use posthouse_model::message::props::HeaderView;
use posthouse_openwire::convert::{ConvertError, Converter, Outgoing};
use posthouse_openwire::{Command, Frame, Message, MessageDispatch, Version};

use crate::written;

const BODY_BYTES_MAX: usize = 1 << 16;

pub(crate) fn frames_and_messages(input: &[u8]) {
    // Messages of other protocols: a content header of AMQP 0-9-1, and a message of AMQP 1.0.
    if HeaderView::parse(input).is_ok_and(|header| header.check_headers().is_ok() && header.body_size() == 0)
    {
        deliver(input, b"", |_| {});
    }
    if let Ok(incoming) = Reader::default().read(input, 0) {
        deliver(incoming.header.payload(), incoming.body, |_| {});
    }
    for version in [Version::OLDEST, Version::NEWEST] {
        let Ok(frame) = Frame::decode(input, version) else { continue };
        let again = written(|out| frame.encode(version, out));
        assert!(Frame::decode(&again, version).is_ok());
        let (Command::Message(sent), mut converter) = (frame.command, Converter::default()) else { continue };
        let Ok(incoming) = converter.incoming(&sent, &[], BODY_BYTES_MAX, 0) else { continue };
        assert!(incoming.header.check_headers().is_ok());
        deliver(incoming.header.payload(), incoming.body, |got| assert_eq!(got.kind, sent.kind));
    }
}

/// The delivery is one frame, whose properties and body are well formed.
fn deliver(header: &[u8], body: &[u8], check: impl Fn(&Message<'_>)) {
    let (mut builder, mut converter) = (ChunkBuilder::default(), Converter::default());
    builder.push(0, 0, b"\0\x01q", header, body);
    let chunk = builder.finish();
    for record in chunk.records() {
        let message = converter.outgoing(&record, Outgoing::default());
        check(&message);
        let refusal = Converter::default().incoming(&message, &[], usize::MAX, 0).err();
        assert!(matches!(refusal, None | Some(ConvertError::Metadata(_))), "{refusal:?}");
        let frame = Frame::new(MessageDispatch { message: Some(message), ..MessageDispatch::default() });
        assert!(Frame::decode(&written(|out| frame.encode(Version::NEWEST, out)), Version::NEWEST).is_ok());
    }
}
