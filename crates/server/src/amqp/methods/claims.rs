//! In a cluster, the declaration of a new queue or exchange waits until the nodes have settled who gets its name. It
//! then runs like any other, with all its checks.

use posthouse_amqp::method::Method;
use posthouse_amqp::reply::ReplyError;
use posthouse_node::broker::declare::QueueDeclaration;
use posthouse_node::cluster::shared::claims::Claim;
use posthouse_node::cluster::shared::known::Definition;
use posthouse_node::monitoring::events;
use posthouse_queue::topology::ExchangeRecord;

use super::queue::counts;
use crate::amqp::session::{Deferred, Failure, Session};

/// What a method that is not passive declares.
#[derive(Debug)]
pub(super) enum Declaration {
    Queue(QueueDeclaration),
    Exchange(ExchangeRecord),
}

/// A declaration that may have to wait for its name.
#[derive(Debug)]
pub(crate) struct DeferredClaim {
    pub(crate) channel: u16,
    /// The class and the method that an error names.
    ids: (u16, u16),
    nowait: bool,
    declaration: Declaration,
    claim: Claim,
}

impl Session {
    /// Declares a queue or an exchange: now if its name is settled, and else before any later frame is read.
    pub(super) fn declare(
        &mut self,
        channel: u16,
        ids: (u16, u16),
        nowait: bool,
        declaration: Declaration,
    ) -> Result<(), ReplyError> {
        self.pursue_claim(DeferredClaim { channel, ids, nowait, declaration, claim: Claim::default() })
    }

    /// Finishes a declaration that was held back, or lets it wait on.
    pub(crate) fn retry_claim(&mut self, deferred: DeferredClaim) -> Result<(), Failure> {
        let (channel, ids, user) = (deferred.channel, deferred.ids, self.client.identity.user.clone());
        events::acting(&user, || self.pursue_claim(deferred))
            .or_else(|error| self.fail(channel, Failure { error, ids }))
    }

    fn pursue_claim(&mut self, mut deferred: DeferredClaim) -> Result<(), ReplyError> {
        let (channel, ids, nowait) = (deferred.channel, deferred.ids, deferred.nowait);
        match &deferred.declaration {
            Declaration::Queue(queue) => {
                if let Some(declared) = self.client.claim_queue(&mut deferred.claim, queue)? {
                    self.own(&declared.queue);
                    let (name, existed) = (&declared.queue.definition.name, deferred.claim.existed);
                    self.client.audit_with("declare_queue", name, |event| event.with("existed", existed));
                    let declared = self.client.with_counts_of_leader(&deferred.claim, declared);
                    let declaration = deferred.declaration;
                    return self.finish_with(channel, ids, declared, move |session, declared| {
                        let Some(declared) = declared else {
                            return session.declare(channel, ids, nowait, declaration);
                        };
                        session.queue_declare_ok(channel, nowait, counts(declared));
                        Ok(())
                    });
                }
            }
            Declaration::Exchange(exchange) => {
                if self.client.claim_exchange(&mut deferred.claim, exchange)?.is_some() {
                    let (name, existed) = (&exchange.name, deferred.claim.existed);
                    self.client.audit_with("declare_exchange", name, |event| event.with("existed", existed));
                    let what = Definition::Exchange(&exchange.name);
                    self.reply_declared(channel, nowait, &Method::ExchangeDeclareOk {}, what);
                    return Ok(());
                }
            }
        }
        self.deferred = Some(Deferred::Claim(Box::new(deferred)));
        Ok(())
    }

    /// Runs an action that may delete exclusive or auto-delete queues. Further output waits until all nodes know that:
    /// the client may declare their names through any of them next.
    #[inline]
    pub(crate) fn freeing_names(&mut self, act: impl FnOnce(&mut Self)) {
        let before = self.client.broker.store().applied();
        act(self);
        let after = self.client.broker.store().applied();
        if after != before && self.client.broker.is_in_majority() {
            self.gate.meta = self.gate.meta.max(after);
        }
    }
}
