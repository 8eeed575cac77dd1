//! MESSAGE, and the identifiers by which ACK and NACK name one.
//!
//! An identifier is RabbitMQ's: `TAG@@SESSION@@NUMBER`, with the subscription's tag and the delivery's number. In
//! ActiveMQ's dialect `message-id` is the id of the message instead, and the session finds its delivery.

use std::borrow::Cow;
use std::sync::Arc;

use posthouse_model::field::raw_table::{RawTable, RawValue};
use posthouse_model::message::props::named::PropertyValue;
use posthouse_model::message::props::{HeaderView, Property};
use posthouse_model::message::record::Record;
use posthouse_model::message::reply_to::{ReplyTo, TOPIC_EXCHANGE};
use posthouse_model::text::destinations::virtual_topic;

use crate::Version;
use crate::destination;
use crate::error::{StompError, flag};
use crate::escapes::{self, Part};
use crate::frame::Frame;
use crate::send::TEXTS;
use crate::subscribe::Identity;
use crate::write::{Digits, FrameWriter};

const SEPARATOR: &str = "@@";

/// The headers that a MESSAGE has from the broker. A message's own of these names are left out, because some clients
/// take the last of a repeated header.
const RESERVED: [&str; 7] =
    ["subscription", "destination", "message-id", "ack", "redelivered", "content-length", "browser"];

/// Writes the frames of one subscription.
#[derive(Debug)]
pub struct MessageWriter {
    /// The command and the headers up to the number in `message-id`.
    start: Box<[u8]>,
    /// Where the value of `message-id` begins in that.
    id_at: usize,
    /// The header `ack` up to its number; empty if there is none.
    ack: Box<[u8]>,
    version: Version,
    escapes_slashes: bool,
    /// The exchange that `/topic/` stands for.
    topic_exchange: Arc<str>,
    /// The queue of a virtual topic, which is the destination of its messages.
    virtual_queue: Option<Box<str>>,
    is_for_activemq: bool,
}

/// What a delivery adds to its message.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    /// Whether it may have been delivered before.
    pub is_repeated: bool,
    /// Headers of the broker, such as the number of earlier attempts.
    pub counts: &'a [(&'a str, u64)],
}

impl MessageWriter {
    /// Prepares for a subscription. `needs_acks` is whether its client acknowledges.
    pub fn new(
        version: Version,
        session: &str,
        topic_exchange: Arc<str>,
        subscription: &Identity,
        needs_acks: bool,
    ) -> Self {
        let (mut start, mut ack) = (Vec::new(), Vec::new());
        let mut frame = FrameWriter::begin(&mut start, "MESSAGE", version);
        subscription.id.as_ref().inspect(|id| _ = frame.header("subscription", id));
        start.extend_from_slice(b"message-id:");
        let id_at = start.len();
        let id = [&subscription.tag, SEPARATOR, session, SEPARATOR].concat();
        escapes::write(&mut start, id.as_bytes(), Part::Value, version);
        if needs_acks && version == Version::V12 {
            ack.extend_from_slice(["ack:", session, SEPARATOR].concat().as_bytes());
        }
        let escapes_slashes = destination::escapes_slashes(&subscription.destination);
        Self {
            start: start.into(),
            id_at,
            ack: ack.into(),
            version,
            escapes_slashes,
            topic_exchange,
            virtual_queue: None,
            is_for_activemq: false,
        }
    }

    /// Names the queue that the subscription reads.
    #[must_use]
    pub fn of_queue(self, queue: &str) -> Self {
        Self { virtual_queue: virtual_topic(queue).map(|_| queue.into()), ..self }
    }

    /// Chooses whether `reply-to` and `expires` are written as by ActiveMQ.
    #[must_use]
    pub fn for_activemq(self, is_for_activemq: bool) -> Self {
        Self { is_for_activemq, ..self }
    }

