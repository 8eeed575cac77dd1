//! The threads that page messages in from segments.
//!
//! One thread waits for requests. When it takes one and no other is free, it starts another, so that a slow read does
//! not hold up other queues. An idle broker keeps one thread. A queue is served by one thread at a time, so its blocks
//! are read once and arrive in order.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::Duration;

use posthouse_model::sync::{Mutex, RwLock};
use posthouse_storage::segment::SegmentStore;
use posthouse_vhosts::memory::allocator::release_free_pages;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::paging::page_in;
use posthouse_vhosts::queue::paging::stream_cache::{ROOM_PERIOD, Turns};
use posthouse_vhosts::queue::update::update_current;
use posthouse_vhosts::workers::Stopping;

use crate::broker::Broker;

const THREADS_MAX: usize = 4;

/// Bytes of the streams' cache for each thread. Each may overfill the cache by what it reads for one stream.
const CACHE_BYTES_PER_THREAD: usize = 16 << 20;

/// Time without a request after which a thread ends, unless it is the last free one.
const IDLE_TIME: Duration = Duration::from_secs(5);

/// Starts the first thread. Each holds `turns` for reading while it serves a queue.
pub(super) fn start(
    broker: &Arc<Broker>,
    requests: Receiver<Arc<QueueHandle>>,
    segments: Arc<SegmentStore>,
    turns: Arc<RwLock<()>>,
) -> std::io::Result<()> {
    let line = Line { requests, queues: VecDeque::new(), streams: Turns::default(), is_for_streams: false };
    let (line, threads) = (Mutex::new(line), Mutex::new(Threads { count: 1, served: Vec::new() }));
    Arc::new(Readers { broker: Arc::downgrade(broker), segments, turns, line, threads }).spawn(broker)
}

/// What the threads share.
struct Readers {
    broker: Weak<Broker>,
    segments: Arc<SegmentStore>,
    turns: Arc<RwLock<()>>,
    /// Held by the thread that waits for requests.
    line: Mutex<Line>,
    threads: Mutex<Threads>,
}

impl Readers {
    fn spawn(self: Arc<Self>, broker: &Broker) -> std::io::Result<()> {
        broker.workers().spawn("page-in", move |stopping| {
            while let Some((broker, queue)) = self.next(stopping) {
                self.serve(&broker, &queue, stopping);
            }
        })
    }

    /// Waits for a queue that no other thread serves. Returns none when this thread is to end.
    fn next(&self, stopping: &Stopping) -> Option<(Arc<Broker>, Arc<QueueHandle>)> {
        release_free_pages();
        let mut line = self.line.lock();
        while !stopping.is_requested() {
            let broker = self.broker.upgrade()?;
            if let Some(queue) = line.take(&broker) {
                if self.threads.lock().begin(&queue) {
                    return Some((broker, queue));
                }
                continue;
            }
            drop(broker);
            let wants_room = !line.streams.is_empty();
            let request = match wants_room {
                true => line.requests.recv_timeout(ROOM_PERIOD),
                false if self.threads.lock().count > 1 => line.requests.recv_timeout(IDLE_TIME),
                false => line.requests.recv().map_err(RecvTimeoutError::from),
            };
            match request {
                Ok(queue) => line.push(queue),
                Err(RecvTimeoutError::Timeout) if wants_room || !self.threads.lock().remove_spare() => {}
                Err(_) => break,
            }
        }
        None
    }

    fn serve(self: &Arc<Self>, broker: &Broker, queue: &Arc<QueueHandle>, stopping: &Stopping) {
        let services = broker.services();
        let most = (services.stream_cache_bytes() / CACHE_BYTES_PER_THREAD).min(THREADS_MAX);
        let is_added = self.threads.lock().add_if_all_serve(most);
        if is_added && self.clone().spawn(broker).is_err() {
            // The threads that there are do the work.
            self.threads.lock().count -= 1;
        }
        let turn = self.turns.read();
        let again = page_in::page_in(services, queue, &self.segments, stopping);
        page_in::survey_queue(services, queue, &self.segments, stopping);
        drop(turn);
        // Messages that were read may be due, now or later.
        update_current(services, queue, |_, _| ());
        let has_asked = self.threads.lock().end(queue);
        if let Some(pager) = services.pager().filter(|_| again || has_asked) {
            pager.page_in(queue);
        }
    }
}

