//! The state that all logs of a broker share.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use posthouse_model::ids::QueueId;
use posthouse_model::sync::Mutex;
use posthouse_vhosts::connection::waker::SessionWaker;

use super::relaying::Waiting;

/// What a broker keeps for its logs.
#[derive(Debug, Default)]
pub(crate) struct Logs {
    pub(super) offset_requests: OffsetRequests,
    /// Streams that may have messages to route; none until their thread runs.
    pub(super) wanted: Mutex<Option<Wanted>>,
    /// Wakes the thread that routes them.
    pub(crate) waker: Arc<SessionWaker>,
}

/// The names of streams and their virtual hosts.
type Wanted = HashMap<QueueId, (String, String)>;

/// Keeps this node's requests about the offsets of each stream in order, until a leader has answered them.
///
/// A stream has a line for as long as a task waits for those answers.
#[derive(Debug, Default)]
pub(super) struct OffsetRequests(Mutex<HashMap<QueueId, Line>>);

#[derive(Debug, Default)]
struct Line {
    requests: VecDeque<Waiting>,
    /// Whether a request had to be sent to the leader. Later requests must then be sent too, even if this node leads.
    is_relaying: bool,
}

impl OffsetRequests {
    /// Adds a request to the line of a stream. Returns whether the line is new, and so needs a task.
    pub(super) fn join(&self, stream: QueueId, request: Waiting) -> bool {
        let mut lines = self.0.lock();
        let is_new = !lines.contains_key(&stream);
        let line = lines.entry(stream).or_default();
        line.is_relaying |= request.attempt.is_none();
        line.requests.push_back(request);
        is_new
    }

    /// Takes up to `most` of the oldest requests. If there are none, the line ends, and so must its task.
    pub(super) fn take(&self, stream: QueueId, most: usize) -> Option<Vec<Waiting>> {
        let mut lines = self.0.lock();
        let requests = &mut lines.get_mut(&stream)?.requests;
        if requests.is_empty() {
            lines.remove(&stream);
            return None;
        }
        Some(requests.drain(..most.min(requests.len())).collect())
    }

    /// Records that a request of this stream's line has to be sent to the leader.
    pub(super) fn begin_relaying(&self, stream: QueueId) {
        if let Some(line) = self.0.lock().get_mut(&stream) {
            line.is_relaying = true;
        }
    }

    pub(super) fn is_relaying(&self, stream: QueueId) -> bool {
        self.0.lock().get(&stream).is_some_and(|line| line.is_relaying)
    }
}