    /// Like [`Self::begin`], with this `message-id`.
    pub fn begin_with_id(&self, out: &mut Vec<u8>, number: u64, id: &str) {
        out.extend_from_slice(&self.start[..self.id_at]);
        escapes::write(out, id.as_bytes(), Part::Value, self.version);
        out.push(b'\n');
        if !self.ack.is_empty() {
            out.extend_from_slice(&self.ack);
            out.extend_from_slice(Digits::of(number).as_ref());
            out.push(b'\n');
        }
    }

    /// Begins a frame with the headers that have the delivery's number.
    #[inline]
    pub fn begin(&self, out: &mut Vec<u8>, number: u64) {
        let digits = Digits::of(number);
        for line in [&self.start, &self.ack].into_iter().filter(|line| !line.is_empty()) {
            out.extend_from_slice(line);
            out.extend_from_slice(digits.as_ref());
            out.push(b'\n');
        }
    }

    /// Writes the other headers, and ends them. They are the same for records that are [alike](Record::is_like).
    pub fn end_head(&self, out: &mut Vec<u8>, record: &Record<'_>, delivery: Delivery<'_>) {
        if let Some(queue) =
            self.virtual_queue.as_ref().filter(|_| record.exchange_and_key().0 == TOPIC_EXCHANGE)
        {
            let mut destination = Vec::new();
            destination::write(
                &mut destination,
                (b"", queue.as_bytes()),
                &self.topic_exchange,
                self.escapes_slashes,
            );
            FrameWriter::resume(out, self.version).header("destination", destination);
            out.extend_from_slice(b"original-");
        }
        // The destination is put together at the end of the buffer, where most need no escapes.
        out.extend_from_slice(b"destination:");
        let start = out.len();
        let (exchange, key) = (record.exchange_and_key().0, record.whole_key());
        destination::write(out, (exchange, key.as_bytes()), &self.topic_exchange, self.escapes_slashes);
        if !escapes::is_plain(&out[start..]) {
            let destination = out.split_off(start);
            escapes::write(out, &destination, Part::Value, self.version);
        }
        out.push(b'\n');
        let mut frame = FrameWriter::resume(out, self.version);
        frame.header("redelivered", if delivery.is_repeated { "true" } else { "false" });
        delivery.counts.iter().for_each(|(name, count)| _ = frame.number(name, *count));
        if let Ok(header) = HeaderView::parse(record.header()) {
            let manner = Manner {
                topic_exchange: &self.topic_exchange,
                makes_reply_queues: self.is_for_activemq,
                drops_expiry: self.is_for_activemq && record.has_deaths(),
            };
            write_properties(&mut frame, header, delivery, manner);
        }
        frame.end_head(record.body().len());
    }

    /// Writes the frame with which ActiveMQ ends a browser. Its number is 0, which no delivery has.
    pub fn write_end(&self, out: &mut Vec<u8>, queue: &str) {
        self.begin(out, 0);
        let mut destination = Vec::new();
        destination::write(
            &mut destination,
            (b"", queue.as_bytes()),
            &self.topic_exchange,
            self.escapes_slashes,
        );
        FrameWriter::resume(out, self.version)
            .header("destination", destination)
            .header("browser", "end")
            .end(b"");
    }
}

/// How the properties of one message are written.
#[derive(Clone, Copy)]
struct Manner<'a> {
    topic_exchange: &'a str,
    /// Whether a reply declares its queue, unless that is temporary.
    makes_reply_queues: bool,
    /// Whether it is a dead letter, which would expire again if a client sent it back with its headers.
    drops_expiry: bool,
}

/// Returns the id of a message, if it has one that every version and client can repeat unchanged in an ACK.
pub fn id_of<'a>(record: &Record<'a>) -> Option<&'a str> {
    let id = str::from_utf8(HeaderView::parse(record.header()).ok()?.message_id()?).ok()?;
    let is_plain = !id.contains(|letter: char| letter.is_control() || letter == '\\') && id.trim() == id;
    (is_plain && !id.is_empty() && !id.contains(SEPARATOR)).then_some(id)
}

