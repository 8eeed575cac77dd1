//! The thread that repairs blocks, and *scrubs* in between: it reads all stored data at a bounded rate, so that damage
//! is found while other copies are still sound.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use posthouse_node::actions::AdminError;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::{Inquiry, check_confirmed};
use posthouse_node::cluster::requests::relay::Command;
use posthouse_storage::engine::Storage;
use posthouse_storage::segment::{SegmentId, SegmentStore, is_damage};
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::random::Random;
use serde::{Deserialize, Serialize};
use tracing::{error, info, warn};

use super::blocks::{Block, FILES_PER_LISTING};
pub use super::state::ScrubRow;
use super::{comparing, rounds};
use crate::repair::state::Repairs;

/// How often the thread looks for damage.
const TICK: Duration = Duration::from_millis(200);

/// The longest time from the start to the first pass, so that a node which restarts daily is scrubbed too.
const FIRST_PASS: Duration = Duration::from_secs(600);

/// A smaller block counts as so many bytes against the rate.
const BLOCK_BYTES_MIN: u64 = 4096;

/// `[scrub]`
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScrubSettings {
    /// Time between the beginnings of passes; none for passes on request only.
    pub every: Option<Duration>,
    /// Bytes that a pass reads in a second, at least 1.
    pub rate: u64,
}

impl Default for ScrubSettings {
    fn default() -> Self {
        Self { every: Some(Duration::from_secs(86_400)), rate: 8 << 20 }
    }
}

impl ScrubSettings {
    /// When the first pass after a start is due.
    pub fn first_pass(&self) -> Option<Instant> {
        self.every.map(|every| Instant::now() + every.min(FIRST_PASS))
    }
}

/// The time that a block takes at a rate in bytes per second.
pub fn reading_time(bytes: u64, rate: u64) -> Duration {
    Duration::from_secs_f64(bytes.max(BLOCK_BYTES_MIN) as f64 / rate as f64)
}

/// Asks for a node's row, and for a pass if it `begins`.
#[derive(Serialize, Deserialize)]
struct Scrub {
    begins: bool,
}

impl Command for Scrub {
    const NAME: &str = "scrub";
    const IS_BULKY: bool = false;
    type Output = ScrubRow;
}

/// Starts the thread, if the broker has a data directory. Its replication groups must have started.
///
/// # Errors
/// The system cannot start a thread.
pub fn start(broker: &Arc<Broker>, repairs: &Arc<Repairs>, settings: ScrubSettings) -> io::Result<()> {
    let has_storage = broker.store().storage().is_some();
    let resting = if has_storage && settings.every.is_some() { "idle" } else { "off" };
    resting.clone_into(&mut repairs.row.lock().state);
    repairs.row.lock().repairs += posthouse_storage::repairs::count();
    broker.serve_command_with(repairs, |broker, repairs, Scrub { begins }| {
        repairs.is_pass_wanted.fetch_or(begins, Ordering::Relaxed);
        Ok(own_row(broker, repairs))
    });
    let Some(weak) = has_storage.then(|| Arc::downgrade(broker)) else { return Ok(()) };
    comparing::start(broker, repairs)?;
    let repairs = repairs.clone();
    broker.workers().spawn("scrub", move |stopping| {
        let mut due = settings.first_pass();
        let (mut pass, mut pause) = (None, Duration::ZERO);
        while stopping.pause(pause)
            && let Some(broker) = weak.upgrade()
            && let Some(storage) = broker.store().storage()
        {
            let now = Instant::now();
            if pass.is_none()
                && (repairs.is_pass_wanted.swap(false, Ordering::Relaxed)
                    || due.is_some_and(|due| due <= now))
            {
                due = settings.every.map(|every| now + every);
                pass = Some(Pass::begin(&broker, &repairs, storage, settings.rate));
            }
            let ended = pass.take_if(|pass| !pass.advance(&broker, &repairs, storage.messages.segments()));
            rounds::run(&broker, &repairs, &mut repairs.damage.lock());
            ended.into_iter().for_each(|pass| pass.end(&mut repairs.row.lock(), resting));
            pause = TICK.saturating_sub(now.elapsed());
        }
    })
}

/// The row of this node.
pub fn own_row(broker: &Broker, repairs: &Repairs) -> ScrubRow {
    let incomplete_queues = comparing::own_differences(broker, repairs).len() as u64;
    ScrubRow { node: broker.settings().node_name.clone(), incomplete_queues, ..repairs.row.lock().clone() }
}

