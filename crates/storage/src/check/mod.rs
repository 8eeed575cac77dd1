//! `posthouse check DIR`: verifies a stopped broker's data directory and summarises its contents. Changes nothing.
//!
//! Everything is read: the metadata's checksums (in a copy in memory, since opening it may repair it), the newest
//! checkpoint, every block that it names, and the log from the checkpoint's position on. Blocks in segment files
//! without a reference are dead space, not damage.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use posthouse_model::ids::QueueId;

use crate::checkpoint::{self, QueueState};
use crate::datadir::DataDir;
use crate::disk::Disk;
use crate::disk::real::RealDisk;
use crate::disk::with_keys;
use crate::encryption::check_keys;
use crate::engine::{GroupRecovery, NoGroups, OpenError, Presence, Replay};
use crate::error::StorageError;
use crate::format_spare;
use crate::keys::Keyring;
use crate::meta::{self, MetaCensus};
use crate::segment::{self, Class, Location, SEGMENT_BYTES, SegmentStore};
use crate::wal;

/// The contents of a data directory.
#[derive(Debug, Default)]
pub struct CheckReport {
    /// The metadata; `None` when it is damaged or was never made.
    pub meta: Option<MetaCensus>,
    /// Queues that have messages or a state, in ascending order, and how many live durable messages each has.
    pub queues: Vec<(QueueId, u64)>,
    /// Bytes of blocks that have a live message, or to which the log refers.
    pub live_bytes: u64,
    /// Bytes of all segment files.
    pub segment_bytes: u64,
    /// Segment files.
    pub segment_files: u64,
    /// Records in the log from the checkpoint on.
    pub log_records: u64,
    /// Bytes of those records.
    pub log_bytes: u64,
    /// The last stop was orderly.
    pub clean: bool,
    /// Every damaged place, each naming file, offset, expected and got. Empty if there is no damage.
    pub damages: Vec<String>,
}

impl CheckReport {
    /// Live durable messages.
    pub fn messages(&self) -> u64 {
        self.queues.iter().map(|(_, messages)| messages).sum()
    }

    /// Returns the bytes of segment files outside of such blocks.
    pub fn dead_bytes(&self) -> u64 {
        self.segment_bytes.saturating_sub(self.live_bytes)
    }
}

/// Checks the data directory `dir` of a broker that is in no cluster.
///
/// # Errors
/// When it is in use, is not a data directory, is of a newer format, has replication groups, or cannot be read. Damage
/// is no error but in the report.
pub fn check(dir: &Path) -> Result<CheckReport, OpenError> {
    check_with_groups(dir, None, &mut NoGroups)
}

/// As [`check`], for any data directory; `groups` gets what the log has of replication groups.
///
/// # Errors
/// As [`check`], but for groups; and when a key is missing.
pub fn check_with_groups(
    dir: &Path,
    keys: Option<Keyring>,
    groups: &mut dyn GroupRecovery,
) -> Result<CheckReport, OpenError> {
    let data = DataDir::open_read_only(dir)?;
    check_keys(dir, keys.as_ref())?;
    let mut report = CheckReport::default();
    report.damages.extend(format_spare::find_damage(dir));
    if meta::has_spare(&data.meta_file())
        && let Some(damage) = meta::find_damage(&data.meta_file())
    {
        report.damages.push(damage.to_string());
    } else if meta::exists(&data.meta_file()) {
        match meta::inspect(&data.meta_file(), keys.as_ref()) {
            Ok(census) => report.meta = Some(census),
            Err(damage) => report.damages.push(damage.to_string()),
        }
    } else if let Err(incomplete) = Presence::of(&RealDisk, dir)?.allows_no_definitions(dir) {
        report.damages.push(incomplete.to_string());
    }
    check_messages(with_keys(RealDisk, keys), dir, groups, &mut report)?;
    Ok(report)
}

/// Checks the log, the segments and the checkpoints in `dir`.
fn check_messages(
    disk: Arc<dyn Disk>,
    dir: &Path,
    groups: &mut dyn GroupRecovery,
    report: &mut CheckReport,
) -> Result<(), StorageError> {
    let loaded = match checkpoint::load(&*disk, dir) {
        Ok(loaded) => loaded,
        Err(damage @ StorageError::Corrupt { .. }) => {
            report.damages.push(damage.to_string());
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    report.damages.extend(loaded.damages.iter().map(ToString::to_string));
    if let Some(missing) = checkpoint::spare::find_missing(&*disk, dir, &loaded) {
        report.damages.push(missing.to_string());
        return Ok(());
    }
    let (start, stopped_at, states) =
        loaded.checkpoint.map_or((0, None, Vec::new()), |c| (c.lsn, c.stopped_at, c.queues));
    let names_segments = states.iter().any(|state| !state.blocks.is_empty());
    if let Err(incomplete) = Presence::of(&*disk, dir)?.check(dir, names_segments) {
        report.damages.push(incomplete.to_string());
    }
    // Opening only lists the files; nothing is written or deleted below.
    let segments = Arc::new(SegmentStore::open(Arc::clone(&disk), dir, 0, SEGMENT_BYTES)?);
    check_blocks(&segments, &states, report)?;
    let places = |location: &Location| (location.file, location.offset);
    let named: HashSet<_> =
        states.iter().flat_map(|state| &state.blocks).map(|it| places(&it.location)).collect();
    let mut replay = Replay::counting(&segments, states);
    let mut is_clean = stopped_at.is_some();
    groups.begin(start);
    let log = wal::verify(&*disk, &dir.join("wal"), start, &mut |lsn, record| {
        is_clean &= stopped_at.is_some_and(|end| lsn < end);
        replay.apply_or_pass_on(lsn, record, groups)
    })?;
    groups.end(&log);
    report.log_records = log.records;
    report.log_bytes = log.bytes;
    report.clean = is_clean;
    let queues = replay.finish(report.clean);
    let mut by_queue = BTreeMap::new();
    for backlog in &queues {
        *by_queue.entry(backlog.id.without_backlog()).or_insert(0) += backlog.state.live();
    }
    report.queues = by_queue.into_iter().collect();
    report.damages.extend(log.damage.iter().map(|damage| damage.error().to_string()));
    let missing: Vec<_> = replay.damages.iter().map(ToString::to_string).collect();
    report.damages.extend(missing);
    report.damages.sort();
    report.damages.dedup();
    let usage = segments.usage(Class::Durable);
    report.segment_files = usage.files;
    report.segment_bytes = usage.bytes;
    let only_in_log = log.blocks.iter().filter(|block| !named.contains(&places(block)));
    let present = only_in_log.filter(|block| segments.size_of(block.file) > 0);
    report.live_bytes = usage.live_bytes + present.map(|block| u64::from(block.len)).sum::<u64>();
    Ok(())
}

/// Reads every block that the checkpoint names.
fn check_blocks(
    segments: &SegmentStore,
    states: &[QueueState],
    report: &mut CheckReport,
) -> Result<(), StorageError> {
    let mut shared = HashSet::new();
    for state in states {
        for block in &state.blocks {
            // A shared block does not name the queues that refer to it, so it is checked once for all equal references.
            if block.location.shared && !shared.insert(block.location) {
                continue;
            }
            match segments.read(&block.location, state.id, block.first_seq) {
                Err(error @ StorageError::Corrupt { .. }) => report.damages.push(error.to_string()),
                // Reported later, with the number of lost messages.
                Err(error) if segment::is_gone(&error) => {}
                read => drop(read?),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
