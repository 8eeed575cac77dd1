//! Methods whose result may come from another node. The session records how to finish them, and the answer wakes it.

use posthouse_amqp::reply::ReplyError;
use posthouse_node::session::reply::Reply;

use crate::amqp::session::{Deferred, Failure, Session};

/// The rest of a method, with its result.
type Finish = Box<dyn FnOnce(&mut Session) -> Result<(), ReplyError> + Send>;

/// A method that waits for another node.
#[derive(Debug)]
pub(crate) struct DeferredReply {
    pub(crate) channel: u16,
    /// The class and the method that an error names.
    ids: (u16, u16),
    reply: Reply<Finish>,
}

impl Session {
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
        self.deferred = Some(Deferred::Reply(DeferredReply { channel, ids, reply }));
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
