//! The threads that page messages out to segments, and in again.

use std::collections::VecDeque;
use std::sync::Arc;

use posthouse_storage::segment::SegmentStore;

use crate::broker::Broker;
use crate::queue::paging::pager::Work;
use crate::queue::paging::{page_in, page_out};
use crate::queue::update::update_current;

/// Starts the two threads.
pub(crate) fn start(work: Work, broker: &Arc<Broker>, segments: Arc<SegmentStore>) -> std::io::Result<()> {
    let Work { write, read, turns } = work;
    let reading = turns.clone();
    let store = segments.clone();
    let (memory, budget) = (broker.memory().clone(), broker.services().memory_budget_bytes());
    broker.workers().spawn("page-out", move |stopping| {
        while let Ok(queue) = write.recv() {
            if stopping.is_requested() {
                return;
            }
            let _turn = turns.read();
            page_out::page_out(&queue, &store, || memory.total_bytes() > budget);
        }
    })?;
    let weak = Arc::downgrade(broker);
    broker.workers().spawn("page-in", move |stopping| {
        let mut busy = VecDeque::new();
        while let Some(queue) = page_in::next_queue(&read, &mut busy) {
            if stopping.is_requested() {
                return;
            }
            let Some(broker) = weak.upgrade() else { return };
            let services = broker.services();
            let turn = reading.read();
            let again = page_in::page_in(services, &queue, &segments, stopping);
            page_in::survey_queue(services, &queue, &segments, stopping);
            drop(turn);
            // Messages that were read may be due, now or later.
            update_current(services, &queue, |_, _| ());
            if again {
                busy.push_back(queue);
            }
        }
    })?;
    Ok(())
}
