//! Requests to the thread that moves dead letters.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use posthouse_model::ids::QueueId;
use posthouse_model::sync::Mutex;

use crate::queue::capacity::AwaitsCapacity;
use crate::queue::handle::{QueueHandle, QueueState};

/// Sends requests to the thread. A queue has at most one request for its dead letters at a time.
#[derive(Debug)]
pub struct DeadLetterRequests {
    sender: Mutex<Sender<Request>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// A request to the thread.
#[derive(Debug)]
pub enum Request {
    /// Move the dead letters of this queue.
    Move(Arc<QueueHandle>),
    /// Resume the dead letters of the first queue that waited for capacity in the second, which has some.
    Resume(Arc<QueueHandle>, QueueId),
    /// The broker is stopping: move the dead letters that have a target, then end.
    Stop,
}

/// Notifies the thread when another queue has capacity for the dead letters of `source`.
#[derive(Clone, Debug)]
pub struct WaitingLetters {
    sender: Sender<Request>,
    source: Weak<QueueHandle>,
}

impl AwaitsCapacity for WaitingLetters {
    fn has_capacity(&self, target: QueueId) {
        if let Some(source) = self.source.upgrade() {
            // Fails only when the thread has ended, because the broker is stopping.
            let _ = self.sender.send(Request::Resume(source, target));
        }
    }

    fn identity(&self) -> usize {
        self.source.as_ptr().addr()
    }

    fn is_gone(&self) -> bool {
        self.source.strong_count() == 0
    }
}

impl DeadLetterRequests {
    /// Creates the sending and the receiving end.
    pub fn new() -> (Self, Receiver<Request>) {
        let (sender, receiver) = channel();
        (Self { sender: Mutex::new(sender), thread: Mutex::default() }, receiver)
    }

    /// Requests that the dead letters of a locked queue be moved, if it has any.
    pub(crate) fn request(&self, queue: &Arc<QueueHandle>, state: &mut QueueState) {
        if state.machine.has_untried_dead_letters() && !std::mem::replace(&mut state.dead_lettering, true) {
            std::hint::cold_path();
            self.send(Request::Move(queue.clone()));
        }
    }

    /// Creates a waiter for another queue's capacity, on behalf of the dead letters of `source`.
    pub fn waiting(&self, source: &Arc<QueueHandle>) -> WaitingLetters {
        let sender = self.sender.lock().clone();
        WaitingLetters { sender, source: Arc::downgrade(source) }
    }

    /// Sets the thread that handles the requests, for [`Self::stop`] to wait for.
    pub fn set_thread(&self, thread: JoinHandle<()>) {
        *self.thread.lock() = Some(thread);
    }

    /// Asks the thread to move the dead letters that have a target, and waits for it to end.
    pub fn stop(&self) {
        self.send(Request::Stop);
        let thread = self.thread.lock().take();
        // The panic hook deals with a panic.
        let _ = thread.map(JoinHandle::join);
    }

    fn send(&self, request: Request) {
        // Fails only when the thread has ended, because the broker is stopping.
        let _ = self.sender.lock().send(request);
    }
}
