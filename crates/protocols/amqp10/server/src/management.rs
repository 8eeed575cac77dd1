//! The node `/management`, by which RabbitMQ's clients declare, bind and delete.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use posthouse_amqp10::composites::performatives::Flow;
use posthouse_amqp10::composites::states::{Accepted, State};
use posthouse_amqp10::fault::{Fault, condition};
use posthouse_amqp10::management::{self, Binding, Declaration, MAX_REQUEST_BYTES, Refusal, Request};
use posthouse_amqp10::tables;
use posthouse_amqp10::types::Writer;
use posthouse_model::errors::BrokerError;
use posthouse_model::exchange::ExchangeKind;
use posthouse_model::field::FieldValue;
use posthouse_model::name::Name;
use posthouse_node::broker::declare::{Declared, DeleteIf, QueueDeclaration};
use posthouse_node::cluster::replicated::status::replicas_of;
use posthouse_node::session::client::Client;
use posthouse_node::session::defining;
use posthouse_node::session::permissions::Operation;
use posthouse_queue::topology::{BindingRecord, DestinationName, ExchangeRecord, sorted_arguments};
use posthouse_vhosts::vhost::REPLY_QUEUE_PREFIX;

use super::answers::disposition;
use super::connection::Connection;
use super::links::{At, Link};
use super::outgoing::{Label, Payload};
use super::publish::Envelope;

/// The most responses that wait for credit on one link.
const WAITING_MAX: usize = 64;

/// A removal that has waited this long for other nodes may meet a later declaration of its client, and is refused.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Where a response goes.
struct Caller {
    /// The link for responses.
    at: At,
    /// The encoding of the request's `message-id`.
    id: Vec<u8>,
}

impl Connection {
    /// Handles a message to `/management`.
    pub(super) fn on_request(&mut self, at: At, envelope: Envelope, payload: &[u8]) {
        if payload.len() > MAX_REQUEST_BYTES {
            let why =
                format!("expected a request of at most {MAX_REQUEST_BYTES} bytes, got {}", payload.len());
            return self.fail_link(at, &Fault::new(condition::MESSAGE_SIZE_EXCEEDED, why));
        }
        let (message, at) = match (management::Envelope::parse(payload), self.reply_link(at)) {
            (Ok(message), Ok(replies)) => (message, replies),
            (Err(error), _) => return self.fail_link(at, &Fault::new(condition::DECODE_ERROR, error)),
            (_, Err(fault)) => return self.fail_link(at, &fault),
        };
        if !envelope.is_settled {
            self.send(at.channel, &disposition(envelope.id, 1, State::Accepted(Accepted {})));
        }
        let mut caller = Caller { at, id: Vec::new() };
        Writer::new(&mut caller.id).value(message.id);
        match Request::parse(message.method, message.path, message.body) {
            Ok(request) => self.when_enqueued(|this| this.prepare(caller, request)),
            Err(refusal) => self.respond_refusal(&caller, &refusal),
        }
    }

    /// Finds the other link of a pair: that of the same name, or else any.
    fn reply_link(&mut self, at: At) -> Result<At, Fault> {
        let missing = || Fault::new(condition::PRECONDITION_FAILED, "no link receives from /management");
        let links = &mut self.sessions.get(at.channel).ok_or_else(missing)?.links;
        let Some(Link::Inbound(requests)) = links.get(at.handle) else { return Err(missing()) };
        let name = requests.name.clone();
        let found = links.handles().filter_map(|handle| match links.get(handle) {
            Some(Link::Replies(link)) => Some((link.name != name, handle, link.waiting.len())),
            _ => None,
        });
        match found.min().ok_or_else(missing)? {
            (_, _, WAITING_MAX..) => Err(Fault::limit(format!("{WAITING_MAX} responses wait for credit"))),
            _ if self.sessions.get(at.channel).is_some_and(|it| it.outgoing.held() >= WAITING_MAX) => {
                Err(Fault::limit(format!("{WAITING_MAX} deliveries wait for the window of the session")))
            }
            (_, handle, _) => Ok(At { handle, ..at }),
        }
    }

