//! Pre-built publishes: a buffer of many packets of equal length, in which only identifier, sequence and time are
//! patched before it is written.

use std::ops::Range;

use posthouse_mqtt::packet::{PublishHead, Qos, Version, write_publish};

use crate::payload;
use crate::publishing::Prepared;

/// Bytes of one write without a limit of rate or window.
const WRITE_BYTES: usize = 128 << 10;

/// Packet identifiers are from 1 to this.
pub(super) const ID_MAX: u64 = 65_535;

/// Returns the packet identifier of message number `sequence`, from 0.
pub(super) fn id_of(sequence: u64) -> u16 {
    (sequence % ID_MAX) as u16 + 1
}

/// The messages of one publisher, all to one topic.
pub(super) struct Packets {
    bytes: Vec<u8>,
    stride: usize,
    units: usize,
    /// Where the packet identifier is.
    id_at: Option<usize>,
    payload_at: usize,
    varying: usize,
    publisher: u16,
    /// Messages stamped so far.
    sent: u64,
}

impl Packets {
    /// Encodes as many messages as one write takes.
    pub(super) fn new(publisher: u16, topic: &str, qos: Qos, version: Version, size: usize) -> Self {
        let head = PublishHead { topic, qos, id: 1, retain: false, dup: false };
        let mut one = Vec::new();
        write_publish(&mut one, &head, version, b"", size);
        let payload_at = one.len();
        let property_bytes = usize::from(version == Version::V5);
        let id_at = (qos > Qos::AtMostOnce).then(|| payload_at - property_bytes - size_of::<u16>());
        one.extend_from_slice(&payload::blank(size));
        let units = (WRITE_BYTES / one.len()).max(1);
        let varying = payload::varying(size);
        Self {
            stride: one.len(),
            bytes: one.repeat(units),
            units,
            id_at,
            payload_at,
            varying,
            publisher,
            sent: 0,
        }
    }
}

impl Prepared for Packets {
    fn sent(&self) -> u64 {
        self.sent
    }

    fn stamp(&mut self, wanted: u64, nanos: u64) -> (u64, Range<usize>) {
        let n = self.units.min(usize::try_from(wanted).unwrap_or(usize::MAX));
        let range = 0..n * self.stride;
        for (unit, sequence) in self.bytes[range.clone()].chunks_exact_mut(self.stride).zip(self.sent..) {
            if let Some(at) = self.id_at {
                unit[at..at + size_of::<u16>()].copy_from_slice(&id_of(sequence).to_be_bytes());
            }
            let payload = &mut unit[self.payload_at..self.payload_at + self.varying];
            payload::stamp(payload, payload::word(self.publisher, sequence), nanos);
        }
        self.sent += n as u64;
        (n as u64, range)
    }

    fn bytes(&self, range: Range<usize>) -> &[u8] {
        &self.bytes[range]
    }
}

#[cfg(test)]
mod tests {
    use posthouse_mqtt::packet::{PACKET_BYTES_MAX, Packet, next_frame};

    use super::*;

    #[test]
    fn packets_are_numbered_and_read_as_written() {
        for (version, qos, size) in [
            (Version::V311, Qos::AtMostOnce, 16),
            (Version::V5, Qos::AtLeastOnce, 300),
            (Version::V311, Qos::ExactlyOnce, 200_000),
        ] {
            let mut packets = Packets::new(7, "a/b", qos, version, size);
            let mut sequence = 0;
            for wanted in [1, 3, 2] {
                let (n, range) = packets.stamp(wanted, 9);
                let mut bytes = packets.bytes(range);
                for _ in 0..n {
                    let (frame, used) = next_frame(bytes, PACKET_BYTES_MAX).unwrap().unwrap();
                    let Ok(Packet::Publish(publish)) = frame.read(version) else {
                        panic!("expected PUBLISH")
                    };
                    let id = if qos == Qos::AtMostOnce { 0 } else { id_of(sequence) };
                    assert_eq!((publish.head.topic, publish.head.id), ("a/b", id));
                    assert!(publish.payload.len() == size && payload::is_filler(publish.payload, 0, size));
                    let (word, nanos) = payload::read(publish.payload);
                    assert_eq!((word.map(payload::split), nanos), (Some((7, sequence)), Some(9)));
                    sequence += 1;
                    bytes = &bytes[used..];
                }
                assert_eq!((bytes, packets.sent()), (&b""[..], sequence));
            }
        }
        assert_eq!([id_of(0), id_of(65_534), id_of(65_535)], [1, 65_535, 1]);
    }
}
