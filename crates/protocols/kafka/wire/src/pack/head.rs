//! The head of a stored batch: how it is corrected, and how a consumer gets it.

use posthouse_model::message::pack::Pack;

use crate::batch::{CRC_END, CRC_START, FORMAT, HEAD_BYTES, Head, LENGTH_END, NO_LEADER_EPOCH};

/// The bytes of the details before the head.
const FRAME_BYTES: usize = 4;

/// The details of a pack that is being made.
pub(crate) struct Details {
    bytes: [u8; FRAME_BYTES + size_of::<Head>()],
    is_changed: bool,
}

impl Details {
    pub(crate) fn of(frame_bytes: u32, head: &Head) -> Self {
        let mut bytes = [0; _];
        bytes[..FRAME_BYTES].copy_from_slice(&frame_bytes.to_be_bytes());
        bytes[FRAME_BYTES..].copy_from_slice(head);
        Self { bytes, is_changed: false }
    }

    /// Sets the field that begins at this byte of a batch.
    pub(crate) fn set(&mut self, at: usize, value: &[u8]) {
        let field = &mut self.bytes[FRAME_BYTES + at - CRC_START..][..value.len()];
        self.is_changed |= field != value;
        field.copy_from_slice(value);
    }

    /// Returns the details, with a new checksum if a field has changed. Only then may the body be another.
    pub(crate) fn seal(&mut self, body: &[u8]) -> &[u8] {
        if self.is_changed {
            let of_head = crc32c::crc32c(&self.bytes[FRAME_BYTES + CRC_END - CRC_START..]);
            self.set(CRC_START, &crc32c::crc32c_append(of_head, body).to_be_bytes());
        }
        &self.bytes
    }
}

/// Appends what a consumer gets before the body of a whole pack.
pub fn write_head(out: &mut Vec<u8>, first_offset: u64, pack: &Pack<'_>) {
    out.extend_from_slice(&first_offset.to_be_bytes());
    out.extend_from_slice(&((HEAD_BYTES - LENGTH_END + pack.body.len()) as u32).to_be_bytes());
    out.extend_from_slice(&NO_LEADER_EPOCH.to_be_bytes());
    out.extend_from_slice(&FORMAT.to_be_bytes());
    out.extend_from_slice(pack.details.get(FRAME_BYTES..).unwrap_or_default());
}
