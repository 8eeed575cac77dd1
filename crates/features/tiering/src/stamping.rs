//! Keeps an old copy of a data directory from sweeping: it would take the original's newer objects for leftovers.
//!
//! The stamp is raised at the start, after uploads are recorded, as often as a hold is renewed, and before a sweep ends
//! claims. This has its own thread, because nothing else must wait for a full disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use posthouse_backup::{Error, Result};
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::requests::relay::Command;
use posthouse_storage::meta::{MetaOp, MetaTable};
use serde::{Deserialize, Serialize};

use super::status::Area;
use super::{Objects, Round};

/// The key of the stamp in the table `system`. Each node has its own.
const KEY: &[u8] = b"tiering_stamp";

/// The pause between two looks for recorded uploads, and the longest after a failure.
const PAUSE: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(10);

/// After so many raises, every earlier copy is behind. The first may be under way, and the second may only bring the
/// store level with a copy that was made between the two writes of a failed raise.
const OUTDATING_RAISES: u64 = 3;
const OUTDATING_TIME: Duration = Duration::from_secs(20);

#[derive(Serialize, Deserialize)]
struct OutdateCopies {}

impl Command for OutdateCopies {
    const NAME: &str = "raise_tiering_stamp";
    const PATIENCE: Duration = OUTDATING_TIME;
    type Output = bool;
}

pub(super) fn serve_commands(broker: &Arc<Broker>, objects: &Arc<Objects>) {
    broker.serve_command_with(objects, |broker, objects, OutdateCopies {}| {
        Ok(outdate_own_copies(broker, objects))
    });
}

/// Leaves all copies that exist of any node's data directory behind their stamps. Blocks.
pub(super) fn outdate_copies(broker: &Broker, objects: &Objects) -> Result<()> {
    let answers = Inquiry::of_others(broker, &OutdateCopies {}).with_own(outdate_own_copies(broker, objects));
    match answers.into_iter().filter(|is_done| *is_done).count() > broker.other_names().len() {
        true => Ok(()),
        false => Err(Error("not all nodes can write to their disks and to the store".to_owned())),
    }
}

fn outdate_own_copies(broker: &Broker, objects: &Objects) -> bool {
    let counts = &objects.counts;
    let (wanted, began) = (counts.raises.load(Ordering::Acquire) + OUTDATING_RAISES, Instant::now());
    counts.wanted_raises.fetch_max(wanted, Ordering::Release);
    while counts.raises.load(Ordering::Acquire) < wanted {
        if began.elapsed() > OUTDATING_TIME || broker.workers().are_stopping() {
            return false;
        }
        std::thread::sleep(PAUSE);
    }
    true
}

pub(super) fn rounds() -> Round {
    let mut last: Option<(u64, Instant)> = None;
    Box::new(move |broker, objects| {
        let counts = &objects.counts;
        let [recorded, raises, wanted] =
            [&counts.recorded, &counts.raises, &counts.wanted_raises].map(|it| it.load(Ordering::Acquire));
        let is_fresh =
            last.is_some_and(|(count, at)| count == recorded && at.elapsed() < objects.renewal_period());
        if (is_fresh && raises >= wanted) || objects.run.get().is_none() {
            return PAUSE;
        }
        let problem =
            raise(broker, objects).err().map(|problem| format!("old objects are not deleted: {problem}"));
        last = problem.is_none().then(|| (recorded, Instant::now()));
        counts.raises.fetch_add(last.is_some().into(), Ordering::Release);
        objects.is_stamped.store(last.is_some(), Ordering::Release);
        if !broker.workers().are_stopping() {
            objects.problems.set(Area::Stamp, problem);
        }
        if last.is_some() { PAUSE } else { objects.settings.period(RETRY) }
    })
}

fn raise(broker: &Broker, objects: &Objects) -> Result<()> {
    objects.check_hold()?;
    let (meta, identity) = (broker.store().meta(), broker.store().identity());
    let system = meta.scan(MetaTable::System).map_err(|error| Error(error.to_string()))?;
    let stored = system.iter().find(|(key, _)| key == KEY);
    let own: Option<u64> = stored.and_then(|(_, value)| str::from_utf8(value).ok()?.parse().ok());
    let next = objects.tier.next_stamp(identity, own.unwrap_or(0))?;
    let value = next.to_string().into_bytes();
    meta.store(vec![MetaOp::Put { table: MetaTable::System, key: KEY.to_vec(), value }]);
    meta.flush_stored().map_err(|error| Error(error.to_string()))?;
    objects.tier.write_stamp(identity, next)
}
