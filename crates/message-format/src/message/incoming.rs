//! Turns a published message into a content header and a body.

use std::borrow::Cow;

use posthouse_model::message::props::{CLASS_BASIC, FIXED_BYTES, HeaderView, Property};
use posthouse_model::queue_settings::MAX_TTL_MS;
use posthouse_model::text::percent;

use super::fields::{SHORT_MAX, push_short, push_sized, urn_of};
use super::headers::{self, Annotated};
use super::sections::Content;
use super::{ENCODED_BODY, MessageError, Sections, original};
use crate::types::Value;

/// The priority that a JMS client means when it sends none.
const JMS_PRIORITY: u8 = 4;

/// Converts the messages of one connection. Its buffers are reused.
#[derive(Debug, Default)]
pub struct Reader {
    header: Vec<u8>,
    /// The body of a message with several data sections.
    joined: Vec<u8>,
}

/// A message as the broker takes it.
#[derive(Clone, Copy, Debug)]
pub struct Incoming<'a> {
    /// Its content header, with a [section](posthouse_model::message::section).
    pub header: HeaderView<'a>,
    /// The body that other protocols get.
    pub body: &'a [u8],
    /// The property `to`.
    pub to: Option<&'a str>,
    /// The property `subject`.
    pub subject: Option<&'a str>,
    /// The annotation `x-opt-jms-dest`: 0 for a queue, 1 for a topic, 2 and 3 for temporary ones.
    pub jms_destination: Option<u8>,
    /// The property `user-id`, which the content header has too.
    pub user_id: Option<&'a [u8]>,
}

impl Reader {
    /// Converts the payload of a delivery that arrived at `now_ms`, milliseconds since 1970.
    ///
    /// # Errors
    /// It is malformed, or above a limit.
    pub fn read<'a>(&'a mut self, payload: &'a [u8], now_ms: u64) -> Result<Incoming<'a>, MessageError> {
        self.convert(payload, None, false, now_ms)
    }

    /// Like [`Self::read`], for an entry of the stream protocol, of which [`super::write_entry`] returns every byte.
    /// `added` is the name and the text of a further header.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_entry<'a>(
        &'a mut self,
        payload: &'a [u8],
        added: Option<(&'a str, &'a [u8])>,
        now_ms: u64,
    ) -> Result<Incoming<'a>, MessageError> {
        self.convert(payload, added, true, now_ms)
    }

    fn convert<'a>(
        &'a mut self,
        payload: &'a [u8],
        added: Option<(&'a str, &'a [u8])>,
        is_entry: bool,
        now_ms: u64,
    ) -> Result<Incoming<'a>, MessageError> {
        let sections = &Sections::parse(payload)?;
        self.header.clear();
        let mut header = Encoder { out: &mut self.header, flags: 0, added };
        let (annotated, table_bytes) = header.encode(sections, now_ms)?;
        let annotations = original::Annotations { has_unkept: annotated.has_unkept, table_bytes };
        let body = original::store(&mut self.header, sections, annotations, &mut self.joined)?;
        if is_entry {
            original::store_entry(&mut self.header, payload, sections);
        }
        let Ok(header) = HeaderView::parse(&self.header) else {
            return Err(MessageError::TooLarge(self.header.len()));
        };
        let properties = &sections.properties;
        let (to, subject, user_id) = (properties.to, properties.subject, properties.user_id);
        Ok(Incoming { header, body, to, subject, jms_destination: annotated.jms_destination, user_id })
    }

    /// Frees the buffers, for a connection that is idle.
    pub fn shrink(&mut self) {
        *self = Self::default();
    }
}

/// Writes the properties of a content header, in their order.
struct Encoder<'o, 'a> {
    out: &'o mut Vec<u8>,
    flags: u16,
    /// A header that the message does not have itself.
    added: Option<(&'a str, &'a [u8])>,
}

