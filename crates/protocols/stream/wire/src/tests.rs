use std::io::Write;

use posthouse_model::args::streams::StreamOffset;
use posthouse_model::field::FieldValue;
use posthouse_model::field::raw_table::RawValue;
use posthouse_model::message::chunk::ChunkBuilder;
use posthouse_model::message::props::{HeaderView, Properties as Basic};
use posthouse_model::message::section;
use proptest::prelude::*;

use crate::arguments::{ArgumentError, Properties, of_stream};
use crate::chunk::{Chunk, Delivered, Terms};
use crate::entry::{self, Converter};
use crate::group::{Group, Turn};
use crate::publish::{SubEntryError, Unpacker};
use crate::request::Command;
use crate::wire::{Frame, Writer};
use crate::{Code, FrameError, key, response};

fn frame(key: u16, fill: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    fill(&mut Writer::new(&mut bytes, key));
    bytes
}

fn read(bytes: &[u8]) -> Result<Command<'_>, FrameError> {
    Command::read(Frame::parse(bytes, 1 << 20)?.unwrap())
}

fn frames(mut bytes: &[u8]) -> Vec<Frame<'_>> {
    let next = || Frame::parse(bytes, u32::MAX).unwrap().inspect(|frame| bytes = &bytes[frame.bytes()..]);
    std::iter::from_fn(next).collect()
}

/// Returns the stored header and body of a message, and what a subscription gets.
fn stored(message: &[u8], filter_value: Option<&[u8]>) -> (Vec<u8>, Vec<u8>, Vec<u8>) {
    let (mut converter, mut records, mut out) = (Converter::default(), ChunkBuilder::default(), Vec::new());
    let (header, body) = converter.read(message, filter_value, 0).unwrap();
    records.push(0, 0, b"\0\x01s", header.payload(), body);
    entry::write(&mut out, &records.finish().record_at(0).unwrap());
    (header.payload().to_vec(), body.to_vec(), out)
}

/// A header section, a delivery annotation, an annotation of the broker, a message id, an application property, two
/// data sections and a footer.
const SECTIONS: [&[u8]; 8] = [
    b"\0\x53\x70\xc0\x02\x01\x41",
    b"\0\x53\x71\xc1\x05\x02\xa3\x01d\x41",
    b"\0\x53\x72\xc1\x10\x02\xa3\x0ax-exchange\xa1\x01e",
    b"\0\x53\x73\xc0\x04\x01\xa1\x01i",
    b"\0\x53\x74\xc1\x05\x02\xa1\x01k\x41",
    b"\0\x53\x75\xa0\x02bo",
    b"\0\x53\x75\xb0\0\0\0\x02dy",
    b"\0\x53\x78\xc1\x01\0",
];

#[test]
fn every_choice_of_sections_returns_unchanged_and_has_its_filter_value() {
    for choice in 0..=u8::MAX {
        let chosen = SECTIONS.iter().enumerate().filter(|(bit, _)| choice >> bit & 1 == 1);
        let message: Vec<u8> = chosen.flat_map(|(_, section)| section.to_vec()).collect();
        for filter_value in [None, Some(&b"\xffv"[..])] {
            let (header, body, delivered) = stored(&message, filter_value);
            assert_eq!(delivered, message, "{choice:#b}");
            assert_eq!(body, [&b""[..], b"bo", b"dy", b"body"][usize::from(choice >> 5 & 3)], "{choice:#b}");
            let headers = HeaderView::parse(&header).unwrap().headers();
            let found = headers.and_then(|headers| headers.get(b"x-stream-filter-value"));
            assert_eq!(found, filter_value.map(RawValue::LongStr), "{choice:#b}");
        }
    }
}

#[test]
fn stored_bytes_of_plain_and_raw_entries_are_fixed() {
    let plain = b"\xff\x3c\0\0\0\0\0\0\0\0\0\x02\0\0\x01\0\0\0\x06stream";
    assert_eq!(stored(SECTIONS[5], None).0, plain);
    assert_eq!(stored(b"no", None), ([plain, &b"\x10\0\0\0\0"[..]].concat(), b"no".to_vec(), b"no".to_vec()));
}

