//! Writes durable blocks in small steps, so that the log's syncs, and with them confirms, never wait behind much.
//!
//! Each step ends with an ordinary sync. So the pace follows the speed of the disk, and a failed write stops the store,
//! as it does in the sync of a checkpoint.

use posthouse_model::sync::Mutex;

use super::appender::{Appender, block_bytes};
use super::{BlockIn, Location, SegmentStore, UNSYNCED_FILES};
use crate::disk::PACE_BYTES;
use crate::error::StorageError;
use crate::reserve::Purpose;

/// How blocks go to the disk. Transient ones are left to the system in both cases.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pace {
    /// The writer waits for the disk whenever 512 KiB are not synced. A block is never divided.
    InSteps,
    /// The writer does not wait, because memory or the log is filling up, or no confirm can be delayed.
    AtOnce,
}

impl SegmentStore {
    /// Adds the locations of the blocks to `placed`; after an error it has those to be released.
    pub(super) fn place_at(
        &self,
        pace: Pace,
        (appender, purpose): (&Mutex<Appender>, Purpose),
        mut blocks: &[BlockIn],
        placed: &mut Vec<Location>,
    ) -> Result<(), StorageError> {
        let step_bytes = if pace == Pace::InSteps { PACE_BYTES } else { u64::MAX };
        while !blocks.is_empty() {
            let mut appender = appender.lock();
            let (step, later) = blocks.split_at(count_until(blocks, appender.unsynced_bytes(), step_bytes));
            appender.purpose = purpose;
            appender.place(self, step, placed)?;
            let is_due =
                appender.unsynced_bytes() >= step_bytes || appender.unsynced_files() > UNSYNCED_FILES;
            drop(appender);
            // Without a file descriptor only the directory is left for a later sync.
            if is_due
                && let Err(error) = self.sync()
                && !error.is_out_of_files()
            {
                return Err(error);
            }
            blocks = later;
        }
        Ok(())
    }
}

/// Returns the number of blocks with which `bytes` reach `enough`: at least one, and at most all.
fn count_until(blocks: &[BlockIn], mut bytes: u64, enough: u64) -> usize {
    let reaches = |block| {
        bytes += u64::from(block_bytes(block));
        bytes >= enough
    };
    blocks.iter().position(reaches).map_or(blocks.len(), |last| last + 1)
}
