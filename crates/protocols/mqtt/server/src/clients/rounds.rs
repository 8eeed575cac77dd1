//! Sessions that wait for a request to the other nodes. Those that arrive while one is pending share the next, so a
//! reconnect storm does not cause one request per client.

use posthouse_model::sync::Mutex;

#[derive(Debug)]
pub(crate) struct Rounds<T>(Mutex<State<T>>);

#[derive(Debug)]
struct State<T> {
    waiting: Vec<T>,
    /// Whether a task is sending requests.
    is_busy: bool,
}

impl<T> Default for Rounds<T> {
    fn default() -> Self {
        Self(Mutex::new(State { waiting: Vec::new(), is_busy: false }))
    }
}

impl<T> Rounds<T> {
    /// Adds to the next round. Returns whether the caller must start the task that sends the requests.
    pub(crate) fn add(&self, waiting: T) -> bool {
        let mut state = self.0.lock();
        state.waiting.push(waiting);
        !std::mem::replace(&mut state.is_busy, true)
    }

    /// Takes the next round. If there is none, the task ends and the next session starts a new one.
    pub(crate) fn take(&self) -> Option<Vec<T>> {
        let mut state = self.0.lock();
        state.is_busy = !state.waiting.is_empty();
        state.is_busy.then(|| std::mem::take(&mut state.waiting))
    }
}
