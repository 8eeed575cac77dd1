//! Conversations with the broker to the byte, short enough for tables.
//!
//! | in a script | stands for |
//! |---|---|
//! | `>` | the client sends what follows |
//! | `<` | the broker answers exactly what follows |
//! | `~` | the broker closes the connection silently |
//! | `~82` | the broker sends this reason first. Reasons from 80 on are not sent in 3.1.1 |
//! | `00 0102` | bytes |
//! | `#1` | the packet identifier of the first message in a persistent session |
//! | `'text'` | length-prefixed text |
//! | `=text` | the same without its length |
//! | `[...]` | the bytes between the brackets, length-prefixed |
//! | `{}` | a zero that only 5.0 has: no properties, or success |
//! | `{server}` | the properties of a CONNACK |
//! | `{session}` | no properties, but in 5.0 a session that stays for 100 s |
//! | `{version}` | the protocol's name and version |

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use posthouse_mqtt::packet::{PACKET_BYTES_MAX, Packet, Version, next_frame};
use posthouse_mqtt::property::Property;
use posthouse_testkit::{Broker, TIMEOUT};

use crate::mqtt::unique;

/// The broker is free to choose packet identifiers, and derives them from the messages' numbers. Those begin elsewhere
/// in a quorum queue, which a persistent session has in a cluster.
const QUORUM_IDS_AFTER: u16 = 0x9097;

/// A client that has a conversation.
pub(super) struct Talk {
    socket: TcpStream,
    version: Version,
    is_balanced: bool,
}

impl Talk {
    /// Connects, and sends nothing.
    pub(super) fn connect(broker: &Broker, version: Version) -> Self {
        let socket = TcpStream::connect(broker.mqtt_address()).unwrap();
        socket.set_nodelay(true).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self { socket, version, is_balanced: broker.is_balanced() }
    }

    /// Connects with a clean session.
    pub(super) fn open(broker: &Broker, version: Version) -> Self {
        let id = unique("talk");
        Self::open_as(
            broker,
            version,
            &format!("> 10[{{version}} 02 0000 {{}} '{id}'] < 20[0000 {{server}}]"),
        )
    }

    /// Connects, and begins with a script.
    pub(super) fn open_as(broker: &Broker, version: Version, script: &str) -> Self {
        let mut talk = Self::connect(broker, version);
        talk.go(script);
        talk
    }

    /// Continues with a script.
    pub(super) fn go(&mut self, script: &str) {
        let starts: Vec<usize> = script.match_indices(['>', '<', '~']).map(|(at, _)| at).collect();
        for (&start, end) in starts.iter().zip(starts.iter().skip(1).chain([&script.len()])) {
            let (direction, words) = script[start..*end].split_at(1);
            let ids_after = if self.is_balanced { QUORUM_IDS_AFTER } else { 0 };
            let bytes = encode(words, self.version, ids_after);
            match direction {
                ">" => self.socket.write_all(&bytes).unwrap(),
                "<" => {
                    let mut answer = vec![0; bytes.len()];
                    let read = self.socket.read_exact(&mut answer);
                    let is_reordered = self.is_balanced && acks_first(&answer) == acks_first(&bytes);
                    assert!(
                        read.is_ok() && (answer == bytes || is_reordered),
                        "{:?}: {script}\nexpected {bytes:02x?}\n     got {answer:02x?}",
                        self.version
                    );
                }
                _ => self.check_end(bytes.first().copied(), script),
            }
        }
    }

    /// Waits until the connection is closed, and looks at the last packet.
    fn check_end(&mut self, code: Option<u8>, script: &str) {
        let mut last = Vec::new();
        if let Err(problem) = self.socket.read_to_end(&mut last)
            && problem.kind() != ErrorKind::ConnectionReset
        {
            panic!("{script}: {problem}");
        }
        let context = format!("{:?}: {script}\ngot {last:02x?}", self.version);
        let code = match code {
            Some(code) if self.version == Version::V5 => code,
            Some(code @ ..0x80) => return assert_eq!(last, [0x20, 2, 0, code], "{context}"),
            _ => return assert_eq!(last, b"", "{context}"),
        };
        let (frame, bytes) = next_frame(&last, PACKET_BYTES_MAX).unwrap().expect(&context);
        assert_eq!(bytes, last.len(), "nothing follows: {context}");
        let (said, properties) = match frame.read(self.version).expect(&context) {
            Packet::ConnAck(ack) if !ack.session_present => (ack.code, ack.properties),
            Packet::Disconnect(disconnect) => (disconnect.reason.code(), disconnect.properties),
            other => panic!("{other:?}: {context}"),
        };
        assert_eq!(said, code, "{context}");
        assert!(properties.iter().all(|(property, _)| property == Property::ReasonString), "{context}");
    }
}