const OF_ANN: &[u8] = b"\0\x53\x73\xc0\x07\x02\x40\xa0\x03ann";

#[test]
fn raw_entry_has_the_user_id_that_a_lenient_consumer_would_see() {
    let check = |parts: &[&[u8]], user: Option<&str>| {
        for filter_value in [None, Some(&b"v"[..])] {
            let (header, body, delivered) = stored(&parts.concat(), filter_value);
            assert_eq!(HeaderView::parse(&header).unwrap().user_id(), user.map(str::as_bytes));
            assert!(body == parts.concat() && delivered == body);
        }
    };
    check(&[OF_ANN, SECTIONS[2]], Some("ann"));
    check(&[SECTIONS[3], SECTIONS[5], OF_ANN], Some("ann"));
    check(
        &[OF_ANN, b"\0\x53\x74\xd1\0\x04\0\x0c\0\0\0\x02\xa1\x01k\xb0\0\x04\0\0", &vec![0; 256 << 10]],
        Some("ann"),
    );
    check(&[b"\0\xa3\x14amqp:properties:list\xd0\0\0\0\0\0\0\0\x02\x40\xa1\x03ann"], Some("ann"));
    check(&[b"???\x40", OF_ANN], Some("ann"));
    // The size of the footer includes the properties, and its count does not.
    check(&[SECTIONS[5], b"\0\x53\x78\xc1\x13\x02\x40\xe0\x03\x01\x50\0", OF_ANN], Some("ann"));
    check(&[b"??", &OF_ANN[2..]], Some("ann"));
    check(&[OF_ANN, &OF_ANN[..9], b"bob"], Some(""));
    check(&[&OF_ANN[..7], b"\xb0\0\0\x01\0", &[b'a'; 256]], Some(""));
    check(&[SECTIONS[3], SECTIONS[2], b"\0\x53\x75\xa0\x0c", OF_ANN], None);
    check(&[b"raw format", OF_ANN], None);
}

#[test]
fn imported_raw_entry_cannot_name_an_unchecked_user() {
    let message = [OF_ANN, b"?"].concat();
    for (exported, is_edited) in [(&message[..], false), (&[b'?'; 13], true)] {
        let header = section::as_imported(HeaderView::parse(&stored(exported, None).0).unwrap());
        let (mut records, mut out) = (ChunkBuilder::default(), Vec::new());
        records.push(0, 0, b"\0\x01s", &header, &message);
        entry::write(&mut out, &records.finish().record_at(0).unwrap());
        assert_eq!(entry::lone_data(&out), is_edited.then_some(&message[..]));
    }
}

proptest! {
    #[test]
    fn damaged_message_returns_unchanged(at in 0..70usize, byte: u8, length in 0..90usize) {
        let mut message = SECTIONS.concat();
        message[at] = byte;
        message.truncate(length);
        prop_assert_eq!(stored(&message, None).2, message);
    }

    #[test]
    fn any_content_is_read_or_refused(key in 0..33u16, content in prop::collection::vec(0..4u8, 0..40)) {
        if let Ok(Command::Publish(publish)) = read(&frame(key, |fields| _ = fields.raw(&content))) {
            prop_assert_eq!(publish.entries().count(), publish.count());
        }
    }
}

#[test]
fn malformed_frames_are_refused_before_anything_is_allocated() {
    let too_large = Frame::parse(&[0, 0, 1, 1], 256).unwrap_err();
    assert_eq!(
        (too_large.code(), Frame::parse(&[0, 0, 1, 0], 256).unwrap().is_none()),
        (Code::FrameTooLarge, true)
    );
    let many = frame(key::METADATA, |fields| _ = fields.u32(1).u32(u32::MAX));
    assert_eq!(read(&many), Err(FrameError::TooMany { count: u32::MAX, max: 10_000 }));
    let counted = frame(key::PUBLISH, |fields| _ = fields.u8(1).u32(u32::MAX).u64(1).bytes(b"m"));
    assert_eq!(read(&counted), Err(FrameError::Short("a number")));
    let longer = frame(key::PUBLISH, |fields| _ = fields.u8(1).u32(0).u8(0));
    assert_eq!(read(&longer), Err(FrameError::Invalid("the end of the frame")));
    assert_eq!(read(&frame(99, |_| ())), Err(FrameError::Unknown { key: 99, version: 1 }));
    assert_eq!(read(&[0, 0, 0, 4, 0, 23, 0, 2]), Err(FrameError::Unknown { key: 23, version: 2 }));
}

