//! The sections of a message, found in place.

use super::lenient::user_by_counts;
use super::{MAX_METADATA_BYTES, MessageError};
use crate::types::{DecodeError, Described, Descriptor, Items, Pairs, Reader, Value};

pub(super) const HEADER: u64 = 0x70;
const DELIVERY_ANNOTATIONS: u64 = 0x71;
pub(super) const MESSAGE_ANNOTATIONS: u64 = 0x72;
pub(super) const PROPERTIES: u64 = 0x73;
pub(super) const APPLICATION_PROPERTIES: u64 = 0x74;
pub(super) const DATA: u64 = 0x75;
const SEQUENCE: u64 = 0x76;
pub(super) const VALUE: u64 = 0x77;
pub(super) const FOOTER: u64 = 0x78;

/// The symbolic descriptors, in the order of the codes, which is that of the sections in a message.
const NAMES: [&str; 9] = [
    "amqp:header:list",
    "amqp:delivery-annotations:map",
    "amqp:message-annotations:map",
    "amqp:properties:list",
    "amqp:application-properties:map",
    "amqp:data:binary",
    "amqp:amqp-sequence:list",
    "amqp:amqp-value:*",
    "amqp:footer:map",
];

/// A message. The order and sizes of its sections are checked, but not what its maps and its body contain.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Sections<'a> {
    /// The header section.
    pub header: Header,
    /// The message annotations.
    pub annotations: Pairs<'a>,
    /// The properties section.
    pub properties: Properties<'a>,
    /// The application properties.
    pub application_properties: Pairs<'a>,
    /// The encoding of the bare message before its body.
    pub prefix: &'a [u8],
    /// The encoding of the body's sections. JMS clients send messages without any.
    pub body: &'a [u8],
    /// The encoding of the footer section.
    pub footer: &'a [u8],
    pub(super) content: Content<'a>,
}

/// What other protocols get as the body.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(super) enum Content<'a> {
    /// There is no body.
    #[default]
    None,
    /// The end of the only section: its data, or its string.
    Plain(&'a [u8]),
    /// The data of several sections, of so many bytes together.
    Pieces(usize),
    /// The sections themselves.
    Encoded,
}

/// What a publisher decides in the header section.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Header {
    /// Whether the message must survive a restart.
    pub durable: bool,
    /// 0 to 255.
    pub priority: Option<u8>,
    /// Its time to live in milliseconds.
    pub ttl_ms: Option<u32>,
}

/// The properties section. Times are milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
#[expect(missing_docs, reason = "the specification's names")]
pub struct Properties<'a> {
    pub message_id: Option<Value<'a>>,
    pub user_id: Option<&'a [u8]>,
    pub to: Option<&'a str>,
    pub subject: Option<&'a str>,
    pub reply_to: Option<&'a str>,
    pub correlation_id: Option<Value<'a>>,
    pub content_type: Option<&'a str>,
    pub content_encoding: Option<&'a str>,
    pub absolute_expiry_time: Option<i64>,
    pub creation_time: Option<i64>,
    pub group_id: Option<&'a str>,
    pub group_sequence: Option<u32>,
    pub reply_to_group_id: Option<&'a str>,
}

impl<'a> Sections<'a> {
    /// Finds the sections in the payload of a delivery.
    ///
    /// # Errors
    /// It is no message, or has more than [`MAX_METADATA_BYTES`] besides the content of its body.
    #[inline]
    pub fn parse(payload: &'a [u8]) -> Result<Self, MessageError> {
        if payload.is_empty() {
            return Err(MessageError::Empty);
        }
        let (mut sections, mut reader, mut last) = (Self::default(), Reader::new(payload), 0);
        // Where the sections of the bare message, of its body and of the footer begin.
        let (mut bare, mut body, mut footer) = (0, 0, 0);
        while !reader.is_empty() {
            let section = reader.described("a message section")?;
            let code = code_of(section.descriptor)?;
            let is_repeated = code == last && matches!(code, DATA | SEQUENCE);
            if !is_repeated && (code <= last || last >= DATA && code != FOOTER) {
                let name = |code| NAMES[(code - HEADER) as usize];
                return Err(MessageError::Order { got: name(code), after: name(last) });
            }
            sections.add(code, &section)?;
            let end = payload.len() - reader.rest().len();
            for (start, first_code) in [(&mut bare, PROPERTIES), (&mut body, DATA), (&mut footer, FOOTER)] {
                if code < first_code {
                    *start = end;
                }
            }
            last = code;
        }
        (sections.prefix, sections.body, sections.footer) =
            (&payload[bare..body], &payload[body..footer], &payload[footer..]);
        match payload.len() - sections.content_bytes() {
            bytes if bytes > MAX_METADATA_BYTES => Err(MessageError::TooLarge(bytes)),
            _ if user_by_counts(payload).is_some_and(|user| Some(user) != sections.properties.user_id) => {
                Err(MessageError::HiddenUserId)
            }
            _ => Ok(sections),
        }
    }