/// Runs each script on its own connection, in both versions.
pub(super) fn each(broker: &Broker, scripts: &[&str]) {
    for version in [Version::V311, Version::V5] {
        scripts.iter().for_each(|script| Talk::open(broker, version).go(script));
    }
}

/// Runs each script on its own connection, in 5.0.
pub(super) fn each_of_5(broker: &Broker, scripts: &[&str]) {
    scripts.iter().for_each(|script| Talk::open(broker, Version::V5).go(script));
}

/// Splits bytes into packets, and puts PUBACK and PUBREC first. They wait for disks and other nodes, and MQTT lets the
/// delivery of their message overtake them.
fn acks_first(mut bytes: &[u8]) -> Vec<&[u8]> {
    let mut packets = Vec::new();
    while let Ok(Some((_, length))) = next_frame(bytes, PACKET_BYTES_MAX) {
        packets.push(&bytes[..length]);
        bytes = &bytes[length..];
    }
    packets.sort_by_key(|packet| !matches!(packet[0], 0x40 | 0x50));
    packets.push(bytes);
    packets
}

/// Turns the words of a script into bytes.
fn encode(words: &str, version: Version, ids_after: u16) -> Vec<u8> {
    let (mut groups, mut rest) = (vec![Vec::new()], words.trim_start());
    while let Some(first) = rest.chars().next() {
        let until = |end: &[char]| rest[1..].split(end).next().unwrap_or_default();
        let mut put = |bytes: &[u8]| groups.last_mut().unwrap().extend_from_slice(bytes);
        let taken = match first {
            '[' => {
                groups.push(Vec::new());
                1
            }
            ']' => {
                let group = groups.pop().unwrap();
                let out = groups.last_mut().expect("a bracket that was opened");
                put_length(out, group.len());
                out.extend(group);
                1
            }
            '\'' => {
                let text = until(&['\'']);
                put(&(text.len() as u16).to_be_bytes());
                put(text.as_bytes());
                text.len() + 2
            }
            '#' => {
                put(&(ids_after + rest[1..2].parse::<u16>().expect(words)).to_be_bytes());
                2
            }
            '=' => {
                let text = until(&[' ', ']']);
                put(text.as_bytes());
                text.len() + 1
            }
            '{' => {
                let name = until(&['}']);
                put(named(name, version));
                name.len() + 2
            }
            _ => {
                put(&[u8::from_str_radix(&rest[..2], 16).expect(words)]);
                2
            }
        };
        rest = rest[taken..].trim_start();
    }
    assert_eq!(groups.len(), 1, "as many brackets are closed as opened: {words}");
    groups.remove(0)
}

fn named(name: &str, version: Version) -> &'static [u8] {
    match (name, version) {
        ("version", Version::V5) => b"\0\x04MQTT\x05",
        ("version", _) => b"\0\x04MQTT\x04",
        (_, Version::V31 | Version::V311) => b"",
        // 16 topic aliases, packets of 16 MiB, and 10,000 unacknowledged publishes.
        ("server", _) => &[11, 0x22, 0, 16, 0x27, 1, 0, 0, 0, 0x21, 0x27, 0x10],
        ("session", _) => &[5, 0x11, 0, 0, 0, 100],
        _ => &[0],
    }
}

/// Appends a variable-length integer, independently of the broker's encoder.
fn put_length(out: &mut Vec<u8>, mut length: usize) {
    while length > 127 {
        out.push((length % 128) as u8 | 128);
        length /= 128;
    }
    out.push(length as u8);
}
