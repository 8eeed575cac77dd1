//! Links: their state, the answer to an `attach`, and how they end.

mod renewing;
mod returns;
mod sources;
mod subscriptions;
mod targets;

use std::collections::VecDeque;
use std::sync::Arc;

use posthouse_amqp10::composites::Field;
use posthouse_amqp10::composites::performatives::{Attach, Detach};
use posthouse_amqp10::fault::{Fault, condition};
use posthouse_amqp10::message::Habits;
use posthouse_model::errors::BrokerError;
use posthouse_model::name::Name;
use posthouse_model::queue_record::attempts::Return;
use posthouse_net::events;
use posthouse_node::broker::declare::DeleteIf;
use posthouse_vhosts::queue::handle::QueueHandle;

use self::returns::Returns;
use super::connection::Connection;
use super::publish::Unfinished;
use super::route::Route;
use super::session::Session;
use super::{answers, outgoing};

/// The highest handle of a link.
pub(super) const HANDLE_MAX: u32 = 1023;

/// The most bytes in the name of a link.
const NAME_BYTES_MAX: usize = 1024;

/// Where a link is. The broker answers with the handle that the client has chosen.
#[derive(Clone, Copy)]
pub(super) struct At {
    pub(super) channel: u16,
    pub(super) handle: u32,
}

/// The links of a session, by handle.
#[derive(Default)]
pub(super) struct Links(Vec<Option<Link>>);

pub(super) enum Link {
    Inbound(Box<Inbound>),
    Outbound(Box<Outbound>),
    Replies(Box<Replies>),
    /// The broker has detached it, and ignores its frames until the client does so too.
    Detached,
}

/// A link on which the client sends.
pub(super) struct Inbound {
    pub(super) name: Box<str>,
    pub(super) target: Target,
    /// That of its node, or of the last message to the relay.
    pub(super) route: Route,
    pub(super) credit: answers::Credit,
    pub(super) unfinished: Option<Box<Unfinished>>,
    lifetime: Lifetime,
}

/// What takes the messages of an inbound link.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// A queue, a topic or an exchange.
    Node,
    /// The node that each message names.
    Relay,
    Management,
    Coordinator,
}

/// A link on which the broker sends messages.
pub(super) struct Outbound {
    /// Its consumers, which share its credit. Only a composite source has several.
    pub(super) members: Vec<Member>,
    pub(super) credit: outgoing::Credit,
    /// Whether its deliveries are settled when they are sent.
    pub(super) is_settled: bool,
    pub(super) max_message_bytes: u64,
    pub(super) habits: Habits,
    /// Whether its queue has a single active consumer.
    pub(super) is_watching: bool,
    /// Whether it is that one, as the client was told last.
    pub(super) told_active: Option<bool>,
}

/// A consumer of a link.
pub(super) struct Member {
    pub(super) slot: u32,
    /// The binding key of the topic that its source names.
    topic_key: Option<Name>,
    /// How its unsettled deliveries go back when the client ends it.
    returns: Returns,
    /// How they go back if it ends now.
    at_end: Return,
    lifetime: Lifetime,
}

/// A link for the responses of `/management`.
pub(super) struct Replies {
    pub(super) name: Box<str>,
    pub(super) credit: outgoing::Credit,
    /// Payloads that wait for credit.
    pub(super) waiting: VecDeque<Vec<u8>>,
}

/// How the queue of a link depends on the link.
#[derive(Clone, Default)]
enum Lifetime {
    #[default]
    Independent,
    /// It is deleted when the link ends in any way.
    OfLink(Arc<QueueHandle>),
    /// The queue of this name is a durable subscription, which is deleted when the client closes the link.
    UntilClosed(String),
}

/// An `attach` that is not answered yet.
struct Attaching {
    at: At,
    /// The body of its frame.
    body: Box<[u8]>,
}

impl Links {
    #[inline]
    pub(super) fn get(&mut self, handle: u32) -> Option<&mut Link> {
        self.0.get_mut(handle as usize)?.as_mut()
    }