#[test]
fn answer_to_consumer_update_may_have_no_offset_or_a_needless_one() {
    let updated =
        |kind| frame(key::CONSUMER_UPDATE | key::RESPONSE, |it| _ = it.u32(7).u16(1).u16(kind).u64(u64::MAX));
    for (kind, start) in [(0, None), (3, Some(StreamOffset::Next)), (5, Some(StreamOffset::Since(0)))] {
        assert_eq!(read(&updated(kind)), Ok(Command::ConsumerUpdated { correlation: 7, start }));
    }
}

/// Unpacks a frame that has a sub-entry so many times.
fn unpacked(
    times: u32,
    (first, count, stated): (u8, u16, u32),
    data: &[u8],
) -> Result<Vec<Vec<u8>>, SubEntryError> {
    let bytes = frame(key::PUBLISH, |fields| {
        fields.u8(0).u32(times);
        (0..times).for_each(|_| _ = fields.u64(1).u8(first).u16(count).u32(stated).bytes(data));
    });
    let Ok(Command::Publish(publish)) = read(&bytes) else { panic!("no Publish") };
    let (mut unpacker, mut messages) = (Unpacker::up_to(32 << 20), Vec::new());
    for entry in publish.entries() {
        unpacker.unpack(&entry, |message| {
            messages.push(message.to_vec());
            Ok::<_, SubEntryError>(())
        })?;
    }
    Ok(messages)
}

#[test]
fn sub_entries_must_be_what_they_state_and_are_bounded_together() {
    let plain = b"\0\0\0\x01a\0\0\0\0";
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(plain).unwrap();
    let (gzip, both) = (gzip.finish().unwrap(), Ok(vec![b"a".to_vec(), Vec::new()]));
    assert_eq!(unpacked(1, (0x80, 2, 9), plain), both);
    assert_eq!(unpacked(1, (0x90, 2, 9), &gzip), both);
    assert!(matches!(unpacked(1, (0x90, 2, 8), &gzip), Err(SubEntryError::Damaged(_))));
    for count in [1, 3] {
        assert_eq!(unpacked(1, (0x90, count, 9), &gzip), Err(SubEntryError::Count(count)));
    }
    assert_eq!(unpacked(1, (0x80, 0, 0), b""), Err(SubEntryError::Count(0)));
    assert_eq!(unpacked(1, (0xf0, 2, 9), plain), Err(SubEntryError::UnknownCompression(7)));
    assert_eq!(unpacked(1, (0x90, 2, 20 << 20), &gzip), both);
    assert_eq!(unpacked(2, (0x90, 2, 20 << 20), &gzip), Err(SubEntryError::TooLarge(32 << 20)));
}

/// Returns the first offset and the count of each chunk, for messages with an offset, a time and a size.
fn chunks(messages: &[(u64, u64, usize)], frame_max: u32) -> Vec<(u64, u16)> {
    let (mut records, mut out) = (ChunkBuilder::default(), Vec::new());
    for &(_, time_ms, size) in messages {
        let (header, body, _) = stored(&vec![1; size], None);
        records.push(0, time_ms, b"\0\x01s", &header, &body);
    }
    let records = records.finish();
    let mut left = messages.iter().map(|message| message.0).zip(records.records()).peekable();
    while left.peek().is_some() {
        let mut chunk =
            Chunk::new(&mut out, Terms { subscription: 1, last_offset: Some(9), epoch: 1, frame_max });
        while left.next_if(|(offset, record)| chunk.push(&mut out, *offset, record)).is_some() {}
        chunk.finish(&mut out);
    }
    let read = frames(&out).into_iter().map(|frame| Delivered::read(frame).unwrap());
    read.map(|chunk| (chunk.first_offset, chunk.count)).collect()
}

