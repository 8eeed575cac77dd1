//! Methods whose result may come from another node. The session records how to finish them, and the answer wakes it.

use std::sync::Arc;

use posthouse_model::errors::reply::ReplyError;
use posthouse_node::session::client::Client;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::connection::waker::SessionWaker;

use crate::session::{Deferred, Failure, Session};

/// The rest of a method, with its result.
type Finish = Box<dyn FnOnce(&mut Session) -> Result<(), ReplyError> + Send>;

/// A method that waits for another node.
#[derive(Debug)]
pub(crate) struct DeferredReply {
    pub(crate) channel: u16,
    /// The class and the method that an error names.
    ids: (u16, u16),
    reply: Reply<Finish>,
    held: Option<Box<HeldConsumers>>,
}

/// Keeps deliveries and cancellations from the client until it is dropped.
#[derive(Debug)]
pub(crate) struct HeldConsumers {
    session: Arc<SessionWaker>,
    /// The consumers whose queues have gone meanwhile.
    pub(super) cancelled: Vec<u32>,
}

impl HeldConsumers {
    pub(super) fn of(client: &Client) -> Box<Self> {
        Box::new(Self { session: client.waker().clone(), cancelled: Vec::new() })
    }
}

impl Drop for HeldConsumers {
    fn drop(&mut self) {
        self.cancelled.iter().for_each(|slot| self.session.cancelled(*slot));
    }
}

impl Session {
    /// Lets the reply that is waited for, if any, precede its effects on consumers, as on a standalone broker.
    pub(super) fn hold_consumers(&mut self) {
        if let Some(Deferred::Reply(deferred)) = &mut self.deferred {
            deferred.held = Some(HeldConsumers::of(&self.client));
        }
    }

    /// See [`Self::hold_consumers`].
    #[inline]
    pub(crate) fn held_consumers(&mut self) -> Option<&mut HeldConsumers> {
        match &mut self.deferred {
            Some(Deferred::Reply(deferred)) => deferred.held.as_deref_mut(),
            Some(Deferred::Claim(deferred)) => deferred.held.as_deref_mut(),
            _ => None,
        }
    }

    /// Finishes a method with its result: now if that is there, and else before any later frame is read.
    pub(crate) fn finish_with<T: Send + 'static>(
        &mut self,
        channel: u16,
        ids: (u16, u16),
        mut reply: Reply<T>,
        finish: impl FnOnce(&mut Self, T) -> Result<(), ReplyError> + Send + 'static,
    ) -> Result<(), ReplyError> {
        if let Some(result) = reply.check(self.client.waker()) {
            return finish(self, result);
        }
        let reply = reply.map(|result| -> Finish { Box::new(move |session| finish(session, result)) });
        self.deferred = Some(Deferred::Reply(DeferredReply { channel, ids, reply, held: None }));
        Ok(())
    }

    /// Finishes a method whose result has come, or lets it wait on.
    pub(crate) fn retry_reply(&mut self, mut deferred: DeferredReply) -> Result<(), Failure> {
        let Some(finish) = deferred.reply.check(self.client.waker()) else {
            self.deferred = Some(Deferred::Reply(deferred));
            return Ok(());
        };
        finish(self).or_else(|error| self.fail(deferred.channel, Failure { error, ids: deferred.ids }))
    }
}