impl<'a> Encoder<'_, 'a> {
    /// Returns what the annotations say, and the size of the headers table.
    #[inline]
    fn encode(
        &mut self,
        sections: &Sections<'a>,
        now_ms: u64,
    ) -> Result<(Annotated<'a>, usize), MessageError> {
        let (header, properties) = (&sections.header, &sections.properties);
        let mut fixed = [0; FIXED_BYTES];
        fixed[..2].copy_from_slice(&CLASS_BASIC.to_be_bytes());
        fixed[4..12].copy_from_slice(&(sections.content_bytes() as u64).to_be_bytes());
        self.out.extend_from_slice(&fixed);
        self.short(Property::ContentType, properties.content_type.map(str::as_bytes));
        self.short(Property::ContentEncoding, properties.content_encoding.map(str::as_bytes));
        let (annotated, table_bytes) = self.table(sections, now_ms)?;
        if header.durable {
            self.begin(Property::DeliveryMode).push(2);
        }
        if let Some(priority) = header.priority.or(annotated.is_of_jms.then_some(JMS_PRIORITY)) {
            self.begin(Property::Priority).push(priority);
        }
        self.id(Property::CorrelationId, properties.correlation_id);
        self.short(Property::ReplyTo, properties.reply_to.map(reply_queue).as_deref());
        if let Some(ttl_ms) = sections.ttl_ms(now_ms) {
            self.decimal(Property::Expiration, ttl_ms);
        }
        self.id(Property::MessageId, properties.message_id);
        if let Some(created_ms) = properties.creation_time.filter(|&ms| ms >= 0) {
            self.begin(Property::Timestamp).extend_from_slice(&(created_ms / 1000).to_be_bytes());
        }
        self.short(Property::Type, sections.basic_type(&annotated));
        // Left out, it would reach consumers unchecked.
        if let Some(user) = properties.user_id.filter(|user| user.len() > SHORT_MAX) {
            return Err(MessageError::LongUserId(user.len()));
        }
        self.short(Property::UserId, properties.user_id);
        self.short(Property::AppId, properties.group_id.map(str::as_bytes));
        self.out[FIXED_BYTES - 2..FIXED_BYTES].copy_from_slice(&self.flags.to_be_bytes());
        Ok((annotated, table_bytes))
    }

    #[inline]
    fn table(
        &mut self,
        sections: &Sections<'a>,
        now_ms: u64,
    ) -> Result<(Annotated<'a>, usize), MessageError> {
        if self.added.is_none() && !headers::are_needed(sections) {
            return Ok(Default::default());
        }
        let (start, added) = (self.out.len(), self.added);
        let annotated = push_sized(self.out, |out| headers::push_entries(out, sections, added, now_ms))?;
        if self.out.len() == start + 4 {
            self.out.truncate(start);
        } else {
            self.begin(Property::Headers);
        }
        Ok((annotated, self.out.len() - start))
    }

    #[inline]
    fn begin(&mut self, property: Property) -> &mut Vec<u8> {
        self.flags |= 1 << property as u8;
        self.out
    }

    /// Leaves out a value that is too long.
    #[inline]
    fn short(&mut self, property: Property, value: Option<&[u8]>) {
        if let Some(value) = value.filter(|value| value.len() <= SHORT_MAX) {
            push_short(self.begin(property), value);
        }
    }

    #[inline]
    fn id(&mut self, property: Property, id: Option<Value<'_>>) {
        match id {
            Some(Value::String(text)) => self.short(property, Some(text.as_bytes())),
            Some(Value::Ulong(number)) => self.decimal(property, number),
            Some(Value::Uuid(uuid)) => self.short(property, Some(&urn_of(uuid))),
            _ => {}
        }
    }

    fn decimal(&mut self, property: Property, mut number: u64) {
        let (mut digits, count) = ([0; 20], number.checked_ilog10().unwrap_or(0) as usize + 1);
        for digit in digits[..count].iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
        self.short(property, Some(&digits[..count]));
    }
}

/// Returns the name in the address of a queue, and any other address as it is.
fn reply_queue(address: &str) -> Cow<'_, [u8]> {
    match address.strip_prefix("/queues/") {
        Some(queue) if queue.contains('%') => percent::decode(queue).bytes.into(),
        queue => queue.unwrap_or(address).as_bytes().into(),
    }
}

impl<'a> Sections<'a> {
    /// Returns the property `type`.
    pub(super) fn basic_type(&self, annotated: &Annotated<'a>) -> Option<&'a [u8]> {
        if self.content == Content::Encoded {
            return Some(ENCODED_BODY);
        }
        let subject = self.properties.subject.filter(|subject| subject.len() <= SHORT_MAX);
        annotated.basic_type.or(subject).map(str::as_bytes)
    }

    /// Returns the time until the first of `ttl` and `absolute-expiry-time`. Some libraries write 0 for no time.
    #[inline]
    fn ttl_ms(&self, now_ms: u64) -> Option<u64> {
        let end_ms = self.properties.absolute_expiry_time.filter(|&end_ms| end_ms > 0);
        let left_ms = end_ms.map(|end_ms| end_ms.cast_unsigned().saturating_sub(now_ms).min(MAX_TTL_MS));
        self.header.ttl_ms.map(u64::from).into_iter().chain(left_ms).min()
    }
}
