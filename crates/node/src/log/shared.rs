//! The state that all logs of a broker share.

use std::collections::HashMap;
use std::sync::Arc;

use posthouse_model::ids::QueueId;
use posthouse_model::sync::Mutex;
use posthouse_vhosts::connection::waker::SessionWaker;
use tokio::sync::oneshot;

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

/// Keeps this node's requests about the offsets of each stream in order, while they go to another node.
#[derive(Debug, Default)]
pub(super) struct OffsetRequests(Mutex<HashMap<QueueId, Line>>);

#[derive(Debug)]
struct Line {
    /// Closed when the last request is answered.
    last: oneshot::Receiver<()>,
    waiting: usize,
}

impl OffsetRequests {
    /// Returns what to wait for, and what to drop afterwards.
    pub(super) fn join(&self, stream: QueueId) -> (Option<oneshot::Receiver<()>>, oneshot::Sender<()>) {
        let (done, last) = oneshot::channel();
        let mut lines = self.0.lock();
        let before = lines.remove(&stream);
        lines.insert(stream, Line { last, waiting: before.as_ref().map_or(0, |line| line.waiting) + 1 });
        (before.map(|line| line.last), done)
    }

    pub(super) fn leave(&self, stream: QueueId) {
        let mut lines = self.0.lock();
        match lines.get_mut(&stream) {
            Some(line) if line.waiting > 1 => line.waiting -= 1,
            _ => _ = lines.remove(&stream),
        }
    }

    pub(super) fn has_line(&self, stream: QueueId) -> bool {
        self.0.lock().contains_key(&stream)
    }
}
