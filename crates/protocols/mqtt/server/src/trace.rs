//! Packets of chosen clients in the log, without payloads and passwords.

use std::fmt::Display;
use std::sync::Arc;

use posthouse_mqtt::packet::{Connect, Disconnect, Kind, Packet, PublishHead};
use posthouse_mqtt::reason::Reason;
use posthouse_vhosts::connection::info::ConnectionInfo;
use tracing::info;

/// Logs a packet of a connection that is traced.
pub(super) fn log(info: &Arc<ConnectionInfo>, direction: &str, packet: impl Display) {
    if info.is_traced() {
        let client_id = info.client_id().unwrap_or_default();
        info!(client_id, name = info.name, "{direction} {packet}");
    }
}

/// Formats a packet lazily, only when it is logged.
pub(super) struct Shown<'a, 'p>(pub(super) &'a Packet<'p>);

/// Shows a PUBLISH.
pub(super) struct ShownPublish<'a>(pub(super) &'a PublishHead<'a>, pub(super) usize);

/// Shows a CONNECT.
pub(super) struct ShownConnect<'a>(pub(super) &'a Connect<'a>);

impl Display for ShownConnect<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Connect { client_id, clean, keep_alive_s, will, .. } = self.0;
        write!(f, "CONNECT as {client_id:?}, keep alive {keep_alive_s} s")?;
        f.write_str(if *clean { ", clean" } else { "" })?;
        will.iter().try_for_each(|will| write!(f, ", with a will for {:?}", will.topic))
    }
}

/// Shows a SUBACK or UNSUBACK.
pub(super) struct ShownResults<'a>(pub(super) Kind, pub(super) u16, pub(super) &'a [Reason]);

impl Display for ShownResults<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} id {}", self.0, self.1)?;
        self.2.iter().try_for_each(|reason| write!(f, ", {reason}"))
    }
}

impl Display for ShownPublish<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let PublishHead { topic, qos, id, retain, dup } = self.0;
        write!(f, "PUBLISH {topic:?}, QoS {}, id {id}, {} bytes", *qos as u8, self.1)?;
        f.write_str(if *retain { ", retain" } else { "" })?;
        f.write_str(if *dup { ", repeated" } else { "" })
    }
}

impl Display for Shown<'_, '_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Packet::Connect(connect) => ShownConnect(connect).fmt(f),
            Packet::ConnAck(ack) => write!(f, "CONNACK {:#04x}", ack.code),
            Packet::Publish(publish) => ShownPublish(&publish.head, publish.payload.len()).fmt(f),
            Packet::Ack(ack) => write!(f, "{} id {}: {}", ack.kind, ack.id, ack.reason),
            Packet::Subscribe(subscribe) => {
                write!(f, "SUBSCRIBE id {}", subscribe.id)?;
                let mut filters = subscribe.filters.iter();
                filters.try_for_each(|(filter, options)| {
                    write!(f, ", {filter:?} with QoS {}", options.qos as u8)
                })
            }
            Packet::Unsubscribe(unsubscribe) => {
                write!(f, "UNSUBSCRIBE id {}", unsubscribe.id)?;
                unsubscribe.filters.iter().try_for_each(|(filter, _)| write!(f, ", {filter:?}"))
            }
            Packet::SubAck(ack) => ShownResults(ack.kind, ack.id, &ack.reasons).fmt(f),
            Packet::PingReq => f.write_str("PINGREQ"),
            Packet::PingResp => f.write_str("PINGRESP"),
            Packet::Disconnect(Disconnect { kind, reason, .. }) => write!(f, "{kind}: {reason}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use posthouse_mqtt::packet::{Connect, Login, Qos, Version, next_frame, write_ack, write_connect};
    use posthouse_mqtt::property::Properties;

    use super::*;

    fn shown(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut bytes = Vec::new();
        write(&mut bytes);
        let (frame, _) = next_frame(&bytes, 1_000).unwrap().unwrap();
        Shown(&frame.read(Version::V5).unwrap()).to_string()
    }

    #[test]
    fn passwords_and_payloads_are_not_shown() {
        let connect = Connect {
            version: Version::V5,
            is_bridge: false,
            clean: true,
            keep_alive_s: 0,
            client_id: "c\n",
            will: None,
            login: Login { user: Some("u"), password: Some(b"secret") },
            properties: Properties::default(),
        };
        assert_eq!(shown(|out| write_connect(out, &connect)), r#"CONNECT as "c\n", keep alive 0 s, clean"#);
        let head = PublishHead { topic: "t", qos: Qos::AtLeastOnce, id: 7, retain: true, dup: false };
        assert_eq!(ShownPublish(&head, 6).to_string(), r#"PUBLISH "t", QoS 1, id 7, 6 bytes, retain"#);
        let ack = |out: &mut Vec<u8>| write_ack(out, Kind::PubAck, 7, Version::V5, Reason::NOT_AUTHORIZED);
        assert_eq!(shown(ack), "PUBACK id 7: Not authorized (0x87)");
    }
}
