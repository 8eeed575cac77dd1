//! Subscribing by MQTT.

use anyhow::Result;
use posthouse_mqtt::packet::{Ack, Kind, PACKET_BYTES_MAX, Packet, Qos, Version, next_frame, write_ack};
use posthouse_mqtt::reason::Reason;

use crate::consuming::{Consumes, Delivery};
use posthouse_client::mqtt_client::{MqttClient, refuse_end};
use posthouse_client::socket::Socket;

/// A subscribing connection.
pub(super) struct Subscriber<'a> {
    /// Its connection.
    pub(super) client: MqttClient,
    /// The protocol version.
    pub(super) version: Version,
    /// A payload whose varying part is zero.
    pub(super) blank: &'a [u8],
}

impl Consumes for Subscriber<'_> {
    fn socket(&self) -> &Socket {
        &self.client.stream
    }

    fn read(&mut self) -> Result<bool> {
        self.client.read()
    }

    fn take(&mut self, out: &mut Vec<u8>, mut on: impl FnMut(&Delivery)) -> Result<()> {
        let (data, mut done) = (self.client.input.data(), 0);
        while let Some((frame, used)) = next_frame(&data[done..], PACKET_BYTES_MAX)? {
            done += used;
            let (answer, id) = match frame.read(self.version)? {
                Packet::Publish(publish) => {
                    on(&Delivery::of_body(publish.payload, self.blank));
                    match publish.head.qos {
                        Qos::AtMostOnce => continue,
                        Qos::AtLeastOnce => (Kind::PubAck, publish.head.id),
                        Qos::ExactlyOnce => (Kind::PubRec, publish.head.id),
                    }
                }
                Packet::Ack(Ack { kind: Kind::PubRel, id, .. }) => (Kind::PubComp, id),
                packet => {
                    refuse_end(&packet)?;
                    continue;
                }
            };
            write_ack(out, answer, id, self.version, Reason::SUCCESS);
        }
        self.client.input.consume(done);
        Ok(())
    }

    fn close(mut self, out: &[u8]) -> Result<()> {
        self.client.out.extend_from_slice(out);
        self.client.close()
    }
}
