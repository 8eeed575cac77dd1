//! The periodic review, which measures the virtual hosts, ranks them, and logs limits that are near.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use posthouse_model::support::sort::ColdSort;
use tracing::{info, warn};

use crate::clock::uptime_ms;
use crate::limits::{Fill, Kind, Ledger, Tally, Usage, measure};
use crate::vhost::VirtualHost;

/// The least time between two log lines that say the same of one kind and virtual host.
const QUIET_MS: u64 = 10 * 60_000;

/// Brings all ledgers up to date. `add` counts what only the caller knows of a virtual host, or of the node. Each
/// queue is locked once.
pub fn review(
    node: &Ledger,
    vhosts: &[Arc<VirtualHost>],
    add: &mut dyn FnMut(Option<&VirtualHost>, &mut Tally),
) {
    for vhost in vhosts {
        let mut tally = Tally::default();
        add(Some(vhost), &mut tally);
        measure::of_vhost(vhost, &mut tally);
        for queue in vhost.all_queues() {
            let state = queue.lock();
            tally.is_following = state.machine.is_following();
            measure::of_queue(&queue, &state, &mut tally);
        }
        vhost.ledger().set_measured(tally);
    }
    let mut tally = Tally::default();
    add(None, &mut tally);
    node.set_measured(tally);
    let ledgers: Vec<&Ledger> = vhosts.iter().map(|vhost| &**vhost.ledger()).collect();
    rank(&ledgers);
    ledgers.into_iter().chain([node]).for_each(|ledger| ledger.log(uptime_ms()));
}

/// Tells each ledger how it compares with the others.
pub(super) fn rank(ledgers: &[&Ledger]) {
    let sizes = ledgers.iter().map(|ledger| {
        let books = ledger.books.lock();
        (books.bytes(), books.unasked_bytes(), ledger)
    });
    let mut sizes: Vec<_> = sizes.collect();
    sizes.cold_sort_by_key(|(bytes, ..)| std::cmp::Reverse(*bytes));
    let unasked = sizes.iter().map(|(_, unasked, _)| *unasked);
    let (sum, most) = (unasked.clone().sum::<usize>(), unasked.max().unwrap_or_default());
    for (bytes, unasked, ledger) in &sizes {
        ledger.books.lock().larger = sizes.partition_point(|(other, ..)| other > bytes);
        let is_overdrawn = sum > ledger.memory.watermark_bytes() && *unasked >= most / 2;
        ledger.is_overdrawn.store(is_overdrawn, Ordering::Relaxed);
    }
}

/// What the log has said of a kind.
#[derive(Debug, Default)]
pub(super) struct Logged {
    near: Said,
    refused: Said,
    forgotten: Said,
}

#[derive(Debug, Default)]
struct Said {
    value: u64,
    quiet_until_ms: u64,
}

impl Said {
    /// Returns whether a line is due because the value has risen.
    fn rises_to(&mut self, value: u64, now_ms: u64) -> bool {
        let is_due = value > self.value && now_ms >= self.quiet_until_ms;
        if is_due {
            self.quiet_until_ms = now_ms + QUIET_MS;
        }
        if is_due || value < self.value {
            self.value = value;
        }
        is_due
    }
}

impl Logged {
    /// Returns whether a line is due about the fill, about refusals, and about forgotten things.
    pub(super) fn due(&mut self, usage: &Usage, now_ms: u64) -> [bool; 3] {
        [
            self.near.rises_to(usage.fill.as_ref().is_some_and(Fill::is_near).into(), now_ms),
            self.refused.rises_to(usage.refused, now_ms),
            self.forgotten.rises_to(usage.forgotten, now_ms),
        ]
    }
}

impl Ledger {
    pub(super) fn set_measured(&self, tally: Tally) {
        let mut books = self.books.lock();
        books.measured = tally;
        self.balance(&mut books);
    }

    /// The largest kind within a limit that several kinds share; none if messages fill nearly all of that limit.
    pub fn main_cause(&self, kind: Kind, fill: &Fill) -> Option<Kind> {
        // In a cluster this node has only its part of the stored bytes.
        let is_of_state =
            kind == Kind::StateMemory || kind == Kind::StoredBytes && self.stored_bytes() > fill.used / 10;
        self.books.lock().largest(kind == Kind::StoredBytes).filter(|_| is_of_state && self.vhost.is_some())
    }

    fn log(&self, now_ms: u64) {
        let (vhost, mut all) = (self.vhost(), self.usage());
        for kind in self.books.lock().logged.keys() {
            all.entry(*kind).or_default();
        }
        for (of, usage) in all {
            let [is_near, has_refused, has_forgotten] =
                self.books.lock().logged.entry(of).or_default().due(&usage, now_ms);
            let (kind, noun, advice) = (of.name(), of.noun(), of.advice());
            if let Some(fill) = usage.fill.filter(|_| is_near) {
                let largest = self.main_cause(of, &fill).map(Kind::name);
                let object = Some(&*fill.object).filter(|object| !object.is_empty());
                let (used, limit, percent) = (fill.used, fill.max, fill.percent());
                warn!(
                    vhost,
                    kind, object, used, limit, largest, advice, "limit of {noun} is {percent}% used"
                );
            }
            if has_refused {
                warn!(vhost, kind, total = usage.refused, advice, "new {noun} refused at a limit");
            }
            if has_forgotten {
                info!(vhost, kind, total = usage.forgotten, "oldest {noun} forgotten at a limit");
            }
        }
    }
}
