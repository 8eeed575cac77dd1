//! Steps whose result may come from another node or from an identity provider. The connection records how to go on,
//! reads no more frames meanwhile, and is woken by the answer.

use posthouse_model::errors::BrokerError;
use posthouse_node::session::client::Client;
use posthouse_node::session::defining::{Defined, Defining, Request};
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::monitoring::events;

use super::connection::{Connection, Waiting};

impl Connection {
    /// Resumes the step that waits, if any.
    pub(super) fn go_on(&mut self) {
        if let Some(Waiting(step)) = self.waiting.take() {
            let user = self.client.identity.user.clone();
            events::acting(&user, || step(self));
            self.publishing.refresh(&self.client);
        }
    }

    /// Calls `then` as soon as `poll` has a result. Until then `poll` must see to it that the connection is woken.
    pub(super) fn when<T: 'static>(
        &mut self,
        mut poll: impl FnMut(&mut Self) -> Option<T> + Send + 'static,
        then: impl FnOnce(&mut Self, T) + Send + 'static,
    ) {
        match poll(self) {
            Some(result) => then(self, result),
            None => self.waiting = Some(Waiting::next(move |this| this.when(poll, then))),
        }
    }

    /// Goes on with the result of a reply.
    pub(super) fn after<T: Send + 'static>(
        &mut self,
        mut reply: Reply<T>,
        then: impl FnOnce(&mut Self, T) + Send + 'static,
    ) {
        self.when(move |this| reply.check(this.client.waker()), then);
    }

    /// Goes on once clients of all nodes can see what the connection has done so far.
    pub(super) fn when_handled(&mut self, then: impl FnOnce(&mut Self) + Send + 'static) {
        self.after(self.consuming.until_handled(&self.client), |this, ()| then(this));
    }

    /// Goes on once the connection's earlier messages are in their queues.
    pub(super) fn when_enqueued(&mut self, then: impl FnOnce(&mut Self) + Send + 'static) {
        let is_enqueued = |this: &mut Self| {
            this.flush();
            (!this.publishing.is_holding()).then_some(())
        };
        self.when(is_enqueued, |this, ()| then(this));
    }

    /// Goes on once these checks need not wait for a server.
    pub(super) fn when_rehearsed(
        &mut self,
        checks: impl Fn(&mut Client) + Send + 'static,
        then: impl FnOnce(&mut Self) + Send + 'static,
    ) {
        let is_ready = move |this: &mut Self| {
            let outcome = this.client.rehearse_frame(&mut this.publishing, |client, _| checks(client));
            outcome.unwrap_or_else(|error| this.fail_rehearsal(error)).then_some(())
        };
        self.when(is_ready, |this, ()| then(this));
    }

    /// Ends the connection because a server has not answered. Returns that the checks cannot be made.
    pub(super) fn fail_rehearsal(&mut self, error: BrokerError) -> bool {
        self.is_forced = true;
        self.fail(error.into());
        false
    }

    /// Declares or binds. Later output waits until that is stored.
    pub(super) fn define(
        &mut self,
        request: Request,
        then: impl FnOnce(&mut Self, Result<Defined, BrokerError>) + Send + 'static,
    ) {
        let mut defining = Defining::new(request.clone());
        let advance = move |this: &mut Self| {
            let outcome = defining.advance(&mut this.client, &mut this.publishing, &mut this.exclusive);
            if let Ok(Some(defined)) = &outcome {
                this.gate.meta = this.gate.meta.max(defined.position);
            }
            outcome.transpose()
        };
        self.when_rehearsed(move |client| request.rehearse(client), |this| this.when(advance, then));
    }
}