    /// Every handle that may have a link.
    pub(super) fn handles(&self) -> std::ops::Range<u32> {
        0..self.0.len() as u32
    }

    fn set(&mut self, handle: u32, link: Option<Link>) -> Option<Link> {
        self.0.resize_with(self.0.len().max(handle as usize + 1), || None);
        std::mem::replace(&mut self.0[handle as usize], link)
    }
}

impl Inbound {
    /// Whether its messages go to queues.
    pub(super) fn publishes(&self) -> bool {
        matches!(self.target, Target::Node | Target::Relay)
    }
}

impl Attaching {
    fn request(&self) -> Attach<'_> {
        // It has been read before.
        Attach::decode(&self.body, "").unwrap_or_default().0
    }

    /// The answer, without the broker's own terminus.
    fn answer(&self) -> Attach<'_> {
        let Attach { name, handle, is_receiver, snd_settle_mode, source, target, .. } = self.request();
        Attach {
            name,
            handle,
            is_receiver: !is_receiver,
            snd_settle_mode,
            source: source.filter(|_| !is_receiver),
            target: target.filter(|_| is_receiver),
            initial_delivery_count: is_receiver.then_some(0),
            ..Attach::default()
        }
    }
}

impl Connection {
    pub(super) fn on_attach(&mut self, channel: u16, attach: &Attach<'_>, body: &[u8]) {
        let Some(session) = self.sessions.get(channel) else { return self.on_stray_frame(channel) };
        let (handle, name_bytes) = (attach.handle, attach.name.0.len());
        if handle > HANDLE_MAX {
            let why = format!("expected a handle of at most {HANDLE_MAX}, got {handle}");
            return self.fail_session(channel, &Fault::limit(why));
        }
        if session.links.get(handle).is_some() {
            let fault =
                Fault::new(condition::HANDLE_IN_USE, format!("the handle {handle} has a link already"));
            return self.fail_session(channel, &fault);
        }
        session.links.set(handle, Some(Link::Detached));
        let attaching = Attaching { at: At { channel, handle }, body: body.into() };
        if name_bytes > NAME_BYTES_MAX {
            let why = format!("expected a link name of at most {NAME_BYTES_MAX} bytes, got {name_bytes}");
            self.refuse(&attaching, &Fault::invalid(why));
        } else if attach.is_receiver {
            self.attach_source(attaching);
        } else {
            self.attach_target(attaching);
        }
    }

    fn add_link(&mut self, at: At, link: Link) {
        if let Some(session) = self.sessions.get(at.channel) {
            session.links.set(at.handle, Some(link));
        }
    }

    /// Refuses a link: it is attached without a terminus, and closed.
    fn refuse(&mut self, attaching: &Attaching, fault: &Fault) {
        self.send(attaching.at.channel, &attaching.answer());
        self.fail_link(attaching.at, fault);
    }

    /// Refuses a link because an action on an object has failed.
    fn deny(&mut self, attaching: &Attaching, action: &str, object: &str, error: BrokerError) {
        self.client.audit_denial(action, object, &error);
        self.refuse(attaching, &error.into());
    }

    /// Handles a frame whose handle has no link of the kind that it needs.
    #[cold]
    pub(super) fn on_stray_handle(&mut self, At { channel, handle }: At) {
        let why = format!("the handle {handle} has no link that takes this frame");
        self.fail_session(channel, &Fault::new(condition::UNATTACHED_HANDLE, why));
    }

    pub(super) fn on_detach(&mut self, channel: u16, &Detach { handle, closed, .. }: &Detach<'_>) {
        let at = At { channel, handle };
        let Some(session) = self.sessions.get(channel) else { return self.on_stray_frame(channel) };
        let is_answer = match session.links.get(handle) {
            None => return self.on_stray_handle(at),
            Some(Link::Outbound(link)) => {
                link.members.iter_mut().for_each(|it| it.at_end = it.returns.at_detach);
                false
            }
            Some(link) => matches!(link, Link::Detached),
        };
        let mut subscription = None;
        self.freeing_names(|this| subscription = this.release_link(at));
        if let Some(session) = self.sessions.get(channel) {
            session.links.set(handle, None);
        }
        if !is_answer {
            self.when_handled(move |this| match subscription.filter(|_| closed) {
                Some(queue) => this.unsubscribe(queue, move |this, outcome| {
                    this.send_detach(at, true, outcome.err().map(Fault::from).as_ref());
                }),
                None => this.send_detach(at, closed, None),
            });
        }
    }

