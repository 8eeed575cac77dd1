//! Commands whose result may come from another node or from an identity provider. The connection records how to go on,
//! reads no more frames meanwhile, and is woken by the answer.

use std::time::Duration;

use posthouse_model::errors::BrokerError;
use posthouse_node::broker::declare::DeleteIf;
use posthouse_node::session::client::Client;
use posthouse_node::session::defining::{Defining, Request};
use posthouse_node::session::permissions::Operation;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::monitoring::events;

use crate::connection::Connection;
use crate::fault::Fault;

/// What a connection does when it is woken. If that is too early, it records itself again.
pub(crate) struct Waiting(Box<dyn FnOnce(&mut Connection) + Send>);

/// The next step of a command, which gets a `T`.
pub(crate) trait Then<T>: FnOnce(&mut Connection, T) + Send + 'static {}

impl<T, F: FnOnce(&mut Connection, T) + Send + 'static> Then<T> for F {}

impl Connection {
    /// Resumes the command that waits, if any.
    pub(crate) fn go_on(&mut self) {
        if let Some(Waiting(step)) = self.waiting.take() {
            let user = self.client.identity.user.clone();
            events::acting(&user, || step(self));
            self.publishing.refresh(&self.client);
        }
    }

    /// Takes a step when the connection is woken next.
    pub(crate) fn when_woken(&mut self, step: impl FnOnce(&mut Self) + Send + 'static) {
        self.waiting = Some(Waiting(Box::new(step)));
    }

    /// Goes on as soon as `poll` has a result. Until then `poll` must see to it that the connection is woken.
    pub(crate) fn when<T: 'static>(
        &mut self,
        mut poll: impl FnMut(&mut Self) -> Option<T> + Send + 'static,
        then: impl Then<T>,
    ) {
        match poll(self) {
            Some(result) => then(self, result),
            None => self.when_woken(move |this| this.when(poll, then)),
        }
    }

    /// Goes on with the result of a reply.
    pub(crate) fn after<T: Send + 'static>(&mut self, mut reply: Reply<T>, then: impl Then<T>) {
        self.when(move |this| reply.check(this.client.waker()), then);
    }

    /// Goes on after a time.
    pub(crate) fn after_pause(&mut self, pause: Duration, then: impl FnOnce(&mut Self) + Send + 'static) {
        self.after(Reply::new(tokio::time::sleep(pause)), |this: &mut Self, ()| then(this));
    }

    /// Goes on once clients of all nodes can see what the connection has done so far.
    pub(crate) fn when_handled(&mut self, then: impl FnOnce(&mut Self) + Send + 'static) {
        self.consuming.flush(&self.client);
        self.after(self.consuming.until_handled(&self.client), |this: &mut Self, ()| then(this));
    }

    /// Goes on once these checks need not wait for a server.
    pub(crate) fn when_rehearsed(
        &mut self,
        checks: impl Fn(&mut Client) + Send + 'static,
        then: impl FnOnce(&mut Self) + Send + 'static,
    ) {
        let is_ready = move |this: &mut Self| {
            let outcome = this.client.rehearse_frame(&mut this.publishing, |client, _| checks(client));
            outcome.map_err(|error| this.fail(error.into())).ok()?.then_some(())
        };
        self.when(is_ready, |this: &mut Self, ()| then(this));
    }

    /// Declares queues one after the other, up to the first that fails. Later output waits until they are stored.
    pub(crate) fn declare(&mut self, mut requests: Vec<Request>, then: impl Then<Result<(), Fault>>) {
        let Some(request) = requests.pop() else { return then(self, Ok(())) };
        let mut defining = Defining::new(request.clone());
        let advance = move |this: &mut Self| {
            let outcome = defining.advance(&mut this.client, &mut this.publishing, &mut this.exclusive);
            if let (Err(error), Request::Queue(queue) | Request::QueueIfMissing(queue)) =
                (&outcome, defining.request())
            {
                this.client.audit_denial("declare_queue", &queue.name, error);
            }
            Some(outcome.transpose()?.map(|defined| defined.position))
        };
        let next = |this: &mut Self, position: Result<u64, BrokerError>| match position {
            Ok(position) => {
                this.gate.meta = this.gate.meta.max(position);
                this.declare(requests, then);
            }
            Err(error) => then(this, Err(Fault::from(error))),
        };
        self.when_rehearsed(move |client| request.rehearse(client), |this| this.when(advance, next));
    }

    /// Deletes a queue. A missing one is no error. Later output waits until that is stored.
    pub(crate) fn delete_queue(&mut self, name: String, when: DeleteIf, then: impl Then<Result<(), Fault>>) {
        let rehearsed = name.clone();
        let checks = move |client: &mut Client| client.rehearse(Operation::DeleteQueue(&rehearsed));
        self.when_rehearsed(checks, move |this| match this.client.delete_queue(&name, when) {
            Ok(reply) => this.after(reply, |this: &mut Self, deleted: Result<u64, BrokerError>| {
                this.gate.meta = this.gate.meta.max(this.client.broker.store().applied());
                then(this, deleted.map(drop).map_err(Fault::from));
            }),
            Err(error) => {
                this.client.audit_denial("delete_queue", &name, &error);
                then(this, Err(error.into()));
            }
        });
    }
}
