//! The threads that page messages out to segments or objects, and in again.

use std::collections::VecDeque;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Weak};
use std::time::Duration;

use posthouse_model::sync::RwLock;
use posthouse_storage::segment::SegmentStore;
use posthouse_vhosts::memory::allocator::release_free_pages;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::paging::pager::{Excess, Work};
use posthouse_vhosts::queue::paging::stream_cache::{self, ROOM_PERIOD, Turns};
use posthouse_vhosts::queue::paging::{page_in, page_out};
use posthouse_vhosts::queue::tier::fetcher::{Fetcher, REVIEW_PERIOD, Turn};
use posthouse_vhosts::queue::update::update_current;
use posthouse_vhosts::workers::Stopping;

use crate::broker::Broker;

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
    let weak = Arc::downgrade(broker);
    broker
        .workers()
        .spawn("page-in", move |stopping| read_in_turns(&weak, &read, &segments, &reading, stopping))?;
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

/// Serves a queue and a stream in turn. Streams also wait for room in their cache.
fn read_in_turns(
    broker: &Weak<Broker>,
    requests: &Receiver<Arc<QueueHandle>>,
    segments: &SegmentStore,
    turns: &RwLock<()>,
    stopping: &Stopping,
) {
    let (mut queues, mut streams, mut asking) = (VecDeque::new(), Turns::default(), Vec::new());
    while !stopping.is_requested() {
        for queue in requests.try_iter().chain(asking.drain(..)) {
            if queue.has_stream_here { streams.push(queue) } else { queues.push_back(queue) }
        }
        if queues.is_empty() && streams.is_empty() {
            release_free_pages();
            let Ok(queue) = requests.recv() else { return };
            asking.push(queue);
            continue;
        }
        let Some(broker) = broker.upgrade() else { return };
        let services = broker.services();
        let next = [queues.pop_front(), streams.next(services, || broker.vhosts().streams_here())];
        if next.iter().all(Option::is_none) {
            asking.extend(requests.recv_timeout(ROOM_PERIOD));
        }
        for queue in next.into_iter().flatten() {
            let turn = turns.read();
            let again = page_in::page_in(services, &queue, segments, stopping);
            page_in::survey_queue(services, &queue, segments, stopping);
            drop(turn);
            // Messages that were read may be due, now or later.
            update_current(services, &queue, |_, _| ());
            asking.extend(again.then_some(queue));
        }
    }
}
