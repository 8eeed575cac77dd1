//! A message as its source has sent it, and its conversion for a destination of the other protocol. That is the
//! broker's own conversion, and happens at each attempt to send, so that a time to live is current.

use std::borrow::Cow;

use bytes::Bytes;
use posthouse_amqp::messages::content::max_payload;
use posthouse_amqp10::message::{self, Changes, Reader, Sections};
use posthouse_link_plans::plan::{Plan, Stamp, Target};
use posthouse_model::field::FieldValue;
use posthouse_model::message::props::Properties;
use posthouse_model::message::record::{Record, append_head};
use posthouse_model::message::section;
use posthouse_vhosts::clock::now_ms;

use crate::channel::Message;
use crate::connection::Connection;
use crate::pump::Weighed;
use crate::stamping::Delivery;

/// The annotations and properties that count from a message's arrival. The source has acted on them before it delivers.
const SCHEDULE: [&str; 8] = [
    "x-opt-delivery-delay",
    "x-opt-delivery-period",
    "x-opt-delivery-repeat",
    "x-opt-delivery-cron",
    "AMQ_SCHEDULED_DELAY",
    "AMQ_SCHEDULED_PERIOD",
    "AMQ_SCHEDULED_REPEAT",
    "AMQ_SCHEDULED_CRON",
];

const TIMESTAMP: &str = "x-opt-shovelled-timestamp";

/// The content type of a refused message whose body is all of its sections.
const WRAPPED: &str = "message/x-amqp10";

#[derive(Clone)]
pub(crate) enum Carried {
    Amqp091(Message),
    /// The payload of its transfers.
    Amqp10(Bytes),
}

impl Weighed for Carried {
    fn bytes(&self) -> usize {
        match self {
            Self::Amqp091(message) => message.bytes(),
            Self::Amqp10(payload) => size_of::<Self>() + payload.len(),
        }
    }
}

impl Carried {
    /// Returns it for the queue of refused messages, which takes also what cannot be converted.
    pub(crate) fn to_keep(&self, connection: &Connection) -> Message {
        let payload = match self {
            Self::Amqp091(message) => return message.clone(),
            Self::Amqp10(payload) => payload,
        };
        let converted =
            to_amqp091(payload, connection).ok().filter(|message| fits(message, connection).is_ok());
        converted.unwrap_or_else(|| {
            let (content_type, mut header) = (Some(WRAPPED.to_owned()), Vec::new());
            Properties { content_type, delivery_mode: Some(2), ..Properties::default() }
                .encode(payload.len() as u64, &mut header);
            Message::with_key("", header, payload.clone())
        })
    }
}

/// Converts a payload. Only this broker takes the section with what AMQP 0-9-1 cannot express.
pub(crate) fn to_amqp091(payload: &[u8], connection: &Connection) -> Result<Message, String> {
    let (changes, mut reader) =
        (Changes { dropped: SCHEDULE.to_vec(), ..Changes::default() }, Reader::default());
    let payload = changes.apply(payload, now_ms()).map_err(|problem| problem.to_string())?;
    let read = reader.read(&payload, now_ms()).map_err(|problem| problem.to_string())?;
    let header = match connection.endpoint.is_local() {
        true => read.header.payload().to_vec(),
        false => section::without(read.header.payload()).into_owned(),
    };
    let key =
        Sections::parse(&payload).ok().and_then(|it| it.annotations.get("x-routing-key").ok()??.as_text());
    Ok(Message::with_key(key.or(read.subject).unwrap_or_default(), header, Bytes::copy_from_slice(read.body)))
}

/// Refuses a content header that would close the connection: it cannot be split over frames.
pub(crate) fn fits(message: &Message, connection: &Connection) -> Result<(), String> {
    match (message.header.len(), max_payload(connection.tune.frame_max)) {
        (bytes, max) if bytes > max => {
            Err(format!("expected at most {max} bytes of properties, got {bytes}"))
        }
        _ => Ok(()),
    }
}

/// Makes the payloads for a destination of AMQP 1.0.
pub(crate) struct Encoder {
    changes: Changes,
    adds_timestamp: bool,
}

impl Encoder {
    /// Returns none for a plan with another destination.
    pub(crate) fn of(plan: &Plan, cluster: &str, shovel: &str) -> Option<Self> {
        let (Target::Address(_), Stamp::Sections(added)) = (&plan.target, &plan.stamp) else { return None };
        // In the default exchange, further keys would be further queues.
        let copies = (!plan.addresses_exchange()).then_some("x-cc");
        let changes = Changes {
            properties: added.properties.clone(),
            application_properties: added.application_properties.clone(),
            annotations: added.annotations.clone(),
            dropped: SCHEDULE.into_iter().chain(copies).collect(),
        };
        let mut this = Self { changes, adds_timestamp: added.timestamp };
        if added.forward {
            this.annotate("x-opt-shovelled-by", FieldValue::string(cluster));
            this.annotate("x-opt-shovel-type", FieldValue::string("dynamic"));
            this.annotate("x-opt-shovel-name", FieldValue::string(shovel));
        }
        Some(this)
    }

    fn annotate(&mut self, name: &str, value: FieldValue) {
        self.changes.annotations.0.retain(|(other, _)| other != name);
        self.changes.annotations.0.push((name.to_owned(), value));
    }

    /// Returns a payload of at most `max` bytes, or why there is none.
    pub(crate) fn encode(&mut self, carried: &Carried, max: Option<u64>) -> Result<Vec<u8>, String> {
        if self.adds_timestamp {
            self.annotate(TIMESTAMP, FieldValue::I64(now_ms().cast_signed()));
        }
        let payload = match carried {
            Carried::Amqp091(message) => Cow::Owned(to_amqp10(message).ok_or("it cannot be converted")?),
            Carried::Amqp10(payload) => Cow::Borrowed(&payload[..]),
        };
        let payload = self.changes.apply(&payload, now_ms()).map_err(|problem| problem.to_string())?;
        match max.filter(|max| payload.len() as u64 > *max) {
            Some(max) => Err(format!("expected a message of at most {max} bytes, got {}", payload.len())),
            None => Ok(payload),
        }
    }
}

fn to_amqp10(message: &Message) -> Option<Vec<u8>> {
    let Delivery { exchange, key, redelivered, .. } = Delivery::parse(&message.method)?;
    let route = [&[exchange.len() as u8], exchange, &[key.len() as u8], key].concat();
    let (mut record, mut payload) = (Vec::with_capacity(message.bytes()), Vec::new());
    append_head(&mut record, 0, 0, 0, &route, &message.header, message.body.iter().map(Bytes::len).sum());
    message.body.iter().for_each(|piece| record.extend_from_slice(piece));
    message::write(
        &mut payload,
        &Record::parse(&record)?,
        message::Delivery { redelivered, ..Default::default() },
    );
    Some(payload)
}