fn name_of(property: Property) -> Option<&'static str> {
    match property {
        Property::DeliveryMode => Some("persistent"),
        Property::Priority => Some("priority"),
        Property::Timestamp => Some("timestamp"),
        _ => TEXTS.iter().find(|(_, text)| *text == property).map(|(name, _)| *name),
    }
}

fn write_properties(
    frame: &mut FrameWriter<'_>,
    header: HeaderView<'_>,
    delivery: Delivery<'_>,
    manner: Manner<'_>,
) {
    for (property, value) in header.properties() {
        match (property, name_of(property), value) {
            (_, _, PropertyValue::Table(table)) => write_table(frame, table, header, delivery, manner),
            (Property::DeliveryMode, Some(name), PropertyValue::Number(mode)) => {
                if mode == 2 {
                    frame.header(name, "true");
                }
            }
            (Property::ReplyTo, _, PropertyValue::Text(text)) if !destination::has_prefix(text) => {
                match ReplyTo::of(header) {
                    Some(to) if manner.makes_reply_queues && to.is_made_by_use(header) => {
                        frame.header("reply-to", [b"/queue/", &*to.key].concat());
                    }
                    Some(to) => write_reply_to(frame, &to.exchange, &to.key, manner.topic_exchange),
                    None => {}
                }
            }
            (_, Some(name), PropertyValue::Text(text)) => _ = frame.header(name, text),
            (_, Some(name), PropertyValue::Number(number)) => _ = frame.number(name, number),
            (_, None, _) => {}
        }
    }
}

fn write_reply_to(frame: &mut FrameWriter<'_>, exchange: &[u8], key: &[u8], topic_exchange: &str) {
    let mut text = Vec::new();
    if exchange.is_empty() {
        // A reply must not declare a queue that has gone with its owner.
        text.extend(b"/reply-queue/".iter().chain(key));
    } else {
        destination::write(&mut text, (exchange, key), topic_exchange, false);
    }
    frame.header("reply-to", text);
}

/// Writes the headers that have a text for their value. Tables, arrays and bytes are left out.
fn write_table(
    frame: &mut FrameWriter<'_>,
    table: RawTable<'_>,
    header: HeaderView<'_>,
    delivery: Delivery<'_>,
    manner: Manner<'_>,
) {
    let is_taken = |name: &[u8]| {
        let is_it = |other: &str| other.as_bytes() == name;
        // `user-id` is checked as a property only, so no header may stand for it.
        let is_property = |property: &Property| {
            (*property == Property::UserId || header.has(*property)) && name_of(*property).is_some_and(is_it)
        };
        RESERVED.into_iter().any(is_it)
            || delivery.counts.iter().any(|(count, _)| is_it(count))
            || Property::ALL.iter().any(is_property)
    };
    for (name, value) in table.iter().filter(|(name, _)| !is_taken(name)) {
        if manner.drops_expiry && name == b"expires" {
            frame.header(name, "0");
            if let (RawValue::LongStr(time), None) = (value, table.get(b"originalExpiration")) {
                frame.header("originalExpiration", time);
            }
        } else if let RawValue::LongStr(text) = value {
            frame.header(name, text);
            if name == b"x-reply-to-topic" && !header.has(Property::ReplyTo) {
                write_reply_to(frame, TOPIC_EXCHANGE, text, manner.topic_exchange);
            }
        } else if let Some(text) = value.scalar_text() {
            frame.header(name, text);
        }
    }
}

/// Returns the number of the delivery that an ACK or a NACK names.
///
/// # Errors
/// It names none, or one of another connection, whose number means another message here.
#[inline]
pub fn named_delivery(frame: &Frame<'_>, version: Version, session: &str) -> Result<u64, StompError> {
    let (name, id) = identifier(frame, version)?;
    let before = id.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let is_own = before.strip_suffix(SEPARATOR).is_some_and(|before| before.ends_with(session));
    let number = id[before.len()..].parse().ok().filter(|_| is_own);
    number.ok_or_else(|| StompError::invalid_header(name, "that of a message of this connection", &id))
}

