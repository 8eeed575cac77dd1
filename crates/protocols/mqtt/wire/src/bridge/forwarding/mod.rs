//! Passes packets between this broker, which speaks 5.0, and the other one.
//!
//! Packet identifiers are preserved, so that a message resent after a broken link or a crash is recognised. The bridge
//! itself acknowledges only messages that one side cannot accept.

mod drops;
#[cfg(test)]
mod tests;

use std::collections::HashSet;

use foldhash::fast::RandomState;

pub use drops::MAY_BE_MISSING;

use super::path::{self, BrokerId, HOPS_MAX, RECEIVED_FROM, Stop};
use super::topics::Topics;
use crate::client::{ClientError, Terms};
use crate::errors::PacketError;
use crate::packet::{
    Ack, Kind, Packet, Publish, PublishHead, Qos, Version, next_frame, write_ack, write_publish,
};
use crate::property::{Properties, Property, PropertyWriter, USER_PROPERTIES_MAX, Value};
use crate::reason::Reason;

/// The protocol version of the local session.
const LOCAL: Version = Version::V5;

/// Bytes of a PUBLISH beside topic, properties and payload: the fixed header, three lengths and the identifier.
const HEAD_BYTES_MAX: usize = 15;

/// Why a link ends.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LinkError {
    /// The other broker ended it, or broke the protocol.
    #[error(transparent)]
    Remote(#[from] ClientError),
    /// This broker ended it.
    #[error("this broker ended the session of the bridge: {0}")]
    Local(Reason),
    /// One broker is full. The message is resent later.
    #[error("{0} has no capacity for a message: {reason}", reason = Reason::QUOTA_EXCEEDED)]
    Full(&'static str),
    /// The other broker has dropped packets. It sends those with QoS 1 or 2 again on the next link.
    #[error("the other broker has dropped messages, and is asked for them again")]
    Dropped,
}

/// Counts of messages.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Counts {
    /// Sent to the other broker, and acknowledged if their QoS is 1 or 2.
    pub sent: u64,
    /// From the other broker.
    pub received: u64,
    /// Dropped because a broker refused them: too large, or not permitted.
    pub refused: u64,
    /// Dropped because the next broker has had them.
    pub looped: u64,
}

/// Pending output.
#[derive(Debug, Default)]
pub struct Outputs {
    /// To this broker.
    pub local: Vec<u8>,
    /// To the other broker.
    pub remote: Vec<u8>,
}

/// Passes packets between this broker and the other one.
#[derive(Debug)]
pub struct Forwarding<'t> {
    topics: &'t Topics,
    version: Version,
    terms: Terms,
    /// The identity of this broker.
    own_id: Option<BrokerId>,
    /// The largest payload that this broker takes.
    payload_bytes_max: usize,
    /// QoS 2 messages that were downgraded to QoS 1, the other broker's maximum.
    lowered: HashSet<u16, RandomState>,
    counts: Counts,
    /// Why something was refused, since the last [`Self::take_refusal`].
    refusal: Option<String>,
    is_subscribed: bool,
    drops: drops::Drops,
    /// The first broker that had no capacity for a message.
    full: Option<&'static str>,
    /// Reused buffers.
    name: String,
    properties: Vec<u8>,
    path: String,
}

impl<'t> Forwarding<'t> {
    /// Begins a link to a broker that has agreed to these terms.
    pub fn new(topics: &'t Topics, version: Version, terms: Terms, payload_bytes_max: usize) -> Self {
        Self {
            topics,
            version,
            terms,
            own_id: None,
            payload_bytes_max,
            lowered: HashSet::default(),
            counts: Counts::default(),
            refusal: None,
            is_subscribed: false,
            drops: drops::Drops::default(),
            full: None,
            name: String::new(),
            properties: Vec::new(),
            path: String::new(),
        }
    }

    /// Sets the identity of this broker, for the paths of messages.
    #[must_use]
    pub fn with_own_id(self, own_id: Option<BrokerId>) -> Self {
        Self { own_id, ..self }
    }

    /// Counts since the link began.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Whether the other broker has granted all subscriptions during this link.
    pub fn is_subscribed(&self) -> bool {
        self.is_subscribed
    }

    /// Returns why the link must end soon: a message that a full broker has refused is resent only by the next link.
    /// Acknowledgements of earlier messages should arrive first, or these are resent too.
    pub fn must_end(&self) -> Option<LinkError> {
        self.full.map(LinkError::Full).or_else(|| self.may_get_dropped().then_some(LinkError::Dropped))
    }

    /// Takes the latest reason for which something was refused.
    pub fn take_refusal(&mut self) -> Option<String> {
        self.refusal.take()
    }

