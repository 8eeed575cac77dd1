//! Prepared publishes, and their packet identifiers.

use posthouse_mqtt::packet::{PublishHead, Qos, Version, write_publish};

use crate::repeated::{Identifier, Repeated};

/// Packet identifiers are from 1 to this.
pub(super) const ID_MAX: u64 = 65_535;

/// Returns the packet identifier of message number `sequence`, from 0.
pub(super) fn id_of(sequence: u64) -> u16 {
    (sequence % ID_MAX) as u16 + 1
}

/// Prepares the messages of one publisher, all to one topic.
pub(super) fn packets(publisher: u16, topic: &str, qos: Qos, version: Version, size: usize) -> Repeated {
    let mut head = Vec::new();
    write_publish(
        &mut head,
        &PublishHead { topic, qos, id: 1, retain: false, dup: false },
        version,
        b"",
        size,
    );
    let property_bytes = usize::from(version == Version::V5);
    let identifier = (qos > Qos::AtMostOnce).then(|| Identifier {
        at: head.len() - property_bytes - size_of::<u16>(),
        write: |bytes, sequence| bytes[..size_of::<u16>()].copy_from_slice(&id_of(sequence).to_be_bytes()),
    });
    Repeated::new(publisher, &head, size, b"", identifier)
}

#[cfg(test)]
mod tests {
    use posthouse_mqtt::packet::{PACKET_BYTES_MAX, Packet, next_frame};

    use super::*;
    use crate::payload;
    use crate::publishing::Prepared;

    #[test]
    fn packets_are_numbered_and_read_as_written() {
        for (version, qos, size) in [
            (Version::V311, Qos::AtMostOnce, 16),
            (Version::V5, Qos::AtLeastOnce, 300),
            (Version::V311, Qos::ExactlyOnce, 200_000),
        ] {
            let mut packets = packets(7, "a/b", qos, version, size);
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
