//! Requests to the two threads that page messages out to segments and in again.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use posthouse_model::sync::{Mutex, RwLock};

use crate::queue::handle::QueueHandle;

/// Sends requests to the two threads.
#[derive(Debug)]
pub struct Pager {
    write: RequestSender,
    read: RequestSender,
    turns: Arc<RwLock<()>>,
}

/// The sending end to one of the threads; `None` once the broker is stopping.
type RequestSender = Mutex<Option<Sender<Arc<QueueHandle>>>>;

/// The receiving ends, for the threads.
#[derive(Debug)]
pub struct Work {
    pub(crate) write: Receiver<Arc<QueueHandle>>,
    pub(crate) read: Receiver<Arc<QueueHandle>>,
    /// Read-locked by each thread while it works on a queue, so that the numbers of its chunks stay valid meanwhile.
    pub(crate) turns: Arc<RwLock<()>>,
}

impl Pager {
    /// Creates the sending and the receiving ends.
    pub fn new() -> (Self, Work) {
        let ((write, write_work), (read, read_work)) = (channel(), channel());
        let (write, read) = (RequestSender::new(Some(write)), RequestSender::new(Some(read)));
        let turns = Arc::<RwLock<()>>::default();
        let work = Work { write: write_work, read: read_work, turns: turns.clone() };
        (Self { write, read, turns }, work)
    }

    /// Waits until neither thread works on a queue, and blocks both until the result is dropped.
    pub(crate) fn pause(&self) -> impl Sized + '_ {
        self.turns.write()
    }

    /// Requests that a queue's excess be written to segments.
    pub(crate) fn page_out(&self, queue: &Arc<QueueHandle>) {
        request(&self.write, queue);
    }

    /// Requests that a queue's next chunks be read from segments.
    pub(crate) fn page_in(&self, queue: &Arc<QueueHandle>) {
        request(&self.read, queue);
    }

    /// Ends the threads: there are no more requests.
    pub(crate) fn close(&self) {
        for sender in [&self.write, &self.read] {
            sender.lock().take();
        }
    }
}

fn request(sender: &RequestSender, queue: &Arc<QueueHandle>) {
    if let Some(sender) = &*sender.lock() {
        // Fails only when the thread has ended, because the broker is stopping.
        let _ = sender.send(queue.clone());
    }
}