    /// Forwards the complete packets from this broker. Returns the number of bytes consumed.
    ///
    /// # Errors
    /// The link has ended.
    pub fn on_local(&mut self, input: &[u8], out: &mut Outputs) -> Result<usize, LinkError> {
        let mut at = 0;
        while let Some((frame, bytes)) = next(&input[at..])? {
            at += bytes;
            match frame.read(LOCAL).map_err(ClientError::Packet)? {
                Packet::Publish(publish) => self.send(&publish, out),
                Packet::Ack(ack) => self.answer_remote(ack, out),
                Packet::Disconnect(disconnect) => return Err(LinkError::Local(disconnect.reason)),
                // Responses to the session's setup.
                _ => {}
            }
        }
        Ok(at)
    }

    /// Forwards the complete packets from the other broker. Returns the number of bytes consumed.
    ///
    /// # Errors
    /// The link has ended.
    pub fn on_remote(&mut self, input: &[u8], out: &mut Outputs) -> Result<usize, LinkError> {
        let mut at = 0;
        while let Some((frame, bytes)) = next(&input[at..])? {
            at += bytes;
            match frame.read(self.version).map_err(ClientError::Packet)? {
                Packet::Publish(publish) => self.receive(&publish, out),
                Packet::Ack(ack) => self.answer_local(ack, out),
                Packet::SubAck(ack) if ack.id == drops::SUBSCRIBE_ID => self.drops.is_answered = true,
                Packet::SubAck(ack) => match ack.reasons.iter().find(|reason| reason.is_error()) {
                    Some(reason) => {
                        self.refusal = Some(format!("the other broker refuses a subscription: {reason}"))
                    }
                    None => self.is_subscribed = true,
                },
                Packet::PingResp => {}
                Packet::Disconnect(ended) if ended.kind == Kind::Disconnect => {
                    let text = ended.properties.text(Property::ReasonString).unwrap_or_default().to_owned();
                    return Err(ClientError::Disconnected { reason: ended.reason, text }.into());
                }
                _ => return Err(ClientError::Packet(PacketError::Unexpected(frame.kind)).into()),
            }
        }
        Ok(at)
    }

    /// Sends a message to the other broker.
    fn send(&mut self, publish: &Publish<'_>, out: &mut Outputs) {
        let Publish { head, properties, payload } = publish;
        if !self.topics.to_remote(head.topic, &mut self.name) {
            // The subscription stems from earlier settings.
            return accept(head, LOCAL, &mut out.local);
        }
        self.properties.clear();
        if self.version == Version::V5
            && let Err(stop) = self.copy_properties(*properties, self.own_id, self.terms.broker_id)
        {
            self.note_stop(stop);
            return accept(head, LOCAL, &mut out.local);
        }
        let bytes = HEAD_BYTES_MAX + self.name.len() + self.properties.len() + payload.len();
        if bytes > self.terms.packet_bytes_max {
            let max = self.terms.packet_bytes_max;
            self.refuse(format!("message of {bytes} bytes exceeds the other broker's limit of {max}"));
            return answer(head, LOCAL, Reason::IMPLEMENTATION_SPECIFIC_ERROR, &mut out.local);
        }
        let qos = head.qos.min(self.terms.qos_max);
        match (head.qos, qos) {
            (Qos::ExactlyOnce, Qos::AtLeastOnce) => drop(self.lowered.insert(head.id)),
            (_, Qos::AtMostOnce) => {
                self.counts.sent += 1;
                accept(head, LOCAL, &mut out.local);
            }
            _ => {}
        }
        let is_answered = qos != Qos::AtMostOnce;
        let head = PublishHead {
            topic: &self.name,
            qos,
            id: if is_answered { head.id } else { 0 },
            retain: head.retain && self.terms.retains,
            dup: head.dup && is_answered,
        };
        write_publish(&mut out.remote, &head, self.version, &self.properties, payload.len());
        out.remote.extend_from_slice(payload);
    }

    /// Publishes a message of the other broker here.
    fn receive(&mut self, publish: &Publish<'_>, out: &mut Outputs) {
        let Publish { head, properties, payload } = publish;
        self.watch_for_drops(publish);
        if !self.topics.to_local(head.topic, &mut self.name) {
            return accept(head, self.version, &mut out.remote);
        }
        if payload.len() > self.payload_bytes_max {
            let (max, bytes) = (self.payload_bytes_max, payload.len());
            self.refuse(format!("message of {bytes} bytes exceeds this broker's limit of {max}"));
            return accept(head, self.version, &mut out.remote);
        }
        self.properties.clear();
        if let Err(stop) = self.copy_properties(*properties, self.terms.broker_id, self.own_id) {
            self.note_stop(stop);
            return accept(head, self.version, &mut out.remote);
        }
        self.counts.received += 1;
        let head = PublishHead { topic: &self.name, ..*head };
        write_publish(&mut out.local, &head, LOCAL, &self.properties, payload.len());
        out.local.extend_from_slice(payload);
    }

