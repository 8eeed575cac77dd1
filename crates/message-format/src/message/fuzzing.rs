//! The entry point of the fuzz target, which the property tests call too.

use posthouse_model::message::props::HeaderView;
use posthouse_model::message::record::{Record, append_head};
use posthouse_model::message::section;

use super::{Delivery, Incoming, MAX_METADATA_BYTES, Reader, Sections, write};

/// A longer content header may be converted to more than a publisher could send.
const HEADER_BYTES_MAX: usize = MAX_METADATA_BYTES / 32;

/// Reads any bytes as a message, and as the content header of an imported one.
///
/// # Panics
/// A consumer would get something that is no message, or not the bare message and the footer that were published.
pub fn message(input: &[u8]) {
    let is_stored =
        |header: &HeaderView<'_>| header.check_headers().is_ok() && input.len() < HEADER_BYTES_MAX;
    if let Some(header) = HeaderView::parse(input).ok().filter(is_stored) {
        delivered(&section::as_imported(header), b"body");
    }
    let mut reader = Reader::default();
    let Ok(Incoming { header, body, .. }) = reader.read(input, 1) else { return };
    assert_eq!((header.check_headers(), header.body_size()), (Ok(false), body.len() as u64));
    if header.payload().len() < HEADER_BYTES_MAX {
        let lasting =
            |payload: &[u8]| Sections::parse(payload).map(|it| [it.prefix, it.body, it.footer].concat());
        assert_eq!(lasting(&delivered(header.payload(), body)), lasting(input));
        assert_eq!(lasting(&delivered(&section::as_imported(header), body)), lasting(input));
        delivered(&section::without(header.payload()), body);
    }
}

fn delivered(header: &[u8], body: &[u8]) -> Vec<u8> {
    let (mut record, mut payload) = (Vec::new(), Vec::new());
    append_head(&mut record, 0, 0, 0, b"\x01e\x01k", header, body.len());
    record.extend_from_slice(body);
    Record::parse(&record).inspect(|record| write(&mut payload, record, Delivery::default()));
    assert_eq!(Sections::parse(&payload).err(), None);
    payload
}