    /// Waits for what a request needs: the answers of an identity provider, and for the removal of something unknown
    /// the definitions of other nodes.
    fn prepare(&mut self, caller: Caller, request: Request) {
        let rehearsed = request.clone();
        let checks = move |client: &mut Client| rehearse(client, &rehearsed);
        if !self.removes_unknown(&request) {
            return self.when_rehearsed(checks, |this| this.carry_out(caller, request));
        }
        let (has_caught_up, since) = (Arc::<AtomicBool>::default(), Instant::now());
        let (done, waker) = (has_caught_up.clone(), self.client.waker().clone());
        self.client.broker.catch_up_then(Box::new(move || {
            done.store(true, Ordering::Release);
            waker.position_passed();
        }));
        self.when(
            move |_| has_caught_up.load(Ordering::Acquire).then_some(()),
            move |this, ()| match since.elapsed() > CATCH_UP_TIMEOUT && !this.removes_unknown(&request) {
                true => {
                    this.respond_refusal(&caller, &Refusal::new(503, "the node was cut off from its cluster"))
                }
                false => this.when_rehearsed(checks, |this| this.carry_out(caller, request)),
            },
        );
    }

    fn removes_unknown(&self, request: &Request) -> bool {
        let vhost = &self.client.vhost;
        self.client.broker.shares_definitions()
            && match request {
                Request::DeleteQueue(name) => vhost.find_queue(name).is_none(),
                Request::DeleteExchange(name) => {
                    vhost.with_topology(|topology| topology.exchange(name).is_none())
                }
                Request::Unbind(binding) => {
                    !vhost.with_topology(|topology| topology.has_binding(&record(binding)))
                }
                _ => false,
            }
    }

    fn carry_out(&mut self, caller: Caller, request: Request) {
        match request {
            Request::GetQueue(name) => self.get_queue(caller, name),
            Request::PutQueue(Declaration { name, durable, exclusive, auto_delete, arguments, .. }) => {
                let status = if self.client.vhost.find_queue(&name).is_some() { 200 } else { 201 };
                let queue =
                    QueueDeclaration { name: name.clone(), durable, exclusive, auto_delete, arguments };
                self.define(defining::Request::Queue(queue), move |this, defined| match defined {
                    Ok(defined) => {
                        defined.queue.iter().for_each(|it| this.respond_queue(&caller, status, it))
                    }
                    Err(error) => this.respond_done(&caller, ("declare_queue", &name), Err(error)),
                });
            }
            Request::PurgeQueue(name) => match self.client.purge_queue(&name) {
                Ok(purged) => self.after(purged, move |this, count| this.respond_count(&caller, count)),
                Err(error) => self.respond_done(&caller, ("purge_queue", &name), Err(error)),
            },
            Request::DeleteQueue(name) => {
                self.delete_queue(&name, DeleteIf::default(), move |this, count| {
                    this.respond_count(&caller, count)
                });
            }
            Request::PutExchange(exchange, kind) => self.put_exchange(caller, exchange, &kind),
            Request::DeleteExchange(name) => match self.client.delete_exchange(&name, false) {
                Ok(()) => {
                    let verified = self.client.verify_exchange_deletion(&name, false);
                    self.after(verified, move |this, it| {
                        this.respond_done(&caller, ("delete_exchange", &name), it)
                    });
                }
                Err(error) => self.respond_done(&caller, ("delete_exchange", &name), Err(error)),
            },
            Request::Bind(binding) => {
                let action = if binding.is_to_queue { "bind_queue" } else { "bind_exchange" };
                let request = defining::Request::Binding { binding: record(&binding), nowait: false };
                self.define(request, move |this, defined| match defined {
                    // As in RabbitMQ: 404 would say that there is no `/bindings`.
                    Err(error @ BrokerError::NotFound(_)) => {
                        this.respond_refusal(&caller, &Refusal::new(400, error))
                    }
                    _ => this.respond_done(&caller, (action, &binding.destination), defined.map(drop)),
                });
            }
            Request::Unbind(binding) => {
                let action = if binding.is_to_queue { "unbind_queue" } else { "unbind_exchange" };
                let outcome = self.client.unbind(record(&binding));
                self.respond_done(&caller, (action, &binding.destination), outcome);
            }
            Request::GetBindings(wanted) => self.get_bindings(&caller, &wanted),
            Request::PutToken(token) => {
                self.renew_login(token, move |this| this.respond(&caller, 204, |body| _ = body.null()));
            }
        }
    }

