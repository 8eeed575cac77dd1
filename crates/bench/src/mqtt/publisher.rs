//! Publishing by MQTT.

use anyhow::Result;
use posthouse_mqtt::packet::{Ack, Kind, PACKET_BYTES_MAX, Packet, Version, next_frame, write_ack};
use posthouse_mqtt::reason::Reason;

use super::packets::{ID_MAX, id_of};
use crate::publishing::Publishes;
use crate::window::Window;
use posthouse_client::mqtt_client::{MqttClient, refuse_end};
use posthouse_client::socket::Socket;

/// A publishing connection. With QoS 1 and 2 it has a window.
pub(super) struct Publisher {
    /// Its connection.
    pub(super) client: MqttClient,
    /// The protocol version.
    pub(super) version: Version,
}

impl Publishes for Publisher {
    fn socket(&self) -> &Socket {
        &self.client.stream
    }

    fn read(&mut self) -> Result<bool> {
        self.client.read()
    }

    fn take_answers(&mut self, mut window: Option<&mut Window>, nanos: u64, out: &mut Vec<u8>) -> Result<()> {
        let (data, mut done) = (self.client.input.data(), 0);
        while let Some((frame, used)) = next_frame(&data[done..], PACKET_BYTES_MAX)? {
            done += used;
            match (frame.read(self.version)?, &mut window) {
                (Packet::Ack(Ack { kind: Kind::PubRec, id, reason, .. }), _) if !reason.is_error() => {
                    write_ack(out, Kind::PubRel, id, self.version, Reason::SUCCESS);
                }
                (Packet::Ack(Ack { id, reason, .. }), Some(window)) => {
                    window.answer(tag_of(id, window.oldest()), false, reason.is_error(), nanos)?;
                }
                (packet, _) => refuse_end(&packet)?,
            }
        }
        self.client.input.consume(done);
        Ok(())
    }

    fn close(self, _: bool) -> Result<()> {
        // The broker reads DISCONNECT after everything else, and then closes the connection.
        self.client.close()
    }
}

/// Returns the number of the message, from 1, that has this identifier and is not before `oldest`.
fn tag_of(id: u16, oldest: u64) -> u64 {
    oldest + (u64::from(id) + ID_MAX - u64::from(id_of(oldest - 1))) % ID_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packet_id_maps_to_the_next_message_with_that_id() {
        for (tag, oldest) in
            [(1, 1), (65_535, 60_000), (65_536, 60_000), (200_000, 199_999), (131_070, 70_000)]
        {
            assert_eq!(tag_of(id_of(tag - 1), oldest), tag);
        }
    }
}
