//! An MQTT client at the level of packets. It answers nothing by itself.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use posthouse_mqtt::packet::{
    Connect, Kind, Login, PACKET_BYTES_MAX, Packet, PublishHead, Qos, SubscribeOptions, Version, next_frame,
    write_ack, write_connect, write_publish, write_subscribe,
};
use posthouse_mqtt::property::{Properties, PropertyWriter};
use posthouse_mqtt::reason::Reason;

use crate::TIMEOUT;

/// An MQTT client at the level of packets.
pub struct MqttPeer {
    stream: TcpStream,
    /// Bytes read; the first `taken` of them have been parsed.
    buf: Vec<u8>,
    taken: usize,
    version: Version,
}

/// A message that arrived.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Arrived {
    /// Its topic.
    pub topic: String,
    /// Its payload.
    pub payload: Vec<u8>,
    /// Its QoS.
    pub qos: Qos,
    /// Its packet identifier; 0 with QoS 0.
    pub id: u16,
    /// Whether it is marked as retained.
    pub retain: bool,
    /// Whether it is marked as repeated.
    pub dup: bool,
    /// Its properties, as they are printed for debugging.
    pub properties: String,
}

/// The CONNECT of guest without a will or properties.
pub fn connect(client_id: &str, version: Version, clean: bool) -> Connect<'_> {
    Connect {
        version,
        is_bridge: false,
        clean,
        keep_alive_s: 0,
        client_id,
        will: None,
        login: Login { user: Some("guest"), password: Some(b"guest") },
        properties: Properties::default(),
    }
}

impl MqttPeer {
    /// Connects and sends a CONNECT.
    #[track_caller]
    pub fn new(address: SocketAddr, connect: &Connect<'_>) -> Self {
        let stream = TcpStream::connect_timeout(&address, TIMEOUT).expect("the broker accepts connections");
        stream.set_nodelay(true).expect("a socket option");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a socket option");
        let mut peer = Self { stream, buf: Vec::new(), taken: 0, version: connect.version };
        peer.send(|out| write_connect(out, connect));
        peer
    }

    /// Connects, and must be accepted. Returns whether a session was present.
    #[track_caller]
    pub fn open(address: SocketAddr, connect: &Connect<'_>) -> (Self, bool) {
        let mut peer = Self::new(address, connect);
        let is_present = peer.packet(|packet| match packet {
            Packet::ConnAck(ack) if ack.code == 0 => ack.session_present,
            other => panic!("expected to be accepted, got {other:?}"),
        });
        (peer, is_present)
    }

    /// Sends what `write` writes.
    #[track_caller]
    pub fn send(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let mut out = Vec::new();
        write(&mut out);
        self.stream.write_all(&out).expect("the broker reads");
    }

    /// Waits for the next packet, which `read` takes.
    #[track_caller]
    pub fn packet<T>(&mut self, read: impl FnOnce(Packet<'_>) -> T) -> T {
        loop {
            let found = next_frame(&self.buf[self.taken..], PACKET_BYTES_MAX).expect("well-formed packets");
            if let Some((frame, bytes)) = found {
                self.taken += bytes;
                return read(frame.read(self.version).expect("well-formed packets"));
            }
            assert!(self.fill(), "expected a packet, but the connection was closed");
        }
    }

    /// Waits until the broker closes the connection, and returns what it sent before.
    pub fn rest(mut self) -> Vec<u8> {
        while self.fill() {}
        self.buf.split_off(self.taken)
    }

    /// Reads more; false when the connection is closed.
    #[track_caller]
    fn fill(&mut self) -> bool {
        let mut more = [0; 64 << 10];
        match self.stream.read(&mut more) {
            Ok(0) => false,
            Ok(bytes) => {
                self.buf.drain(..self.taken);
                self.taken = 0;
                self.buf.extend_from_slice(&more[..bytes]);
                true
            }
            Err(problem) if problem.kind() == ErrorKind::ConnectionReset => false,
            Err(problem) => panic!("expected a packet, got {problem}"),
        }
    }

    /// Publishes a message; `id` is 0 with QoS 0.
    #[track_caller]
    pub fn publish(&mut self, topic: &str, payload: &[u8], qos: Qos, id: u16) {
        self.publish_with(PublishHead { topic, qos, id, retain: false, dup: false }, payload, |_| {});
    }

    /// Publishes a message with properties.
    #[track_caller]
    pub fn publish_with(
        &mut self,
        head: PublishHead<'_>,
        payload: &[u8],
        write: impl FnOnce(&mut PropertyWriter<'_>),
    ) {
        let mut properties = Vec::new();
        write(&mut PropertyWriter::new(&mut properties));
        let version = self.version;
        self.send(|out| {
            write_publish(out, &head, version, &properties, payload.len());
            out.extend_from_slice(payload);
        });
    }

    /// Subscribes and returns the answer.
    #[track_caller]
    pub fn subscribe(&mut self, filter: &str, qos: Qos) -> Reason {
        self.subscribe_with(filter, SubscribeOptions { qos, ..SubscribeOptions::default() }, None)
    }

    /// Subscribes with options and an identifier, and returns the answer.
    #[track_caller]
    pub fn subscribe_with(&mut self, filter: &str, options: SubscribeOptions, id: Option<u32>) -> Reason {
        let version = self.version;
        self.send(|out| write_subscribe(out, 9, version, id, [(filter, options)]));
        self.packet(|packet| match packet {
            Packet::SubAck(ack) if ack.id == 9 => ack.reasons[0],
            other => panic!("expected SUBACK, got {other:?}"),
        })
    }

    /// Waits for a message.
    #[track_caller]
    pub fn message(&mut self) -> Arrived {
        self.packet(|packet| match packet {
            Packet::Publish(publish) => Arrived {
                topic: publish.head.topic.to_owned(),
                payload: publish.payload.to_vec(),
                qos: publish.head.qos,
                id: publish.head.id,
                retain: publish.head.retain,
                dup: publish.head.dup,
                properties: format!("{:?}", publish.properties),
            },
            other => panic!("expected PUBLISH, got {other:?}"),
        })
    }

    /// Sends an acknowledgement.
    #[track_caller]
    pub fn acknowledge(&mut self, kind: Kind, id: u16) {
        let version = self.version;
        self.send(|out| write_ack(out, kind, id, version, Reason::SUCCESS));
    }

    /// Waits for an acknowledgement, and returns its reason code.
    #[track_caller]
    pub fn acknowledged(&mut self, kind: Kind, id: u16) -> Reason {
        self.packet(|packet| match packet {
            Packet::Ack(ack) if (ack.kind, ack.id) == (kind, id) => ack.reason,
            other => panic!("expected {kind} of {id}, got {other:?}"),
        })
    }

    /// Sends DISCONNECT, and waits until the connection is closed.
    #[track_caller]
    pub fn disconnect(mut self) {
        self.send(|out| out.extend_from_slice(&[0xe0, 0]));
        assert_eq!(self.rest(), b"");
    }
}