#[test]
fn chunk_ends_at_a_gap_a_pause_the_frame_limit_and_its_highest_count() {
    assert_eq!(
        chunks(&[(3, 0, 1), (4, 999, 1), (6, 999, 1), (7, 1_999, 1)], 1_000),
        [(3, 2), (6, 1), (7, 1)]
    );
    let sizes = [(0, 0, 10), (1, 0, 10), (2, 0, 500), (3, 0, 10), (4, 0, 11)];
    assert_eq!(chunks(&sizes, 17 + 48 + 28), [(0, 2), (2, 1), (3, 1), (4, 1)]);
    let many = Vec::from_iter((0..65_536).map(|offset| (offset, 0, 0)));
    assert_eq!(chunks(&many, 1 << 20), [(0, 65_535), (65_535, 1)]);
}

#[test]
fn message_of_another_protocol_is_delivered_as_amqp_1_0_with_its_route() {
    let (mut header, mut records, mut out) = (Vec::new(), ChunkBuilder::default(), Vec::new());
    Basic::default().encode(2, &mut header);
    records.push(0, 0, b"\x01e\x03key", &header, b"hi");
    entry::write(&mut out, &records.finish().record_at(0).unwrap());
    assert!(out.ends_with(b"x-routing-key\xa1\x03key\0\x53\x75\xa0\x02hi"), "{}", out.escape_ascii());
}

#[test]
fn confirms_are_split_to_fit_the_frame_limit() {
    let mut out = Vec::new();
    response::outcomes(&mut out, 1, &[1, 2, 3], Code::Ok, 29);
    response::outcomes(&mut out, 1, &[4, 5], Code::AccessRefused, 29);
    let sizes: Vec<_> = frames(&out).iter().map(|frame| (frame.key, frame.bytes())).collect();
    assert_eq!(sizes, [(3, 29), (3, 21), (4, 23), (4, 23)]);
}

#[test]
fn arguments_gain_their_prefix_and_types() {
    let table =
        of_stream(&[("max-age", "7D"), ("x-max-length-bytes", "5"), ("queue-type", "stream")]).unwrap();
    let expected = [("x-max-age", FieldValue::string("7D")), ("x-max-length-bytes", FieldValue::I64(5))];
    assert_eq!(table.0, expected.map(|(name, value)| (name.to_owned(), value)));
    assert_eq!(of_stream(&[("queue-type", "quorum")]), Err(ArgumentError::QueueType));
    assert_eq!(of_stream(&[(&"n".repeat(254), "")]), Err(ArgumentError::Name(256)));
}

#[test]
fn single_active_consumer_needs_a_name() {
    assert_eq!(Properties::read(&[("name", "g")]).unwrap().group, None);
    assert_eq!(
        Properties::read(&[("single-active-consumer", "True"), ("name", "g")]).unwrap().group,
        Some("g")
    );
    assert_eq!(Properties::read(&[("single-active-consumer", "true")]), Err(ArgumentError::Name(0)));
    assert_eq!(Properties::read(&[("match-unfiltered", "1")]), Err(ArgumentError::Flag("match-unfiltered")));
}

#[test]
fn partition_changes_hands_only_after_its_reader_has_stepped_down() {
    let mut group = Group::new(Some(1));
    assert!(group.join(10, 'a', Some(1)) && !group.join(11, 'x', None));
    assert_eq!((group.turn_of(10), group.to_notify()), (Turn::Read, None));
    group.join(12, 'b', Some(1));
    assert_eq!([12, 10].map(|id| group.turn_of(id)), [Turn::Wait, Turn::StepDown]);
    assert_eq!(group.to_notify(), Some(&'a'));
    group.release(10);
    assert_eq!(group.to_notify(), Some(&'b'));
    assert_eq!([10, 12].map(|id| group.turn_of(id)), [Turn::Wait, Turn::Read]);
    group.leave(12);
    assert_eq!(group.to_notify(), Some(&'a'));
}
