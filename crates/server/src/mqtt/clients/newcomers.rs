//! Newly connected clients that wait for takeover from the other nodes.

use posthouse_model::sync::Mutex;
use posthouse_node::session::waker::Pending;

use crate::mqtt::clients::ClientKey;

#[derive(Debug, Default)]
pub(in crate::mqtt) struct PendingTakeovers(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    waiting: Vec<PendingClient>,
    /// Whether a task is sending takeover requests.
    is_busy: bool,
}

/// A client that has connected.
#[derive(Debug)]
pub(in crate::mqtt) struct PendingClient {
    /// Its client identifier; none if the broker assigned it, so that no other connection can have it.
    pub(in crate::mqtt) key: Option<ClientKey>,
    /// Whether it may have a persistent session.
    pub(in crate::mqtt) stays: bool,
    /// Dropping this resumes the session.
    pub(in crate::mqtt) _pending: Pending,
}

impl PendingTakeovers {
    /// Adds a client. Returns whether the caller must start the task that sends the requests.
    pub(in crate::mqtt) fn add(&self, newcomer: PendingClient) -> bool {
        let mut state = self.0.lock();
        state.waiting.push(newcomer);
        !std::mem::replace(&mut state.is_busy, true)
    }

    /// Takes the pending clients. If there are none, the task ends and the next client starts a new one.
    pub(in crate::mqtt) fn take(&self) -> Vec<PendingClient> {
        let mut state = self.0.lock();
        state.is_busy = !state.waiting.is_empty();
        std::mem::take(&mut state.waiting)
    }
}
