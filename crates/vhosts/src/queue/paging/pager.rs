//! Requests to the threads that page messages out to segments and in again, and to the one that fetches.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

use posthouse_model::sync::{Mutex, RwLock};

use crate::queue::handle::QueueHandle;
use crate::queue::paging::pacing::Hurry;
use crate::queue::tier::fetcher::Turn;

/// Sends requests to the threads.
#[derive(Debug)]
pub struct Pager {
    write: RequestSender<Excess>,
    read: RequestSender<Arc<QueueHandle>>,
    fetch: RequestSender<Turn>,
    /// Whether [`Excess::OfStreams`] is requested, and not begun.
    will_trim: AtomicBool,
    pub(super) hurry: Hurry,
    turns: Arc<RwLock<()>>,
}

/// The sending end to one of the threads; `None` once the broker is stopping.
type RequestSender<T> = Mutex<Option<Sender<T>>>;

/// What is to be paged out.
#[derive(Debug)]
pub enum Excess {
    /// What one queue or stream has beyond its own limit.
    Of(Arc<QueueHandle>),
    /// What all streams have beyond their common one.
    OfStreams,
}

/// The receiving ends, for the threads.
#[derive(Debug)]
pub struct Work {
    /// Requests to page messages out.
    pub write: Receiver<Excess>,
    /// The queues that wait for messages from segments.
    pub read: Receiver<Arc<QueueHandle>>,
    /// The streams that wait for tiered messages, and the answers of the store.
    pub fetch: Receiver<Turn>,
    /// Read-locked by each paging thread while it works on a queue, so that the numbers of its chunks stay valid.
    pub turns: Arc<RwLock<()>>,
}

impl Pager {
    /// Creates the sending and the receiving ends.
    pub fn new() -> (Self, Work) {
        let ((write, write_work), (read, read_work)) = (channel(), channel());
        let (write, read) = (RequestSender::new(Some(write)), RequestSender::new(Some(read)));
        let (fetch, fetch_work) = channel();
        let fetch = RequestSender::new(Some(fetch));
        let turns = Arc::<RwLock<()>>::default();
        let work = Work { write: write_work, read: read_work, fetch: fetch_work, turns: turns.clone() };
        (Self { write, read, fetch, will_trim: AtomicBool::new(false), hurry: Hurry::default(), turns }, work)
    }

    /// Waits until no thread pages a queue out or in, and blocks them until the result is dropped.
    pub fn pause(&self) -> impl Sized + '_ {
        self.turns.write()
    }

    /// Requests that a queue's excess be written to segments.
    pub(crate) fn page_out(&self, queue: &Arc<QueueHandle>) {
        request(&self.write, Excess::Of(queue.clone()));
    }

    /// Requests that the largest windows of streams be written to segments.
    pub(crate) fn trim_windows(&self) {
        if !self.will_trim.swap(true, Ordering::Relaxed) {
            request(&self.write, Excess::OfStreams);
        }
    }

    /// Allows the next such request.
    pub fn begin_trimming(&self) {
        self.will_trim.store(false, Ordering::Relaxed);
    }

    /// Requests that a queue's next chunks be read from segments.
    pub fn page_in(&self, queue: &Arc<QueueHandle>) {
        request(&self.read, queue.clone());
    }

    /// Requests that a stream plan what is fetched for its readers.
    pub(crate) fn fetch(&self, queue: &Arc<QueueHandle>) {
        request(&self.fetch, Turn { queue: queue.clone(), answered: None });
    }

    /// Returns where the answers of the store go.
    pub(crate) fn fetching(&self) -> Option<Sender<Turn>> {
        self.fetch.lock().clone()
    }

    /// Ends the threads: there are no more requests.
    pub fn close(&self) {
        self.write.lock().take();
        self.read.lock().take();
        self.fetch.lock().take();
    }
}

fn request<T>(sender: &RequestSender<T>, what: T) {
    if let Some(sender) = &*sender.lock() {
        // Fails only when the thread has ended, because the broker is stopping.
        let _ = sender.send(what);
    }
}