    /// Writes the properties of a message for the broker `to`, with `from` added to its path.
    fn copy_properties(
        &mut self,
        properties: Properties<'_>,
        from: Option<BrokerId>,
        to: Option<BrokerId>,
    ) -> Result<(), Stop> {
        let (mut writer, mut passed, mut users) = (PropertyWriter::new(&mut self.properties), "", 0);
        for (property, value) in properties.iter() {
            match value {
                // A client must not send it.
                Value::Number(_) if property == Property::SubscriptionId => {}
                Value::Number(number) => writer.number(property, number),
                Value::Text(text) => writer.bytes(property, text.as_bytes()),
                Value::Binary(bytes) => writer.bytes(property, bytes),
                Value::Pair(RECEIVED_FROM, value) => passed = value,
                Value::Pair(name, value) => {
                    users += 1;
                    writer.user(name, value);
                }
            }
        }
        path::extend(passed, from, to, &mut self.path)?;
        if self.path.is_empty() {
            return Ok(());
        }
        writer.user(RECEIVED_FROM, &self.path);
        if users < USER_PROPERTIES_MAX { Ok(()) } else { Err(Stop::TooManyProperties) }
    }

    /// Counts a message that is not forwarded because of its path.
    fn note_stop(&mut self, stop: Stop) {
        match stop {
            Stop::Loop => self.counts.looped += 1,
            Stop::TooFar => self.refuse(format!("message exceeds the limit of {HOPS_MAX} bridges")),
            Stop::TooManyProperties => self.refuse(format!(
                "message with {RECEIVED_FROM} exceeds the limit of {USER_PROPERTIES_MAX} user properties"
            )),
        }
    }

    /// Forwards this broker's acknowledgement or PUBREL to the other broker.
    fn answer_remote(&mut self, ack: Ack<'_>, out: &mut Outputs) {
        let Ack { kind, id, reason, .. } = ack;
        if kind == Kind::PubRel && self.terms.qos_max < Qos::ExactlyOnce {
            // The other broker does not support QoS 2.
            write_ack(&mut out.local, Kind::PubComp, id, LOCAL, Reason::SUCCESS);
        } else if self.is_final(ack, "this broker") {
            write_ack(&mut out.remote, kind, id, self.version, reason);
        }
    }

    /// Forwards the other broker's acknowledgement or PUBREL to this broker.
    fn answer_local(&mut self, ack: Ack<'_>, out: &mut Outputs) {
        let Ack { mut kind, id, reason, .. } = ack;
        if !self.is_final(ack, "the other broker") {
            return;
        }
        self.counts.sent += u64::from(matches!(kind, Kind::PubAck | Kind::PubRec) && !reason.is_error());
        if kind == Kind::PubAck && self.lowered.remove(&id) {
            kind = Kind::PubRec;
        }
        write_ack(&mut out.local, kind, id, LOCAL, reason);
    }

    /// Records a refusal. Returns false for a temporary one, whose message must stay unacknowledged.
    fn is_final(&mut self, Ack { kind, reason, .. }: Ack<'_>, who: &'static str) -> bool {
        if !reason.is_error() || !matches!(kind, Kind::PubAck | Kind::PubRec) {
            return true;
        }
        if reason == Reason::QUOTA_EXCEEDED {
            self.full.get_or_insert(who);
            return false;
        }
        self.refuse(format!("{who} refuses a message: {reason}"));
        true
    }

    fn refuse(&mut self, why: String) {
        self.counts.refused += 1;
        self.refusal = Some(why);
    }
}

/// Finds the next packet. How large it may be was agreed on before.
fn next(input: &[u8]) -> Result<Option<(crate::packet::Frame<'_>, usize)>, LinkError> {
    Ok(next_frame(input, crate::packet::PACKET_BYTES_MAX).map_err(ClientError::Packet)?)
}

/// Acknowledges a message that is not forwarded.
fn accept(head: &PublishHead<'_>, version: Version, out: &mut Vec<u8>) {
    answer(head, version, Reason::SUCCESS, out);
}

fn answer(head: &PublishHead<'_>, version: Version, reason: Reason, out: &mut Vec<u8>) {
    let kind = match head.qos {
        Qos::AtMostOnce => return,
        Qos::AtLeastOnce => Kind::PubAck,
        Qos::ExactlyOnce => Kind::PubRec,
    };
    write_ack(out, kind, head.id, version, reason);
}