    fn get_queue(&mut self, caller: Caller, name: String) {
        if name.starts_with(REPLY_QUEUE_PREFIX) {
            // A responder asks whether its caller is still there.
            return self.after(
                self.client.broker.has_caller(&self.client.vhost, &name),
                move |this, exists| match exists {
                    true => this.respond(&caller, 200, |body| {
                        body.map(|map| _ = map.string("name").string(&name).string("consumer_count").uint(1));
                    }),
                    false => this.respond_refusal(&caller, &Refusal::new(404, "the caller has gone")),
                },
            );
        }
        match self.client.look_up_queue(&name) {
            Ok(found) => self.after(found, move |this, found| match found {
                Ok(declared) => this.respond_queue(&caller, 200, &declared),
                Err(error) => this.respond_refusal(&caller, &error.into()),
            }),
            Err(error) => self.respond_done(&caller, ("declare_queue", &name), Err(error)),
        }
    }

    /// Deletes a queue, and goes on with the number of its messages.
    pub(super) fn delete_queue(
        &mut self,
        name: &str,
        when: DeleteIf,
        then: impl FnOnce(&mut Self, Result<u64, BrokerError>) + Send + 'static,
    ) {
        match self.client.delete_queue(name, when) {
            Ok(deleted) => self.after(deleted, |this, count| {
                this.gate.meta = this.gate.meta.max(this.client.broker.store().applied());
                then(this, count);
            }),
            Err(error) => {
                self.client.audit_denial("delete_queue", name, &error);
                then(self, Err(error));
            }
        }
    }

    fn put_exchange(&mut self, caller: Caller, exchange: Declaration, kind: &str) {
        let Declaration { name, durable, auto_delete, internal, arguments, .. } = exchange;
        let kind = match ExchangeKind::parse(kind) {
            Ok(kind) => kind,
            Err(error) => return self.respond_refusal(&caller, &error.into()),
        };
        let exchange =
            ExchangeRecord { name: Name::truncated(&name), kind, durable, auto_delete, internal, arguments };
        self.define(defining::Request::Exchange(exchange), move |this, defined| {
            this.respond_done(&caller, ("declare_exchange", &name), defined.map(drop));
        });
    }

    fn get_bindings(&mut self, caller: &Caller, wanted: &Binding) {
        if let Err(error) = self.client.check(Operation::ListBindings(&wanted.source)) {
            return self.respond_refusal(caller, &error.into());
        }
        let BindingRecord { source, destination, routing_key, .. } = record(wanted);
        let found =
            self.client.vhost.with_topology(|it| it.bindings_by_key(&source, &destination, &routing_key));
        let found =
            found.into_iter().map(|binding| Binding { arguments: binding.arguments, ..wanted.clone() });
        self.respond(caller, 200, |body| _ = body.list(|list| found.for_each(|binding| binding.write(list))));
    }

    fn respond_queue(&mut self, caller: &Caller, status: u16, declared: &Declared) {
        let Declared { queue, messages, consumers } = declared;
        let (definition, kind) = (&queue.definition, queue.kind().name());
        let (replicas, mut arguments) =
            (replicas_of(&self.client.broker, queue), (*queue.lock().setup.arguments).clone());
        if arguments.get("x-queue-type").is_none() {
            arguments.0.push(("x-queue-type".to_owned(), FieldValue::string(kind)));
        }
        self.respond(caller, status, |body| {
            body.map(|map| {
                map.string("name").string(&definition.name).string("vhost").string(&definition.vhost);
                map.string("type").string(kind).string("durable").bool(definition.durable);
                map.string("auto_delete").bool(definition.auto_delete);
                map.string("exclusive").bool(definition.owner.is_some());
                map.string("message_count").ulong(*messages).string("consumer_count").uint(*consumers as u32);
                map.string("leader").string(&replicas.leader);
                map.string("replicas")
                    .strings(&replicas.members.iter().map(String::as_str).collect::<Vec<_>>());
                tables::write(map.string("arguments"), &arguments);
            });
        });
    }

