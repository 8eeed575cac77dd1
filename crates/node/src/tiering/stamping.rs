//! Keeps an old copy of a data directory from sweeping: it would take the original's newer objects for leftovers.
//!
//! The stamp is raised at the start, after uploads are recorded, and as often as a hold is renewed. This has its own
//! thread, because uploads must not wait for a full disk.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use posthouse_backup::{Error, Result};
use posthouse_storage::meta::{MetaOp, MetaTable};

use super::status::Area;
use super::{Objects, Round};
use crate::broker::Broker;

/// The key of the stamp in the table `system`. Each node has its own.
const KEY: &[u8] = b"tiering_stamp";

/// The pause between two looks for recorded uploads, and the longest after a failure.
const PAUSE: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(10);

pub(super) fn rounds() -> Round {
    let mut last: Option<(u64, Instant)> = None;
    Box::new(move |broker, objects| {
        let recorded = objects.counts.recorded.load(Ordering::Acquire);
        let is_fresh =
            last.is_some_and(|(count, at)| count == recorded && at.elapsed() < objects.renewal_period());
        if is_fresh || objects.run.get().is_none() {
            return PAUSE;
        }
        let problem =
            raise(broker, objects).err().map(|problem| format!("old objects are not deleted: {problem}"));
        last = problem.is_none().then(|| (recorded, Instant::now()));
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
