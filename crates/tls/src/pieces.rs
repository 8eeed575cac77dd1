//! Copies plaintext to and from a connection in small pieces.
//!
//! The C library copies more than 2,112 bytes with `rep movsb`. AMD's Zen 3 and 4 take fifteen times as long for that
//! when the target is 1 to 31 bytes further into its page than the source. This holds for a record's content: it
//! follows 5 bytes of header, and large buffers are page-aligned.

use std::io::{self, IoSlice, Write};

/// Bytes that are copied at a time.
const PIECE_BYTES: usize = 2 << 10;

/// Pieces of a full record.
const RECORD_PIECES: usize = (16 << 10) / PIECE_BYTES;

/// Writes slices to a TLS connection's writer, in order. Returns how many bytes it accepted.
///
/// # Errors
/// The writer fails.
pub fn write(mut writer: impl Write, parts: &[IoSlice<'_>]) -> io::Result<usize> {
    let mut pieces = parts.iter().flat_map(|part| part.chunks(PIECE_BYTES));
    let mut written = 0;
    loop {
        let mut record = [IoSlice::new(&[]); RECORD_PIECES];
        let mut bytes = 0;
        for (place, piece) in record.iter_mut().zip(&mut pieces) {
            *place = IoSlice::new(piece);
            bytes += piece.len();
        }
        let taken = writer.write_vectored(&record)?;
        written += taken;
        if taken < bytes || bytes == 0 {
            return Ok(written);
        }
    }
}

/// Appends decrypted bytes.
pub fn append(to: &mut Vec<u8>, bytes: &[u8]) {
    bytes.chunks(PIECE_BYTES).for_each(|piece| to.extend_from_slice(piece));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A writer with a limited capacity, which accepts at most one record per call.
    struct Limited {
        taken: Vec<u8>,
        capacity: usize,
        writes: usize,
    }

    impl Write for Limited {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.write_vectored(&[IoSlice::new(bytes)])
        }

        fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
            let bytes: Vec<u8> = parts.iter().flat_map(|part| part.iter().copied()).collect();
            assert!(bytes.len() <= 16 << 10);
            let taken = bytes.len().min(self.capacity);
            self.taken.extend_from_slice(&bytes[..taken]);
            self.capacity -= taken;
            self.writes += usize::from(taken > 0);
            Ok(taken)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn bytes_are_written_in_full_records_until_the_connection_takes_no_more() {
        let bytes: Vec<u8> = (0..100_000_u32).map(|number| (number % 251) as u8).collect();
        for capacity in [0, 1, 2_048, 16_384, 50_000, 100_000, 200_000] {
            let mut writer = Limited { taken: Vec::new(), capacity, writes: 0 };
            let written = write(&mut writer, &[IoSlice::new(&bytes)]).unwrap();
            assert_eq!(written, capacity.min(bytes.len()));
            assert!(writer.taken == bytes[..written]);
            assert_eq!(writer.writes, written.div_ceil(16 << 10));
        }
    }

    #[test]
    fn parts_are_written_in_order() {
        let bytes: Vec<u8> = (0..60_000_u32).map(|number| (number % 251) as u8).collect();
        let (first, rest) = bytes.split_at(7);
        let (second, third) = rest.split_at(40_001);
        let parts = [first, second, &[], third].map(IoSlice::new);
        let mut writer = Limited { taken: Vec::new(), capacity: usize::MAX, writes: 0 };
        assert_eq!(write(&mut writer, &parts).unwrap(), bytes.len());
        assert!(writer.taken == bytes);
        let mut copied = vec![9];
        append(&mut copied, &bytes);
        assert!(copied[1..] == bytes);
    }
}
