//! Writes a record as the payload of a delivery.

use posthouse_model::message::props::HeaderView;
use posthouse_model::message::record::Record;
use posthouse_model::queue_record::attempts::Attempts;

use super::original::Original;
use super::sections::{HEADER, MESSAGE_ANNOTATIONS};
use super::{Reader, annotations, dead, foreign, scheduled};
use crate::types::{Descriptor, Writer};

/// What a queue knows about one delivery of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Delivery {
    /// Whether a consumer of this queue may have had it.
    pub redelivered: bool,
    /// Its earlier deliveries.
    pub attempts: Attempts,
    /// Its offset, if it comes from a stream.
    pub stream_offset: Option<u64>,
    /// What its consumer expects.
    pub habits: Habits,
}

/// Where a consumer expects ActiveMQ's behaviour in place of RabbitMQ's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Habits {
    /// It discards expired messages, so a dead letter must have no time of expiry.
    pub discards_expired: bool,
    /// Its reply creates the queue that another protocol's request has named.
    pub makes_reply_queues: bool,
}

/// The end of a payload, which the caller may send without copying it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub struct Rest<'a> {
    /// The record's whole body, or nothing.
    pub body: &'a [u8],
    /// What follows that.
    pub footer: &'a [u8],
}

/// Appends the payload of a delivery.
#[inline]
pub fn write(out: &mut Vec<u8>, record: &Record<'_>, delivery: Delivery) {
    write_head(out, record, delivery).append_to(out);
}

/// Appends a message for a client of the stream protocol: as it was published if [`Reader::read_entry`] has read it and
/// nothing has changed it since, and otherwise as for a delivery.
pub fn write_entry(out: &mut Vec<u8>, record: &Record<'_>) {
    let original = HeaderView::parse(record.header()).ok().and_then(Original::of);
    match original.filter(|original| !original.is_imported && !original.is_amended && !record.has_deaths()) {
        Some(original @ Original { entry: Some(before), .. }) => {
            out.extend_from_slice(before);
            write_bare(out, &original, record.body()).append_to(out);
        }
        _ => write(out, record, Delivery::default()),
    }
}

/// Appends the beginning of the bare message and the footer, and returns the rest.
#[inline]
fn write_bare<'a>(out: &mut Vec<u8>, original: &Original<'a>, body: &'a [u8]) -> Rest<'a> {
    out.extend_from_slice(original.prefix);
    if original.data_heads.is_empty() {
        return Rest { body, footer: original.footer };
    }
    original.write_data(out, body);
    Rest { body: &[], footer: original.footer }
}

/// Appends the beginning of a delivery's payload, and returns the rest.
pub fn write_head<'a>(out: &mut Vec<u8>, record: &Record<'a>, delivery: Delivery) -> Rest<'a> {
    let Ok(header) = HeaderView::parse(record.header()) else {
        // Nothing is stored that was not parsed before.
        return foreign::write_data(out, record.body());
    };
    let message = Outgoing { record, header, delivery };
    message.write_header(out);
    match Original::of(header) {
        Some(original) if !original.is_imported || message.agrees_with(&original) => {
            message.write_original(out, &original)
        }
        _ => foreign::write(out, &message),
    }
}

impl Rest<'_> {
    #[inline]
    fn append_to(self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.body);
        out.extend_from_slice(self.footer);
    }
}

/// A message on its way to a consumer.
pub(super) struct Outgoing<'r, 'a> {
    pub(super) record: &'r Record<'a>,
    pub(super) header: HeaderView<'a>,
    pub(super) delivery: Delivery,
}

impl<'a> Outgoing<'_, 'a> {
    #[inline]
    fn write_header(&self, out: &mut Vec<u8>) {
        let Self { record, header, delivery: Delivery { redelivered, attempts, .. } } = *self;
        let ttl_ms = header.expiration().and_then(annotations::ttl_ms);
        let is_first =
            !redelivered && !record.redelivered() && !record.has_deaths() && attempts == Attempts::default();
        Writer::new(out).composite(HEADER, |fields| {
            fields.bool(header.is_persistent()).optional(header.priority(), Writer::ubyte);
            fields.optional(ttl_ms, Writer::uint).bool(is_first);
            fields.optional(Some(attempts.failed).filter(|&failed| failed > 0), Writer::uint);
        });
    }

    /// Writes the message annotations: those of the delivery, and what `write` adds.
    #[inline]
    pub(super) fn write_annotations(&self, out: &mut Vec<u8>, write: impl FnOnce(&mut Writer<'_>)) {
        Writer::new(out).descriptor(Descriptor::Code(MESSAGE_ANNOTATIONS)).map(|map| {
            annotations::write_of_delivery(map, self.record, self.delivery);
            write(map);
        });
    }

    #[inline]
    fn write_original(&self, out: &mut Vec<u8>, original: &Original<'a>) -> Rest<'a> {
        if original.is_scheduled {
            return self.write_scheduled(out, original);
        }
        self.write_annotations(out, |map| {
            if original.is_amended {
                return annotations::write_added(map, self, original);
            }
            map.encoded(2 * original.annotation_count, original.annotations);
            let table_bytes = self.header.headers_bytes().map_or(0, <[u8]>::len);
            if table_bytes != original.table_bytes || self.record.has_deaths() {
                annotations::write_added(map, self, original);
            }
        });
        if self.delivery.habits.discards_expired
            && self.record.has_deaths()
            && let Some(prefix) = dead::prefix(original.prefix)
        {
            out.extend_from_slice(&prefix);
            return write_bare(out, &Original { prefix: &[], ..*original }, self.record.body());
        }
        write_bare(out, original, self.record.body())
    }

    #[cold]
    fn write_scheduled(&self, out: &mut Vec<u8>, published: &Original<'a>) -> Rest<'a> {
        let (count, annotations) = scheduled::annotations(published.annotations);
        let prefix = scheduled::prefix(self, published.prefix);
        self.write_annotations(out, |map| {
            if !published.is_amended {
                map.encoded(2 * count, &annotations);
            }
            annotations::write_added(
                map,
                self,
                &Original { annotations: &annotations, prefix: &prefix, ..*published },
            );
        });
        out.extend_from_slice(&prefix);
        write_bare(out, &Original { prefix: &[], ..*published }, self.record.body())
    }

    /// Whether a section from a file gives a message, with the record's body and with the user that was checked. The
    /// payload may have been edited there.
    #[cold]
    fn agrees_with(&self, original: &Original<'a>) -> bool {
        let mut payload = Vec::new();
        self.write_original(&mut payload, original).append_to(&mut payload);
        let agrees = |user_id, body| user_id == self.header.user_id() && body == self.record.body();
        Reader::default().read(&payload, 0).is_ok_and(|read| agrees(read.user_id, read.body))
    }
}
