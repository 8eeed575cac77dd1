//! The client's side of a connection: bytes in, events out. The socket, the clock and resending after a reconnect are
//! the caller's.
//!
//! ```text
//! write_connect -> Event::Connected -> subscribe, publish, receive ... -> write_disconnect
//! ```

mod terms;
#[cfg(test)]
mod tests;

use std::collections::HashSet;

use foldhash::fast::RandomState;

use crate::errors::PacketError;
use crate::packet::{
    Ack, Disconnect, Kind, PACKET_BYTES_MAX, Packet, Publish, PublishHead, Qos, SubAck, SubscribeOptions,
    Version, next_frame, write_ack, write_publish, write_subscribe, write_unsubscribe,
};
use crate::reason::Reason;
use crate::session::in_flight::{Acknowledged, InFlight};

pub use terms::Terms;

/// Why a connection is over.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClientError {
    /// The server broke the protocol.
    #[error("the server broke the protocol: {0}")]
    Packet(#[from] PacketError),
    /// CONNACK with an error.
    #[error("the server refused the connection: {reason}{}", shown(text))]
    Refused {
        /// The reason code; for 3.x its 5.0 equivalent.
        reason: Reason,
        /// The server's reason string, or empty.
        text: String,
    },
    /// DISCONNECT by the server.
    #[error("the server ended the connection: {reason}{}", shown(text))]
    Disconnected {
        /// Why.
        reason: Reason,
        /// The server's reason string, or empty.
        text: String,
    },
}

fn shown(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(", {text:?}") }
}