    fn respond_count(&mut self, caller: &Caller, count: Result<u64, BrokerError>) {
        match count {
            Ok(count) => self
                .respond(caller, 200, |body| _ = body.map(|it| _ = it.string("message_count").ulong(count))),
            Err(error) => self.respond_refusal(caller, &error.into()),
        }
    }

    /// Answers an action on an object, once the change is stored.
    fn respond_done(
        &mut self,
        caller: &Caller,
        (action, object): (&str, &str),
        outcome: Result<(), BrokerError>,
    ) {
        match outcome {
            Ok(()) => {
                self.gate.meta = self.gate.meta.max(self.client.broker.store().applied());
                self.respond(caller, 204, |body| _ = body.null());
            }
            Err(error) => {
                self.client.audit_denial(action, object, &error);
                self.respond_refusal(caller, &error.into());
            }
        }
    }

    fn respond_refusal(&mut self, caller: &Caller, refusal: &Refusal) {
        self.respond(caller, refusal.status, |body| _ = body.string(&refusal.reason));
    }

    fn respond(&mut self, caller: &Caller, status: u16, body: impl FnOnce(&mut Writer<'_>)) {
        if let Some(Link::Replies(link)) = self.sessions.link(caller.at) {
            link.waiting.push_back(management::response(&caller.id, status, body));
            self.send_replies(caller.at);
        }
    }

    /// Sends the responses for which a link has credit.
    pub(super) fn send_replies(&mut self, at: At) {
        let Some(session) = self.sessions.get(at.channel) else { return };
        let Some(Link::Replies(link)) = session.links.get(at.handle) else { return };
        while let Some(head) = link.waiting.pop_front_if(|_| link.credit.left > 0) {
            link.credit.spend(1);
            let id = (session.deliveries.unacked.next_tags(1) - 1) as u32;
            let payload = Payload { head: head.into(), ..Payload::default() };
            session.outgoing.send(
                &mut self.out,
                Label { handle: at.handle, id, is_settled: true },
                Some(payload),
            );
        }
        if let Some((count, credit, drain)) = link.credit.take_answer(true) {
            let flow = Flow { drain, ..session.flow_of(at.handle, count, credit) };
            self.send(at.channel, &flow);
        }
    }
}

/// Rehearses the checks of a request that is no definition.
fn rehearse(client: &mut Client, request: &Request) {
    match request {
        Request::GetQueue(name) => client.rehearse(Operation::LookUpQueue(name)),
        Request::PurgeQueue(name) => client.rehearse(Operation::Consume(name)),
        Request::DeleteQueue(name) => client.rehearse(Operation::DeleteQueue(name)),
        Request::DeleteExchange(name) => client.rehearse(Operation::DeleteExchange(name)),
        Request::Unbind(binding) => client.rehearse(Operation::Unbind(&record(binding))),
        Request::GetBindings(binding) => client.rehearse(Operation::ListBindings(&binding.source)),
        Request::PutToken(_) => client.rehearse_vhost(),
        Request::PutQueue(_) | Request::PutExchange(..) | Request::Bind(_) => {}
    }
}

fn record(binding: &Binding) -> BindingRecord {
    let name = Name::truncated(&binding.destination);
    BindingRecord {
        source: Name::truncated(&binding.source),
        destination: if binding.is_to_queue {
            DestinationName::Queue(name)
        } else {
            DestinationName::Exchange(name)
        },
        routing_key: Name::truncated(&binding.key),
        arguments: sorted_arguments(binding.arguments.clone()),
    }
}
