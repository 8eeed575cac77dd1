//! A client's first record, for the one wish that the TLS library does not read: small devices ask for small records
//! (RFC 6066, section 4, and RFC 8449), and fail at a larger one.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt};

/// Bytes before a record's contents: its type, version and length.
pub(crate) const HEADER_BYTES: usize = 5;

/// Bytes of a record's contents unless the client asks for fewer.
const CONTENT_BYTES_MAX: usize = 1 << 14;

const HANDSHAKE: u8 = 22;
const MAX_FRAGMENT_LENGTH: u16 = 1;
const RECORD_SIZE_LIMIT: u16 = 28;

/// The beginning of a connection, which the handshake must be given first.
#[derive(Debug)]
pub struct Hello(pub Vec<u8>);

impl Hello {
    /// Reads the first record and nothing after it. Of another protocol only five bytes are read.
    ///
    /// # Errors
    /// The connection fails or ends.
    pub async fn read(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut record = vec![0; HEADER_BYTES];
        socket.read_exact(&mut record).await?;
        if let [HANDSHAKE, 3, _, high, low] = record[..] {
            let length = u16::from_be_bytes([high, low]);
            socket.take(length.into()).read_to_end(&mut record).await?;
        }
        Ok(Self(record))
    }

    /// The bytes of contents that the client accepts in a record, if that is fewer than usual.
    pub(crate) fn content_bytes_max(&self) -> Option<usize> {
        // The type and length of the message, the version, and the random number.
        let mut rest = self.0.get(HEADER_BYTES + 4 + 2 + 32..)?;
        // The session, the cipher suites, and the compressions.
        take::<1>(&mut rest).and(take::<2>(&mut rest)).and(take::<1>(&mut rest))?;
        let (mut extensions, mut most) = (rest.get(2..)?, None);
        while let Some(kind) = extensions.split_off(..2) {
            match (u16::from_be_bytes([kind[0], kind[1]]), take::<2>(&mut extensions)) {
                (MAX_FRAGMENT_LENGTH, Some(&[code @ 1..=4])) => most = most.or(Some(256 << code)),
                // It overrules the older extension. In TLS 1.3 it includes a byte for the type of the contents.
                (RECORD_SIZE_LIMIT, Some(&[high, low])) => {
                    most = Some(usize::from(u16::from_be_bytes([high, low])).max(64) - 1);
                }
                (_, Some(_)) => {}
                (_, None) => break,
            }
        }
        most.filter(|most| *most < CONTENT_BYTES_MAX - 1)
    }
}

/// Takes a field whose length is in its first `N` bytes.
fn take<'a, const N: usize>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = bytes.split_off(..N)?.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
    bytes.split_off(..length)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn with(extensions: &[u8]) -> Option<usize> {
        let before = [&[0; HEADER_BYTES + 38][..], &[1, 7, 0, 2, 0x13, 1, 1, 0, 0, extensions.len() as u8]];
        Hello([before[0], before[1], extensions].concat()).content_bytes_max()
    }

    #[test]
    fn both_extensions_are_read() {
        assert_eq!(with(&[0, 0, 0, 1, 9]), None);
        assert_eq!(with(&[0, 0, 0, 1, 9, 0, 1, 0, 1, 1]), Some(512));
        assert_eq!(with(&[0, 1, 0, 1, 4]), Some(4096));
        assert_eq!(with(&[0, 28, 0, 2, 4, 0, 0, 1, 0, 1, 1]), Some(1023));
        assert_eq!(with(&[0, 28, 0, 2, 0x40, 1]), None, "browsers name the usual size");
    }

    proptest! {
        #[test]
        fn any_extensions_give_a_usable_size(extensions in prop::collection::vec(0..30_u8, 0..40)) {
            prop_assert!(with(&extensions).is_none_or(|most| (63..CONTENT_BYTES_MAX).contains(&most)));
        }
    }
}