/// An event from the server.
#[derive(Clone, PartialEq, Debug)]
pub enum Event<'a> {
    /// The connection is open.
    Connected(Terms),
    /// A message, to be answered with [`Client::acknowledge`]. With QoS 2 it comes once on a connection.
    Message(Publish<'a>),
    /// The server is done with a message that was published with QoS 1 or 2.
    Acknowledged {
        /// The number that [`Client::publish`] returned.
        number: u64,
        /// An error if the server did not take it.
        reason: Reason,
    },
    /// The answer to SUBSCRIBE or UNSUBSCRIBE.
    Subscribed(SubAck<'a>),
    /// The answer to PINGREQ.
    Pong,
    /// AUTH: the next step of a login, or of a new one.
    Auth(Disconnect<'a>),
}

/// A message to be published.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Message<'a> {
    /// Its topic.
    pub topic: &'a str,
    /// Its QoS.
    pub qos: Qos,
    /// Whether it is retained.
    pub retain: bool,
    /// Properties of 5.0, as a [`PropertyWriter`](crate::property::PropertyWriter) writes them.
    pub properties: &'a [u8],
    /// Its payload.
    pub payload: &'a [u8],
}

/// The client's side of a connection.
#[derive(Debug)]
pub struct Client {
    version: Version,
    /// Maximum unacknowledged messages with QoS 1 or 2 that the server accepts.
    window: usize,
    in_flight: InFlight<u64>,
    /// Messages that were published.
    published: u64,
    /// Identifiers of messages with QoS 2 that the server has not released.
    received: HashSet<u16, RandomState>,
    /// The last identifier of a SUBSCRIBE or UNSUBSCRIBE.
    request: u16,
}

impl Client {
    /// Begins with a CONNECT of this version, which is the caller's to write. It must not allow topic aliases.
    pub fn new(version: Version) -> Self {
        Self {
            version,
            window: usize::from(u16::MAX),
            in_flight: InFlight::default(),
            published: 0,
            received: HashSet::default(),
            request: 0,
        }
    }

    /// Decodes the next event from `input`. Returns the bytes consumed and the event; without an event, more input is
    /// needed. Responses are appended to `out`.
    ///
    /// # Errors
    /// The connection is over.
    pub fn receive<'a>(
        &mut self,
        input: &'a [u8],
        out: &mut Vec<u8>,
    ) -> Result<(usize, Option<Event<'a>>), ClientError> {
        let mut at = 0;
        while let Some((frame, bytes)) = next_frame(&input[at..], PACKET_BYTES_MAX)? {
            at += bytes;
            if let Some(event) = self.on_packet(frame.read(self.version)?, out)? {
                return Ok((at, Some(event)));
            }
        }
        Ok((at, None))
    }

    fn on_packet<'a>(
        &mut self,
        packet: Packet<'a>,
        out: &mut Vec<u8>,
    ) -> Result<Option<Event<'a>>, ClientError> {
        let unexpected = |kind| Err(PacketError::Unexpected(kind).into());
        Ok(Some(match packet {
            Packet::ConnAck(ack) => {
                let terms = Terms::read(&ack, self.version)?;
                self.window = usize::from(terms.receive_max);
                Event::Connected(terms)
            }
            Packet::Publish(publish) if self.received.contains(&publish.head.id) => {
                // A duplicate: the server has not seen the PUBREC.
                write_ack(out, Kind::PubRec, publish.head.id, self.version, Reason::SUCCESS);
                return Ok(None);
            }
            Packet::Publish(publish) => Event::Message(publish),
            Packet::Ack(ack) => return Ok(self.on_ack(ack, out)),
            Packet::SubAck(ack) => Event::Subscribed(ack),
            Packet::PingResp => Event::Pong,
            Packet::Disconnect(disconnect) if disconnect.kind == Kind::Auth => Event::Auth(disconnect),
            Packet::Disconnect(disconnect) => {
                let text = terms::text(disconnect.properties);
                return Err(ClientError::Disconnected { reason: disconnect.reason, text });
            }
            Packet::Connect(_) => return unexpected(Kind::Connect),
            Packet::Subscribe(_) => return unexpected(Kind::Subscribe),
            Packet::Unsubscribe(_) => return unexpected(Kind::Unsubscribe),
            Packet::PingReq => return unexpected(Kind::PingReq),
        }))
    }

    fn on_ack(&mut self, Ack { kind, id, reason, .. }: Ack<'_>, out: &mut Vec<u8>) -> Option<Event<'static>> {
        if kind == Kind::PubRel {
            let is_known = self.received.remove(&id);
            let reason = if is_known { Reason::SUCCESS } else { Reason::PACKET_ID_NOT_FOUND };
            write_ack(out, Kind::PubComp, id, self.version, reason);
            return None;
        }
        match self.in_flight.acknowledge(kind, id, reason.is_error()) {
            Acknowledged::Done(number) => return Some(Event::Acknowledged { number, reason }),
            Acknowledged::Release(..) => write_ack(out, Kind::PubRel, id, self.version, Reason::SUCCESS),
            Acknowledged::Unknown if kind == Kind::PubRec && !reason.is_error() => {
                write_ack(out, Kind::PubRel, id, self.version, Reason::PACKET_ID_NOT_FOUND);
            }
            Acknowledged::Unknown => {}
        }
        None
    }

    /// Publishes a message. Returns its number, from 0; none while the in-flight window is full.
    pub fn publish(&mut self, message: &Message<'_>, out: &mut Vec<u8>) -> Option<u64> {
        let Message { topic, qos, retain, properties, payload } = *message;
        let number = self.published;
        let id = match qos {
            Qos::AtMostOnce => 0,
            _ if self.in_flight.count() >= self.window => return None,
            _ => self.in_flight.add(Some(number), qos, number)?,
        };
        self.published += 1;
        let head = PublishHead { topic, qos, id, retain, dup: false };
        write_publish(out, &head, self.version, properties, payload.len());
        out.extend_from_slice(payload);
        Some(number)
    }

    /// Messages with QoS 1 or 2 that the server is not done with.
    pub fn unacknowledged(&self) -> usize {
        self.in_flight.count()
    }

    /// Answers a message that was dealt with.
    pub fn acknowledge(&mut self, head: &PublishHead<'_>, out: &mut Vec<u8>) {
        let answer = match head.qos {
            Qos::AtMostOnce => return,
            Qos::AtLeastOnce => Kind::PubAck,
            Qos::ExactlyOnce => {
                self.received.insert(head.id);
                Kind::PubRec
            }
        };
        write_ack(out, answer, head.id, self.version, Reason::SUCCESS);
    }

    /// Subscribes. Returns the identifier that the answer has.
    pub fn subscribe<'f>(
        &mut self,
        filters: impl IntoIterator<Item = (&'f str, SubscribeOptions)>,
        out: &mut Vec<u8>,
    ) -> u16 {
        let id = self.next_request();
        write_subscribe(out, id, self.version, None, filters);
        id
    }

    /// Unsubscribes. Returns the identifier that the answer has.
    pub fn unsubscribe<'f>(&mut self, filters: impl IntoIterator<Item = &'f str>, out: &mut Vec<u8>) -> u16 {
        let id = self.next_request();
        write_unsubscribe(out, id, self.version, filters);
        id
    }

    /// Returns a packet identifier that is not in flight. Counts down, away from the identifiers of messages.
    fn next_request(&mut self) -> u16 {
        loop {
            self.request = self.request.checked_sub(1).filter(|id| *id > 0).unwrap_or(u16::MAX);
            if !self.in_flight.contains(self.request) {
                return self.request;
            }
        }
    }
}
