//! From a stored message to the record that a consumer gets.

use posthouse_model::field::raw_table::RawValue;
use posthouse_model::message::props::HeaderView;
use posthouse_model::message::record::Record as Stored;
use posthouse_model::message::section;

use super::{HEADERS, KEY_HEADER, PROTOCOL, TIME, TIME_KIND, TOMBSTONE_HEADER};
use crate::batch::{Headers, Record, TimeKind, write_header};

/// The section of a message that came from Kafka.
#[derive(Default)]
struct Original<'a> {
    time_ms: Option<i64>,
    times: Option<TimeKind>,
    headers: Option<&'a [u8]>,
}

impl<'a> Original<'a> {
    #[inline]
    fn of(header: HeaderView<'a>) -> Option<Self> {
        let (mut original, mut is_ours, mut is_amended) = (Self::default(), false, false);
        for (tag, bytes) in section::fields(header) {
            match tag {
                section::PROTOCOL => is_ours = bytes == PROTOCOL,
                section::AMENDED => is_amended = true,
                TIME => original.time_ms = bytes.try_into().ok().map(i64::from_be_bytes),
                TIME_KIND => original.times = Some(TimeKind::of(bytes == [1])),
                HEADERS => original.headers = Some(bytes),
                _ => {}
            }
        }
        original.headers.take_if(|_| is_amended);
        is_ours.then_some(original)
    }

    /// They are checked again, because a section may come from an imported file.
    fn headers(&self) -> Option<Headers<'a>> {
        let (count, bytes) = self.headers?.split_first_chunk()?;
        Headers::read(u32::from_be_bytes(*count).into(), bytes).ok()
    }
}

/// Returns the time of a message by which consumers search: its producer's if that is of Kafka, or else its arrival.
pub fn time_of(stored: &Stored<'_>) -> u64 {
    let time_ms = HeaderView::parse(stored.header()).ok().and_then(|header| Original::of(header)?.time_ms);
    time_ms.map_or(stored.received_ms(), |time_ms| time_ms.max(0) as u64)
}

/// Converts messages for consumers. It reuses its memory from one to the next.
#[derive(Debug, Default)]
pub struct Outgoing {
    headers: Vec<u8>,
    count: u32,
}

impl Outgoing {
    /// Returns a message as a record.
    #[inline]
    pub fn record_of<'a>(&'a mut self, stored: &Stored<'a>) -> Record<'a> {
        self.timed_record_of(stored).0
    }

    /// Returns a message as a record, and what its time means if it says so.
    #[inline]
    pub fn timed_record_of<'a>(&'a mut self, stored: &Stored<'a>) -> (Record<'a>, Option<TimeKind>) {
        let mut record =
            Record { time_ms: stored.received_ms() as i64, value: Some(stored.body()), ..Record::default() };
        let Ok(header) = HeaderView::parse(stored.header()) else { return (record, None) };
        let original = Original::of(header);
        let own_headers = original.as_ref().and_then(Original::headers);
        self.headers.clear();
        self.count = 0;
        for (name, value) in header.headers().iter().flat_map(|table| table.iter()) {
            match (name, value) {
                (KEY_HEADER, RawValue::LongStr(key) | RawValue::Bytes(key)) => {
                    _ = record.key.get_or_insert(key)
                }
                (TOMBSTONE_HEADER, RawValue::Bool(true)) if stored.body().is_empty() => record.value = None,
                _ if own_headers.is_none() => self.add_entry(name, value),
                _ => {}
            }
        }
        match &original {
            Some(original) => record.time_ms = original.time_ms.unwrap_or(record.time_ms),
            None => self.add_properties(stored, header),
        }
        record.headers = own_headers.unwrap_or(Headers { count: self.count, bytes: &self.headers });
        (record, original.and_then(|original| original.times))
    }

    fn add(&mut self, name: &[u8], value: Option<&[u8]>) {
        write_header(&mut self.headers, name, value);
        self.count += 1;
    }

    /// Adds a header of the table, unless it is an array or a table, or its name is no text.
    fn add_entry(&mut self, name: &[u8], value: RawValue<'_>) {
        match value {
            _ if str::from_utf8(name).is_err() => {}
            RawValue::LongStr(bytes) | RawValue::Bytes(bytes) => self.add(name, Some(bytes)),
            RawValue::Void => self.add(name, None),
            other => _ = other.scalar_text().inspect(|text| self.add(name, Some(text.as_bytes()))),
        }
    }

    /// Adds what a message of another protocol has besides its headers. These come last, and most consumers take the
    /// last header of a name.
    fn add_properties(&mut self, stored: &Stored<'_>, header: HeaderView<'_>) {
        let properties = [
            ("content-type", header.content_type()),
            ("content-encoding", header.content_encoding()),
            ("message-id", header.message_id()),
            ("correlation-id", header.correlation_id()),
            ("reply-to", header.reply_to()),
            ("type", header.message_type()),
            ("app-id", header.app_id()),
        ];
        for (name, value) in properties.into_iter().filter(|(_, value)| value.is_some()) {
            self.add(name.as_bytes(), value);
        }
        self.add(b"x-exchange", Some(stored.exchange_and_key().0));
        self.add(b"x-routing-key", Some(stored.whole_key().as_bytes()));
    }
}
