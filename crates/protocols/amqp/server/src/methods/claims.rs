//! Declarations and bindings. In a cluster they may wait for other nodes, and later frames wait with them.

use posthouse_amqp::method::Method;
use posthouse_model::errors::reply::ReplyError;
use posthouse_node::session::defining::{Defined, Defining, Request};
use posthouse_node::session::exclusive::FreeingNames;
use posthouse_queue::topology::DestinationName;

use super::queue::counts;
use super::replies::HeldConsumers;
use crate::session::{Deferred, Failure, Session};

/// A declaration or a binding that may have to wait.
#[derive(Debug)]
pub(crate) struct DeferredClaim {
    pub(crate) channel: u16,
    /// The class and the method that an error names.
    ids: (u16, u16),
    nowait: bool,
    defining: Defining,
    /// Set once a binding is made, so that its reply precedes the history that it replays.
    pub(super) held: Option<Box<HeldConsumers>>,
}

impl Session {
    /// Declares or binds: now if nothing has to be settled, and else before any later frame is read.
    pub(super) fn define(
        &mut self,
        channel: u16,
        ids: (u16, u16),
        nowait: bool,
        request: Request,
    ) -> Result<(), ReplyError> {
        self.pursue_claim(DeferredClaim {
            channel,
            ids,
            nowait,
            defining: Defining::new(request),
            held: None,
        })
    }

    /// Finishes a method that was held back, or lets it wait on.
    pub(crate) fn retry_claim(&mut self, deferred: DeferredClaim) -> Result<(), Failure> {
        let (channel, ids) = (deferred.channel, deferred.ids);
        self.pursue_claim(deferred).or_else(|error| self.fail(channel, Failure { error, ids }))
    }

    fn pursue_claim(&mut self, mut deferred: DeferredClaim) -> Result<(), ReplyError> {
        let defined =
            deferred.defining.advance(&mut self.client, &mut self.publishing, &mut self.exclusive)?;
        let Some(Defined { position, queue }) = defined else {
            if deferred.defining.is_bound() {
                deferred.held.get_or_insert_with(|| HeldConsumers::of(&self.client));
            }
            self.deferred = Some(Deferred::Claim(Box::new(deferred)));
            return Ok(());
        };
        self.gate.meta = self.gate.meta.max(position);
        let ok = match (queue, deferred.defining.request()) {
            (Some(declared), _) => {
                self.queue_declare_ok(deferred.channel, deferred.nowait, counts(declared));
                return Ok(());
            }
            (None, Request::Binding { binding, .. }) => match binding.destination {
                DestinationName::Queue(_) => Method::QueueBindOk {},
                DestinationName::Exchange(_) => Method::ExchangeBindOk {},
            },
            (None, _) => Method::ExchangeDeclareOk {},
        };
        if !deferred.nowait {
            self.send(deferred.channel, &ok);
        }
        Ok(())
    }

    /// Runs an action that may delete exclusive or auto-delete queues: see [`FreeingNames`].
    #[inline]
    pub(crate) fn freeing_names(&mut self, act: impl FnOnce(&mut Self)) {
        let freeing = FreeingNames::begin(&self.client);
        act(self);
        self.gate.meta = self.gate.meta.max(freeing.end(&self.client));
    }
}