    /// Returns the value of a body that is an `amqp-value` section.
    ///
    /// # Errors
    /// The body is something else, or malformed.
    pub fn value(&self) -> Result<Value<'a>, DecodeError> {
        let unexpected = |actual| DecodeError::Type { field: "the body", expected: "amqp-value", actual };
        if self.body.is_empty() {
            return Err(unexpected("none"));
        }
        let section = Reader::new(self.body).described("the body")?;
        if code_of(section.descriptor) == Ok(VALUE) {
            section.value()
        } else {
            Err(unexpected("another section"))
        }
    }

    /// Returns the size of the body that other protocols get.
    #[inline]
    pub(super) fn content_bytes(&self) -> usize {
        match self.content {
            Content::Plain(content) => content.len(),
            Content::Pieces(bytes) => bytes,
            Content::None | Content::Encoded => self.body.len(),
        }
    }

    #[inline]
    fn add(&mut self, code: u64, section: &Described<'a>) -> Result<(), DecodeError> {
        match code {
            HEADER => self.header = Header::read(section.fields("header")?)?,
            DELIVERY_ANNOTATIONS => _ = map(section, "delivery-annotations")?,
            MESSAGE_ANNOTATIONS => self.annotations = map(section, "message-annotations")?,
            PROPERTIES => self.properties = Properties::read(section.fields("properties")?)?,
            APPLICATION_PROPERTIES => self.application_properties = map(section, "application-properties")?,
            DATA => {
                let data = data_of(section)?;
                self.content = match self.content {
                    Content::None => Content::Plain(data),
                    _ => Content::Pieces(self.content_bytes() + data.len()),
                };
            }
            SEQUENCE => self.content = section.fields("amqp-sequence").map(|_| Content::Encoded)?,
            VALUE => {
                self.content = match section.value()? {
                    Value::String(text) => Content::Plain(text.as_bytes()),
                    _ => Content::Encoded,
                };
            }
            _ => _ = map(section, "footer")?,
        }
        Ok(())
    }
}

#[inline]
pub(super) fn code_of(descriptor: Descriptor<'_>) -> Result<u64, MessageError> {
    let code = match descriptor {
        Descriptor::Code(code) => Some(code).filter(|code| (HEADER..=FOOTER).contains(code)),
        Descriptor::Name(name) => {
            (HEADER..).zip(NAMES).find_map(|(code, known)| (known == name).then_some(code))
        }
    };
    code.ok_or_else(|| MessageError::UnknownSection(descriptor.to_string()))
}

/// Returns the bytes in a data section. Some libraries write a null for none.
#[inline]
pub(super) fn data_of<'a>(section: &Described<'a>) -> Result<&'a [u8], DecodeError> {
    match section.value()? {
        Value::Binary(data) => Ok(data),
        Value::Null => Ok(&[]),
        other => Err(other.unexpected("data", "binary")),
    }
}

pub(super) fn map<'a>(section: &Described<'a>, name: &'static str) -> Result<Pairs<'a>, DecodeError> {
    match section.value()? {
        Value::Map(pairs) => Ok(pairs),
        Value::Null => Ok(Pairs::EMPTY),
        other => Err(other.unexpected(name, "map")),
    }
}

/// Reads the next field, which is null or what `convert` accepts.
#[inline]
fn field<'a, T>(
    fields: &mut Items<'a>,
    name: &'static str,
    expected: &'static str,
    convert: impl FnOnce(Value<'a>) -> Option<T>,
) -> Result<Option<T>, DecodeError> {
    if fields.is_empty() {
        return Ok(None);
    }
    match fields.field()? {
        Value::Null => Ok(None),
        value => convert(value).map(Some).ok_or_else(|| value.unexpected(name, expected)),
    }
}

impl Header {
    #[inline]
    fn read(mut fields: Items<'_>) -> Result<Self, DecodeError> {
        let flag = |value| if let Value::Bool(flag) = value { Some(flag) } else { None };
        Ok(Self {
            durable: field(&mut fields, "durable", "boolean", flag)?.unwrap_or(false),
            priority: field(&mut fields, "priority", "ubyte", |value| value.as_integer())?,
            ttl_ms: field(&mut fields, "ttl", "uint", |value| value.as_integer())?,
        })
    }
}

impl<'a> Properties<'a> {
    fn read(mut fields: Items<'a>) -> Result<Self, DecodeError> {
        const ID: &str = "ulong, uuid, binary or string";
        let id = |value| {
            matches!(value, Value::Ulong(_) | Value::Uuid(_) | Value::Binary(_) | Value::String(_))
                .then_some(value)
        };
        let bytes = |value| match value {
            Value::Binary(bytes) => Some(bytes),
            other => other.as_text().map(str::as_bytes),
        };
        let text = |value: Value<'a>| value.as_text();
        let time = |value| if let Value::Timestamp(ms) = value { Some(ms) } else { None };
        let fields = &mut fields;
        Ok(Self {
            message_id: field(fields, "message-id", ID, id)?,
            user_id: field(fields, "user-id", "binary", bytes)?.filter(|user| !user.is_empty()),
            to: field(fields, "to", "string", text)?,
            subject: field(fields, "subject", "string", text)?,
            reply_to: field(fields, "reply-to", "string", text)?,
            correlation_id: field(fields, "correlation-id", ID, id)?,
            content_type: field(fields, "content-type", "symbol", text)?,
            content_encoding: field(fields, "content-encoding", "symbol", text)?,
            absolute_expiry_time: field(fields, "absolute-expiry-time", "timestamp", time)?,
            creation_time: field(fields, "creation-time", "timestamp", time)?,
            group_id: field(fields, "group-id", "string", text)?,
            group_sequence: field(fields, "group-sequence", "uint", |value| value.as_integer())?,
            reply_to_group_id: field(fields, "reply-to-group-id", "string", text)?,
        })
    }
}
