//! Maps a content header to MQTT properties, whichever protocol the publisher used.

use posthouse_model::field::raw_table::RawValue;
use posthouse_model::message::props::HeaderView;
use posthouse_model::message::reply_to::{ReplyTo, TOPIC_EXCHANGE};
use posthouse_model::text::topic_keys;
use posthouse_mqtt::bridge::path::{PATH_BYTES_MAX, RECEIVED_FROM};
use posthouse_mqtt::packet::Qos;
use posthouse_mqtt::property::{Property, PropertyWriter, USER_PROPERTIES_MAX};
use posthouse_mqtt::topic;

use crate::headers::{
    CLIENT_ID, CONTENT_TYPE, CORRELATION_ID, PUBLISH_QOS, REPLY_TO_TOPIC, RETAIN, RETAINED, Retain, TO_QUEUE,
    USER_PROPERTIES, UTF8, can_be_header,
};

/// Maximum length of an MQTT string.
const TEXT_MAX: usize = 65_535;

/// A content header in MQTT terms.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct DecodedHeader {
    /// The QoS that it was published with.
    pub(crate) qos: Qos,
    pub(crate) retain: Retain,
    /// Whether the receiving client is the publisher.
    pub(crate) is_own: bool,
    /// Milliseconds after its arrival at which it expires.
    pub(crate) expiration_ms: Option<u64>,
    /// The other properties, encoded for 5.0.
    pub(crate) properties: Vec<u8>,
    /// Bytes at the end of `properties` with the message's path, which only bridges get.
    pub(crate) path_bytes: u16,
}

/// Caches the last decoded header, because most publishers send the same header with every message.
#[derive(Debug, Default)]
pub(crate) struct Reader {
    last: Vec<u8>,
    described: DecodedHeader,
}

impl Reader {
    /// Reads a content header for the client with this identifier.
    #[inline]
    pub(crate) fn read(&mut self, header: &[u8], client_id: &str) -> &DecodedHeader {
        let Ok(header) = HeaderView::parse(header) else {
            self.last.clear();
            self.described = DecodedHeader::default();
            return &self.described;
        };
        if self.last != header.property_bytes() {
            self.last.clear();
            self.last.extend_from_slice(header.property_bytes());
            self.described = describe(header, client_id);
        }
        &self.described
    }
}

fn describe(header: HeaderView<'_>, client_id: &str) -> DecodedHeader {
    let qos = if header.is_persistent() { Qos::AtLeastOnce } else { Qos::AtMostOnce };
    let mut described = DecodedHeader { qos, ..DecodedHeader::default() };
    let expiration = header.expiration().and_then(|text| str::from_utf8(text).ok());
    described.expiration_ms = expiration.and_then(|text| text.parse().ok());
    let mut properties = PropertyWriter::new(&mut described.properties);
    let mut text = |property, value: &[u8]| {
        if value.len() <= TEXT_MAX && str::from_utf8(value).is_ok_and(is_text) {
            properties.bytes(property, value);
        }
    };
    let (mut is_utf8, mut path) = (false, None);
    if let Some(content_type) = header.content_type() {
        text(Property::ContentType, content_type);
    }
    for (name, value) in header.headers().into_iter().flat_map(|headers| headers.iter()) {
        match (str::from_utf8(name).unwrap_or_default(), value) {
            (PUBLISH_QOS, RawValue::I8(qos)) => {
                described.qos = Qos::read(qos as u8).unwrap_or(described.qos);
            }
            (RETAIN, RawValue::Bool(true)) => described.retain = Retain::Wanted,
            (RETAINED, RawValue::Bool(true)) => described.retain = Retain::Retained,
            (CLIENT_ID, RawValue::LongStr(id)) => described.is_own = id == client_id.as_bytes(),
            (CONTENT_TYPE, RawValue::LongStr(value)) if header.content_type().is_none() => {
                text(Property::ContentType, value)
            }
            (REPLY_TO_TOPIC, RawValue::LongStr(key)) => {
                let name = topic_keys::translate(&String::from_utf8_lossy(key));
                if topic::check_name(&name).is_ok() {
                    text(Property::ResponseTopic, name.as_bytes());
                }
            }
            (UTF8, RawValue::Bool(true)) => is_utf8 = true,
            (RECEIVED_FROM, RawValue::LongStr(passed)) if passed.len() <= PATH_BYTES_MAX => {
                path = str::from_utf8(passed).ok().filter(|passed| is_text(passed));
            }
            _ => {}
        }
    }
    let answers_to_topic =
        || header.headers().is_some_and(|headers| headers.get(REPLY_TO_TOPIC.as_bytes()).is_some());
    if let Some(name) = ReplyTo::of(header).filter(|_| !answers_to_topic()).and_then(|to| topic_of(&to)) {
        properties.bytes(Property::ResponseTopic, name.as_bytes());
    }
    let of_header = || match header.headers()?.get(CORRELATION_ID.as_bytes()) {
        Some(RawValue::LongStr(data) | RawValue::Bytes(data)) => Some(data),
        _ => None,
    };
    let correlation = header.correlation_id().or_else(of_header);
    if let Some(data) = correlation.filter(|data| data.len() <= TEXT_MAX) {
        properties.bytes(Property::CorrelationData, data);
    }
    if is_utf8 {
        properties.number(Property::PayloadFormat, 1);
    }
    write_users(header, USER_PROPERTIES_MAX - usize::from(path.is_some()), &mut properties);
    if let Some(path) = path {
        let start = described.properties.len();
        PropertyWriter::new(&mut described.properties).user(RECEIVED_FROM, path);
        described.path_bytes = (described.properties.len() - start) as u16;
    }
    described
}

