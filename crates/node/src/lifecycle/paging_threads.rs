//! The threads that page messages out to segments or objects, and in again.

use std::sync::mpsc::Receiver;
use std::sync::{Arc, Weak};
use std::time::Duration;

use posthouse_storage::segment::SegmentStore;
use posthouse_vhosts::memory::allocator::release_free_pages;
use posthouse_vhosts::queue::paging::pager::{Excess, Work};
use posthouse_vhosts::queue::paging::{page_out, stream_cache};
use posthouse_vhosts::queue::tier::fetcher::{Fetcher, REVIEW_PERIOD, Turn};
use posthouse_vhosts::workers::Stopping;

use crate::broker::Broker;
use crate::lifecycle::page_in_threads;

/// Pause after the windows of streams could not be written. Their publishers wait meanwhile.
const TRIM_AGAIN_AFTER: Duration = Duration::from_millis(250);

/// Starts the threads.
pub(crate) fn start(work: Work, broker: &Arc<Broker>, segments: Arc<SegmentStore>) -> std::io::Result<()> {
    let Work { write, read, fetch, turns } = work;
    let reading = turns.clone();
    let store = segments.clone();
    let (memory, budget) = (broker.memory().clone(), broker.services().memory_budget_bytes());
    let weak = Arc::downgrade(broker);
    broker.workers().spawn("page-out", move |stopping| {
        let mut has_failed = false;
        while let Ok(excess) = write.recv() {
            release_free_pages();
            if stopping.is_requested() {
                return;
            }
            let Some(broker) = weak.upgrade() else { return };
            let turn = turns.read();
            if let Excess::Of(queue) = excess {
                page_out::page_out(broker.services(), &queue, &store, || memory.total_bytes() > budget);
                continue;
            }
            broker.services().pager().inspect(|pager| pager.begin_trimming());
            let all: Vec<_> = broker.vhosts().streams_here().collect();
            let trimmed = stream_cache::trim_windows(broker.services(), &all, &store);
            drop((turn, all, broker));
            let had_failed = std::mem::replace(&mut has_failed, trimmed.is_err());
            if let Err(problem) = trimmed {
                if !had_failed {
                    tracing::error!(%problem, "cannot write messages to a segment");
                }
                stopping.pause(TRIM_AGAIN_AFTER);
            }
        }
    })?;
    page_in_threads::start(broker, read, segments, reading)?;
    if broker.services().objects().is_some() {
        let weak = Arc::downgrade(broker);
        broker.workers().spawn("fetch", move |stopping| fetch_in_turns(&weak, &fetch, stopping))?;
    }
    Ok(())
}

fn fetch_in_turns(broker: &Weak<Broker>, turns: &Receiver<Turn>, stopping: &Stopping) {
    let mut fetcher = Fetcher::default();
    while !stopping.is_requested() {
        release_free_pages();
        let turn = turns.recv_timeout(REVIEW_PERIOD).ok();
        let Some(broker) = broker.upgrade() else { return };
        fetcher.run(broker.services(), turn);
    }
}