    /// Notes that the client ends a session without an error, before its links are released.
    pub(super) fn note_orderly_end(&mut self, channel: u16) {
        let Some(session) = self.sessions.get(channel) else { return };
        for link in session.links.0.iter_mut().flatten() {
            if let Link::Outbound(link) = link {
                link.members.iter_mut().for_each(|it| it.at_end = it.returns.at_close);
            }
        }
    }

    /// Closes a link with an error.
    #[cold]
    pub(super) fn fail_link(&mut self, at: At, fault: &Fault) {
        self.flush();
        self.freeing_names(|this| drop(this.release_link(at)));
        events::link_failed(&self.client.info, &fault.to_string());
        self.send_detach(at, true, Some(fault));
    }

    fn send_detach(&mut self, At { channel, handle }: At, closed: bool, fault: Option<&Fault>) {
        if let Some(session) = self.sessions.get(channel) {
            session
                .outgoing
                .send_in_order(&mut self.out, &Detach { handle, closed, error: fault.map(Fault::error) });
        }
    }

    /// Ends what a link has begun, and leaves it detached. Returns the queue of its durable subscription, if any.
    pub(super) fn release_link(&mut self, at: At) -> Option<String> {
        let Session { links, deliveries, answers, shares, pauses, .. } = self.sessions.get(at.channel)?;
        let lifetime = match std::mem::replace(links.get(at.handle)?, Link::Detached) {
            Link::Detached | Link::Replies(_) => return None,
            Link::Inbound(link) => {
                self.publishing.forget_sender(&self.client, link.sender(at));
                self.unfinished_bytes -= link.unfinished.map_or(0, |message| message.payload.len());
                answers.forget_link(at.handle);
                self.abandon_transactions(at);
                link.lifetime
            }
            Link::Outbound(link) => {
                for member in &link.members {
                    shares.forget_consumer(member.slot, deliveries);
                    pauses.forget(member.slot);
                    let why =
                        if self.is_forced || self.terms.is_link { Return::Released } else { member.at_end };
                    self.consuming.withdraw(&self.client, deliveries, member.slot, why);
                }
                return link
                    .members
                    .into_iter()
                    .fold(None, |found, it| self.end_lifetime(it.lifetime).or(found));
            }
        };
        self.end_lifetime(lifetime)
    }

    fn end_lifetime(&mut self, lifetime: Lifetime) -> Option<String> {
        match lifetime {
            Lifetime::Independent => None,
            Lifetime::OfLink(queue) => {
                // An unconditional delete cannot fail.
                let _ = self.client.broker.remove_queue(&self.client.vhost, &queue, DeleteIf::default());
                None
            }
            Lifetime::UntilClosed(queue) => Some(queue),
        }
    }

    /// Handles the loss of a consumer's queue.
    pub(super) fn on_queue_gone(&mut self, slot: u32) {
        if self.consuming.follow_conversion(&self.client, slot) {
            return;
        }
        // The slot may have been taken by another consumer since.
        let has_started = self.consuming.consumer(slot).is_some_and(|consumer| consumer.has_started);
        if let Some(at) =
            self.link_of(slot).filter(|_| has_started && self.consuming.has_ended(&self.client, slot))
        {
            let consumer = self.consuming.consumer(slot);
            let fault = match consumer.and_then(|it| self.client.broker.failure_of(&it.queue, it.id)) {
                Some(failure) => Fault::new(condition::INTERNAL_ERROR, failure),
                None => Fault::new(condition::RESOURCE_DELETED, "the queue was deleted"),
            };
            self.fail_link(at, &fault);
        }
    }
}