/// Returns the topic for replies; none if MQTT cannot publish there.
fn topic_of(to: &ReplyTo<'_>) -> Option<String> {
    let key = String::from_utf8_lossy(&to.key);
    let name = match &*to.exchange {
        b"" => format!("{TO_QUEUE}{key}"),
        TOPIC_EXCHANGE => topic_keys::translate(&key),
        _ => return None,
    };
    topic::check_name(&name).is_ok().then_some(name)
}

/// Writes user properties: the ones an MQTT publisher sent, or else the message's headers.
fn write_users(header: HeaderView<'_>, headers_max: usize, properties: &mut PropertyWriter<'_>) {
    let Some(headers) = header.headers() else { return };
    if let Some(RawValue::Array(texts)) = headers.get(USER_PROPERTIES.as_bytes()) {
        let mut texts = texts.iter().map_while(shown).take(2 * headers_max);
        while let (Some(name), Some(value)) = (texts.next(), texts.next()) {
            properties.user(&name, &value);
        }
        return;
    }
    let named = headers.iter().filter_map(|(name, value)| {
        let name = str::from_utf8(name).ok().filter(|name| can_be_header(name) && is_text(name))?;
        Some((name, shown(value)?))
    });
    named.take(headers_max).for_each(|(name, value)| properties.user(name, &value));
}

/// Formats a header value as text; none for values without a text form.
fn shown(value: RawValue<'_>) -> Option<String> {
    let number: i64 = match value {
        RawValue::LongStr(text) => {
            let text = str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_MAX && is_text(text))?;
            return Some(text.to_owned());
        }
        RawValue::Bool(flag) => return Some(flag.to_string()),
        RawValue::F32(number) => return Some(number.to_string()),
        RawValue::F64(number) => return Some(number.to_string()),
        RawValue::I8(number) => number.into(),
        RawValue::U8(number) => number.into(),
        RawValue::I16(number) => number.into(),
        RawValue::U16(number) => number.into(),
        RawValue::I32(number) => number.into(),
        RawValue::U32(number) => number.into(),
        RawValue::I64(number) => number,
        RawValue::Timestamp(seconds) => return Some(seconds.to_string()),
        _ => return None,
    };
    Some(number.to_string())
}

/// Whether the text is a valid MQTT string.
fn is_text(text: &str) -> bool {
    !text.contains('\0')
}

#[cfg(test)]
mod tests {
    use posthouse_model::field::{FieldTable, FieldValue};
    use posthouse_model::message::props::Properties;
    use posthouse_mqtt::packet::{Kind, Packet, PublishHead, Version, next_frame, write_publish};
    use posthouse_mqtt::property::{self, Value};

    use super::*;
    use crate::headers::{About, Headers};