/// The rows of all nodes that answer. Blocks while they are asked.
pub fn status(broker: &Broker, repairs: &Repairs) -> Vec<ScrubRow> {
    Inquiry::of_others(broker, &Scrub { begins: false }).with_own(own_row(broker, repairs))
}

/// Has every node begin a pass, after the one that it may be making.
///
/// # Errors
/// A node does not answer. The others begin all the same.
pub fn begin(broker: &Broker, repairs: &Repairs) -> Result<(), AdminError> {
    repairs.is_pass_wanted.store(true, Ordering::Relaxed);
    check_confirmed(broker, &Inquiry::of_others(broker, &Scrub { begins: true }).answers())
}

/// One reading of everything that was stored at its beginning.
struct Pass {
    rate: u64,
    began: Instant,
    /// The node's counts at that time.
    before: ScrubRow,
    /// When the rate allows the next read.
    next_read: Instant,
    /// The files whose blocks are not listed yet.
    files: Vec<SegmentId>,
    blocks: std::vec::IntoIter<Block>,
    /// The file that is being read.
    file: Option<SegmentId>,
}

impl Pass {
    fn begin(broker: &Broker, repairs: &Repairs, storage: &Storage, rate: u64) -> Self {
        let (began, before) = (Instant::now(), own_row(broker, repairs));
        "scrubbing".clone_into(&mut repairs.row.lock().state);
        comparing::begin(broker, repairs);
        // What a start would read from the checkpoint and the log is in memory, so writing it anew also repairs it.
        rounds::check_saved(broker, storage.messages.checkpoint(broker, false));
        let mut files = storage.messages.segments().live_files();
        // Passes that restarts cut short then miss different files.
        let first = Random::seeded().next_number().checked_rem(files.len() as u64);
        files.rotate_left(first.unwrap_or(0) as usize);
        let mut pass =
            Self { rate, began, before, next_read: began, files, blocks: Vec::new().into_iter(), file: None };
        match storage.meta.verify() {
            Ok(verified) => {
                pass.count(repairs, verified.bytes);
                repairs.row.lock().repairs += u64::from(verified.repaired.is_some());
            }
            Err(problem) => error!(%problem, "cannot verify the stored definitions"),
        }
        pass
    }

    /// Reads for up to a tick, as far as the rate allows. Returns whether more is left.
    fn advance(&mut self, broker: &Broker, repairs: &Repairs, segments: &SegmentStore) -> bool {
        let now = Instant::now();
        // Time that was spent otherwise allows no burst.
        self.next_read = self.next_read.max(now.checked_sub(TICK).unwrap_or(now));
        while self.next_read <= now && now.elapsed() < TICK {
            let block = self.blocks.next();
            self.enter(block.as_ref().map(|block| block.location.file), segments);
            match block {
                Some(block) => match block.verify(segments) {
                    Err(problem) if !is_damage(&problem) => {
                        warn!(%problem, "cannot scrub a block");
                        break;
                    }
                    _ => self.count(repairs, block.location.len.into()),
                },
                None if self.files.is_empty() => return false,
                None => {
                    let files = self.files.drain(self.files.len().saturating_sub(FILES_PER_LISTING)..);
                    let mut blocks = Block::list(broker.vhosts().all_queues(), &files.collect());
                    blocks.dedup_by_key(|block| block.place());
                    self.blocks = blocks.into_iter();
                }
            }
        }
        true
    }

    /// The system's cache must neither answer for the disk, nor fill with what nobody else reads.
    fn enter(&mut self, file: Option<SegmentId>, segments: &SegmentStore) {
        let former = std::mem::replace(&mut self.file, file);
        if former != file {
            former.into_iter().chain(file).for_each(|file| segments.drop_cache(file));
        }
    }

    fn count(&mut self, repairs: &Repairs, bytes: u64) {
        repairs.row.lock().scrubbed_bytes += bytes;
        self.next_read += reading_time(bytes, self.rate);
    }

    fn end(self, row: &mut ScrubRow, state: &str) {
        let (bytes, repairs) =
            (row.scrubbed_bytes - self.before.scrubbed_bytes, row.repairs - self.before.repairs);
        (row.state, row.passes) = (state.to_owned(), row.passes + 1);
        (row.last_pass_at, row.last_pass_ms) =
            (Some(now_ms()), Some(self.began.elapsed().as_millis() as u64));
        (row.last_pass_bytes, row.last_pass_repairs) = (Some(bytes), Some(repairs));
        info!(bytes, repairs, damaged_blocks = row.damaged_blocks, "stored data scrubbed");
    }
}