/// Returns the id by which an ACK or a NACK names a message, unless it names a delivery by its number.
pub fn named_message<'a>(frame: &Frame<'a>, version: Version) -> Option<Cow<'a, str>> {
    identifier(frame, version).ok().map(|(_, id)| id).filter(|id| !id.contains(SEPARATOR))
}

/// Returns the name of the header that identifies a message in this version, and the identifier.
#[inline]
fn identifier<'a>(frame: &Frame<'a>, version: Version) -> Result<(&'static str, Cow<'a, str>), StompError> {
    // Clients often send the header of another version than the agreed one.
    let [name, other] = if version == Version::V12 { ["id", "message-id"] } else { ["message-id", "id"] };
    let id = frame.header(name).or_else(|| frame.header(other));
    Ok((name, id.ok_or_else(|| StompError::missing_header(frame.command.name(), name))?))
}

/// Returns whether a NACK leaves its messages in their queue, as it does unless it has `requeue:false`.
///
/// # Errors
/// The header is no truth value.
pub fn requeues(frame: &Frame<'_>) -> Result<bool, StompError> {
    frame.header("requeue").map_or(Ok(true), |value| flag("requeue", &value))
}

#[cfg(test)]
mod tests {
    use posthouse_model::field::{FieldTable, FieldValue};
    use posthouse_model::message::chunk::ChunkBuilder;
    use posthouse_model::message::props::Properties;

    use super::*;
    use crate::frame::tests::frame;

    #[test]
    fn headers_of_a_message_cannot_stand_for_those_of_the_broker() {
        let entries = [
            ("destination", FieldValue::string("forged")),
            ("user-id", FieldValue::string("forged")),
            ("priority", FieldValue::I32(9)),
            ("x-stream-offset", FieldValue::I32(9)),
            ("list", FieldValue::Array(Vec::new())),
            ("type", FieldValue::Bool(true)),
        ];
        let headers = Some(FieldTable(entries.map(|(name, value)| (name.to_owned(), value)).into()));
        let (mut header, mut builder) = (Vec::new(), ChunkBuilder::default());
        Properties { headers, priority: Some(1), reply_to: Some("r".into()), ..Properties::default() }
            .encode(2, &mut header);
        builder.push(0, 0, b"\x01x\x03a:b", &header, b"hi");
        let (chunk, mut out) = (builder.finish(), Vec::new());
        let subscription = Identity::new(Some("s"), "/queue/q");
        let writer = MessageWriter::new(Version::V12, "session-1", "amq.topic".into(), &subscription, true);
        writer.begin(&mut out, 7);
        let delivery = Delivery { is_repeated: true, counts: &[("x-stream-offset", 3)] };
        writer.end_head(&mut out, &chunk.records().next().unwrap(), delivery);
        let expected = "MESSAGE subscription:s message-id:T_s@@session-1@@7 ack:session-1@@7 \
                        destination:/exchange/x/a\\cb redelivered:true x-stream-offset:3 type:true priority:1 \
                        reply-to:/reply-queue/r content-length:2  ";
        assert_eq!(String::from_utf8(out).unwrap().replace('\n', " "), expected);
    }

    #[test]
    fn only_identifiers_of_the_own_session_name_a_delivery() {
        let named = |header: &str| {
            named_delivery(&frame(format!("ACK\n{header}\n\n\0").as_bytes()), Version::V12, "session-1").ok()
        };
        assert_eq!([named("id:session-1@@7"), named("message-id:T_@@session-1@@8")], [Some(7), Some(8)]);
        assert_eq!(
            [named("id:session-2@@7"), named("id:7"), named("id:session-1@@"), named("a:b")],
            [None; 4]
        );
    }
}
