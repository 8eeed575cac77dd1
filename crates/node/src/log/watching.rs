//! Tells a session when its use of a log has ended, even if it neither appends nor reads.

use std::sync::Arc;

use posthouse_vhosts::connection::waker::{ConsumerWaker, SessionWaker};

use super::{Log, LogError, LogResult};
use crate::session::client::Client;

/// A session's interest in one [reign](Log::reign). It ends when this is dropped.
#[derive(Debug)]
pub struct Watch {
    log: Log,
    reign: u64,
    session: Arc<SessionWaker>,
}

impl Log {
    /// Has the session woken with `slot` among the ready consumers when the stream is deleted or this node ceases to
    /// lead it. All watches of a session must have the same slot.
    ///
    /// # Errors
    /// As [`Self::reign`].
    pub fn watch(&self, client: &Client, slot: u32) -> LogResult<Watch> {
        let (reign, session) = (self.leadership()?, client.waker().clone());
        self.look(|stream| stream.watchers.push(ConsumerWaker::new(session.clone(), slot, 0, "".into())))?;
        Ok(Watch { log: self.clone(), reign, session })
    }
}

impl Watch {
    /// The log that is watched.
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Checks that this node has led the stream all the time.
    ///
    /// # Errors
    /// It has not, or the stream is deleted.
    pub fn check(&self) -> LogResult<()> {
        if self.log.reign()? == self.reign { Ok(()) } else { Err(LogError::NotLeader) }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let is_own = |waker: &ConsumerWaker| Arc::ptr_eq(waker.session(), &self.session);
        if let Some(stream) = self.log.queue.lock().machine.stream()
            && let Some(at) = stream.watchers.iter().position(is_own)
        {
            stream.watchers.swap_remove(at);
        }
    }
}