/// The queues and streams that wait for a thread.
struct Line {
    requests: Receiver<Arc<QueueHandle>>,
    queues: VecDeque<Arc<QueueHandle>>,
    streams: Turns,
    is_for_streams: bool,
}

impl Line {
    fn push(&mut self, queue: Arc<QueueHandle>) {
        if queue.has_stream_here { self.streams.push(queue) } else { self.queues.push_back(queue) }
    }

    /// Takes a queue and a stream in turn. Streams also wait for room in their cache.
    fn take(&mut self, broker: &Broker) -> Option<Arc<QueueHandle>> {
        while let Ok(queue) = self.requests.try_recv() {
            self.push(queue);
        }
        (0..2).find_map(|_| {
            self.is_for_streams = !self.is_for_streams;
            match self.is_for_streams {
                true => self.streams.next(broker.services(), || broker.vhosts().streams_here()),
                false => self.queues.pop_front(),
            }
        })
    }
}

/// The number of threads, and what they do.
struct Threads {
    count: usize,
    /// Each queue that is being served, and whether it has asked again since.
    served: Vec<(Arc<QueueHandle>, bool)>,
}

impl Threads {
    /// Returns whether a queue may be served now. Otherwise its request is left to the thread that serves it.
    fn begin(&mut self, queue: &Arc<QueueHandle>) -> bool {
        if let Some((_, has_asked)) = self.served.iter_mut().find(|(other, _)| Arc::ptr_eq(other, queue)) {
            *has_asked = true;
            return false;
        }
        self.served.push((queue.clone(), false));
        true
    }

    /// Ends a queue's turn. Returns whether it has asked for another.
    fn end(&mut self, queue: &Arc<QueueHandle>) -> bool {
        let at = self.served.iter().position(|(other, _)| Arc::ptr_eq(other, queue));
        at.is_some_and(|at| self.served.swap_remove(at).1)
    }

    /// Returns whether a thread is to be started, and counts it.
    fn add_if_all_serve(&mut self, most: usize) -> bool {
        let is_needed = self.served.len() == self.count && self.count < most;
        self.count += usize::from(is_needed);
        is_needed
    }

    /// Returns whether a free thread is to end, and no longer counts it.
    fn remove_spare(&mut self) -> bool {
        let is_spare = self.count > self.served.len() + 1;
        self.count -= usize::from(is_spare);
        is_spare
    }
}

#[cfg(test)]
mod tests {
    use posthouse_vhosts::queue::handle::testing::queue;

    use super::*;

    #[test]
    fn request_of_a_queue_that_is_being_served_is_left_to_its_thread() {
        let (mut threads, first, second) = (Threads { count: 3, served: Vec::new() }, queue(), queue());
        assert_eq!([&first, &second, &first].map(|queue| threads.begin(queue)), [true, true, false]);
        assert_eq!([&first, &second].map(|queue| threads.end(queue)), [true, false]);
        assert!(threads.begin(&first) && !threads.end(&first));
    }

    #[test]
    fn one_thread_is_kept_free_up_to_the_limit() {
        let (mut threads, queues) = (Threads { count: 1, served: Vec::new() }, [queue(), queue(), queue()]);
        let added = queues.each_ref().map(|queue| threads.begin(queue) && threads.add_if_all_serve(3));
        assert_eq!(added, [true, true, false]);
        let removed = queues.each_ref().map(|queue| !threads.end(queue) && threads.remove_spare());
        assert_eq!((removed, threads.count), ([false, true, true], 1));
    }
}