    /// Encodes a message with properties, and returns what a 5.0 client receives.
    fn pass_on(write: impl FnOnce(&mut PropertyWriter<'_>), about: About) -> (DecodedHeader, Vec<String>) {
        let (mut written, mut packet) = (Vec::new(), Vec::new());
        write(&mut PropertyWriter::new(&mut written));
        let head = PublishHead { topic: "t", qos: Qos::AtMostOnce, id: 0, retain: false, dup: false };
        write_publish(&mut packet, &head, Version::V5, &written, 0);
        let (frame, _) = next_frame(&packet, 1 << 20).unwrap().unwrap();
        let Ok(Packet::Publish(publish)) = frame.read(Version::V5) else { panic!() };
        let mut headers = Headers::new("me".into());
        let header = headers.encode("t", about, publish.properties, 5).to_vec();
        assert_eq!(HeaderView::parse(&header).unwrap().body_size(), 5);
        let described = Reader::default().read(&header, "me").clone();
        packet.clear();
        write_publish(&mut packet, &head, Version::V5, &described.properties, 0);
        let (frame, _) = next_frame(&packet, 1 << 20).unwrap().unwrap();
        let Ok(Packet::Publish(publish)) = frame.read(Version::V5) else { panic!() };
        let mut shown: Vec<_> = publish.properties.iter().map(|property| format!("{property:?}")).collect();
        // User properties have an order; the others have none.
        shown.sort_by_key(|property| property.starts_with("(User"));
        (described, shown)
    }

    #[test]
    fn properties_arrive_as_they_were_sent() {
        let long = "t".repeat(300);
        let (described, mut got) = pass_on(
            |properties| {
                properties.number(Property::PayloadFormat, 1);
                properties.bytes(Property::ContentType, long.as_bytes());
                properties.bytes(Property::ResponseTopic, b"a.b/c");
                properties.bytes(Property::CorrelationData, b"\0\xff");
                properties.number(Property::MessageExpiry, 7);
                properties.user("b", "1");
                properties.user("a", "2");
                properties.user("b", "3");
                properties.user("CC", "4");
            },
            About { qos: Qos::ExactlyOnce, retain: Retain::Wanted, ..About::default() },
        );
        assert_eq!(described.expiration_ms, Some(7_000));
        assert_eq!((described.qos, described.retain), (Qos::ExactlyOnce, Retain::Wanted));
        assert!(described.is_own);
        let users = got.split_off(4);
        let pair = |name, value| format!("{:?}", (Property::User, Value::Pair(name, value)));
        assert_eq!(users, [pair("b", "1"), pair("a", "2"), pair("b", "3"), pair("CC", "4")]);
        for expected in [
            (Property::PayloadFormat, Value::Number(1)),
            (Property::ContentType, Value::Text(&long)),
            (Property::ResponseTopic, Value::Text("a.b/c")),
            (Property::CorrelationData, Value::Binary(b"\0\xff")),
        ] {
            assert!(got.contains(&format!("{expected:?}")), "{expected:?} in {got:?}");
        }
    }

    #[test]
    fn plain_messages_have_one_header_each_time() {
        let mut headers = Headers::new("me".into());
        let about = About { qos: Qos::AtLeastOnce, ..About::default() };
        let none = property::Properties::default();
        let first = headers.encode("t", about, none, 1).to_vec();
        let second = headers.encode("t", about, none, 300).to_vec();
        let (first, second) = (HeaderView::parse(&first).unwrap(), HeaderView::parse(&second).unwrap());
        assert_eq!(first.property_bytes(), second.property_bytes());
        assert_eq!((first.body_size(), second.body_size()), (1, 300));
        assert!(first.is_persistent());
    }

    #[test]
    fn headers_of_other_protocols_are_user_properties() {
        let headers = vec![
            ("number".to_owned(), FieldValue::I32(5)),
            ("x-own".to_owned(), FieldValue::string("broker's")),
            ("nul".to_owned(), FieldValue::string("\0")),
            ("table".to_owned(), FieldValue::Table(FieldTable::default())),
        ];
        let sent = Properties { headers: Some(FieldTable(headers)), ..Properties::default() };
        let (mut header, mut expected) = (Vec::new(), Vec::new());
        sent.encode(0, &mut header);
        PropertyWriter::new(&mut expected).user("number", "5");
        let described = DecodedHeader { properties: expected, ..DecodedHeader::default() };
        assert_eq!(Reader::default().read(&header, ""), &described);
    }

    #[test]
    fn other_protocols_cannot_make_properties_invalid() {
        let users = FieldValue::Array(vec![FieldValue::string("a"); 2 * USER_PROPERTIES_MAX + 2]);
        let headers = Some(FieldTable(vec![(USER_PROPERTIES.to_owned(), users)]));
        let mut header = Vec::new();
        Properties { headers, reply_to: Some("a\0b".into()), ..Properties::default() }.encode(0, &mut header);
        let mut reader = Reader::default();
        let delivered =
            property::Properties::parse(&reader.read(&header, "").properties, Kind::Publish).unwrap();
        assert!(delivered.iter().all(|(property, _)| property == Property::User));
        assert_eq!(delivered.iter().count(), USER_PROPERTIES_MAX);
    }
}
