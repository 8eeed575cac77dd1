//! Producers and their messages: from a frame to a batch for the target queues.
//!
//! A client with `failover:` sends a message again if the connection ends before the response. Its persistent messages
//! therefore get their producer's [number](section::NUMBERED), and each queue stores a number once, whichever node the
//! message comes through. Transactions need none, because a client never repeats a commit.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use posthouse_jms::no_local;
use posthouse_model::errors::BrokerError;
use posthouse_model::message::props::HeaderView;
use posthouse_model::message::section;
use posthouse_node::publish::publishing::{self, Outcome, Publishing, RouteId, Source};
use posthouse_node::session::client::Client;
use posthouse_node::session::permissions::Operation;
use posthouse_node::session::transaction::bytes_max;
use posthouse_openwire::convert::Value;
use posthouse_openwire::{Destination, Message, ProducerInfo};

use crate::answers::{Caller, Subject};
use crate::connection::{CHANNEL, Connection, Handled, Key, LARGE_MESSAGE_BYTES, check_count};
use crate::destinations::{Member, rename_for_broker};
use crate::fault::Fault;

/// The producers of a connection.
#[derive(Default)]
pub(crate) struct Producers {
    all: BTreeMap<Key, Producer>,
    /// The destination of the last message, and its members.
    destination: Destination<'static>,
    members: Vec<Member>,
    /// The result of declaring the queues of the message at the start of the input.
    declared: Option<Result<(), Fault>>,
    /// A reused buffer for content headers that get a number.
    header: Vec<u8>,
    /// Whether a consumer of the connection has asked not to get its messages.
    pub(crate) has_no_local: bool,
}

struct Producer {
    has_window: bool,
    /// The highest sequence number that it has sent on this socket.
    highest: i64,
}

/// What has become of a message that is not refused.
enum Sent {
    Published,
    /// Its transaction has it.
    Buffered,
    /// It is read again when its queues are declared, or when a server has said what its user may do.
    Later,
}

impl Producers {
    pub(crate) fn remove(&mut self, keys: RangeInclusive<Key>) {
        self.all.extract_if(keys, |_, _| true).for_each(drop);
    }

    /// Finds the members of a message's destination, unless the last message had the same one.
    #[inline]
    fn aim_at(&mut self, destination: &Destination<'_>, client: &Client) -> Result<(), Fault> {
        if self.members.is_empty() || self.destination != *destination {
            self.members = Member::all_of(destination, client)?;
            self.destination = destination.clone().into_owned();
        }
        Ok(())
    }

    /// Whether the message at the start of the input can be read again at once.
    #[inline]
    pub(crate) fn has_declared(&self) -> bool {
        self.declared.is_some()
    }
}

impl Connection {
    /// Registers a producer. As in ActiveMQ, that checks its permission and makes its queues.
    pub(crate) fn add_producer(&mut self, caller: Caller, info: &ProducerInfo<'_>) -> Result<(), Fault> {
        let key = (info.producer_id.session_id, info.producer_id.value);
        check_count("producers", self.producers.all.len())?;
        let members = info.destination.as_ref().map(|it| Member::all_of(it, &self.client)).transpose()?;
        let (members, has_window) = (members.unwrap_or_default(), info.window_size > 0);
        self.producers.all.entry(key).or_insert(Producer { has_window, highest: 0 });
        let finish = move |this: &mut Self, outcome: Result<(), Fault>| {
            // A restored producer stays with its client, and needs its window.
            if outcome.is_err() && !this.registration.is_restoring {
                this.producers.remove(key..=key);
            }
            this.answer(caller, outcome);
        };
        let rehearsed = members.clone();
        let checks =
            move |client: &mut Client| rehearsed.iter().for_each(|it| client.rehearse(publish_to(it)));
        self.when_rehearsed(checks, move |this| {
            let client = &mut this.client;
            let mut check = |it| client.check(publish_to(it)).map_err(|error| deny(client, it, error));
            match members.iter().try_for_each(&mut check) {
                Ok(()) => this.declare(
                    members.iter().filter_map(|it| it.missing_queue(&this.client)).collect(),
                    finish,
                ),
                Err(fault) => finish(this, Err(fault)),
            }
        });
        Ok(())
    }

    /// Publishes a message, or adds it to a transaction.
    #[inline]
    pub(crate) fn on_message(&mut self, caller: Caller, mut message: Message<'_>, now_ms: u64) -> Handled {
        let declared = self.producers.declared.take();
        if !self.publishing.admit(&self.client) {
            return Handled::Again;
        }
        self.registration.is_restoring &= message.transaction_id.is_some();
        let (is_declared, size) = (declared.is_some(), message.size());
        let outcome =
            declared.unwrap_or(Ok(())).and_then(|()| self.send_message(&mut message, is_declared, now_ms));
        if size as usize > LARGE_MESSAGE_BYTES || message.is_compressed {
            self.converter.shrink();
        }
        let key = (message.message_id.producer_id.session_id, message.message_id.producer_id.value);
        let is_awaited = caller.correlation_id().is_some();
        let has_window = !is_awaited && self.producers.all.get(&key).is_some_and(|it| it.has_window);
        match outcome {
            Ok(Sent::Later) => return Handled::Again,
            Ok(Sent::Published) => {
                let window = has_window.then_some(Subject::Window(key, size));
                self.answers.published(caller, window.or(is_awaited.then_some(Subject::Message)));
                return Handled::Done;
            }
            Ok(Sent::Buffered) => self.answer(caller, Ok(())),
            Err(fault) => self.fail_in_transaction(caller, message.transaction_id.as_ref(), fault),
        }
        if has_window {
            self.open_window(key, size);
        }
        Handled::Done
    }

    fn send_message(
        &mut self,
        message: &mut Message<'_>,
        is_declared: bool,
        now_ms: u64,
    ) -> Result<Sent, Fault> {
        self.producers.aim_at(&message.destination, &self.client)?;
        let number = self.number_of(message);
        let Self { client, publishing, converter, registration, .. } = self;
        let Producers { members, header: numbered, has_no_local, .. } = &mut self.producers;
        // A durable subscriber that asks for no-local may be absent now.
        let is_marked =
            *has_no_local || registration.has_own_client_id() && members.iter().any(|it| it.kind.is_topic());
        let mark = [(no_local::HEADER, Value::String(&registration.client_id))];
        rename_for_broker(&mut message.destination);
        message.reply_to.iter_mut().for_each(rename_for_broker);
        let body_bytes_max = client.broker.settings().max_message_bytes as usize;
        let incoming =
            converter.incoming(message, &mark[..usize::from(is_marked)], body_bytes_max, now_ms)?;
        let mut header = incoming.header;
        if let Some((publisher, number)) = number {
            publishing.get(client).expect_numbers();
            numbered.clear();
            numbered.extend_from_slice(header.payload());
            section::push_number(numbered, &publisher, number);
            header = HeaderView::parse(numbered).unwrap_or(header);
        }
        let stored = publishing::Message { header, body: incoming.body };
        client.check_message_size(stored.body.len() as u64)?;
        client.check_header_size(header.payload().len())?;
        let is_rehearsed = client.rehearse_frame(publishing, |client, publishing| {
            for (sent, to) in members.iter().map(Member::route) {
                let route = (sent, to.exchange, to.routing_key);
                publishing.get(client).rehearse(client, route, Some(header), None);
            }
        });
        match is_rehearsed {
            Ok(true) => {}
            Ok(false) => return Ok(Sent::Later),
            Err(error) => {
                self.fail(error.into());
                return Ok(Sent::Later);
            }
        }
        let publishing = publishing.get(client);
        let Some(route) = resolve(client, publishing, members, stored, is_declared)? else {
            let requests = members.iter().filter_map(|member| member.missing_queue(client)).collect();
            self.declare(requests, |this: &mut Self, outcome| this.producers.declared = Some(outcome));
            return Ok(Sent::Later);
        };
        // The connection stops reading during an alarm.
        let _ = publishing.note_publish(client);
        let (first, session) = (&members[0], message.message_id.producer_id.session_id);
        if let Some(id) = &message.transaction_id {
            publishing.check(client, route, stored, None).map_err(|error| deny(client, first, error))?;
            self.transactions.publish(id, session, members, stored, bytes_max(client))?;
            return Ok(Sent::Buffered);
        }
        let source =
            Source { origin: (CHANNEL, self.answers.next_number()), is_answered: true, reply_queue: None };
        let outcome = publishing.counted(&mut self.published, |it| it.publish(client, route, stored, source));
        if let Outcome::Unroutable(_) = outcome.map_err(|error| deny(client, first, error))? {
            return Err(first.deleted());
        }
        for other in &members[1..] {
            publishing.publish_copy(client, &mut self.published, other.route(), stored, source);
        }
        Ok(Sent::Published)
    }

    /// Returns the name of a message's publisher and its number, if it may be sent again.
    #[inline]
    fn number_of(&mut self, message: &Message<'_>) -> Option<([u8; 28], u64)> {
        let (id, registration) = (&message.message_id, &self.registration);
        if !registration.is_fault_tolerant || !message.is_persistent || message.transaction_id.is_some() {
            return None;
        }
        let (session, producer, number) =
            (id.producer_id.session_id, id.producer_id.value, id.producer_sequence_id);
        if let Some(known) = self.producers.all.get_mut(&(session, producer)) {
            known.highest = known.highest.max(number);
            // Threads that share a producer can overtake each other. A queue would drop the slower one's message.
            if number < known.highest && !registration.is_reconnect {
                return None;
            }
        }
        let mut publisher = [0; 28];
        publisher[..12].copy_from_slice(&registration.digest);
        publisher[12..20].copy_from_slice(&session.to_be_bytes());
        publisher[20..].copy_from_slice(&producer.to_be_bytes());
        let is_own = number > 0 && id.producer_id.connection_id == registration.connection_id;
        is_own.then_some((publisher, number.cast_unsigned()))
    }
}

fn publish_to(member: &Member) -> Operation<'_> {
    let (_, to) = member.route();
    Operation::Publish { exchange: to.exchange, key: to.routing_key }
}

#[cold]
fn deny(client: &Client, member: &Member, error: BrokerError) -> Fault {
    client.audit_denial("publish", member.route().1.exchange, &error);
    error.into()
}

/// Returns the route of the first member, once the others have passed their checks: no member gets a message that
/// another may not get. Returns none if queues must be declared first, unless that `is_declared` has been tried.
#[inline]
fn resolve(
    client: &mut Client,
    publishing: &mut Publishing,
    members: &[Member],
    message: publishing::Message<'_>,
    is_declared: bool,
) -> Result<Option<RouteId>, Fault> {
    let mut found = None;
    for (index, member) in members.iter().enumerate().rev() {
        let (sent, to) = member.route();
        let route = match publishing.find_route(sent) {
            Some(route) => route,
            None => {
                client.check(publish_to(member)).map_err(|error| deny(client, member, error))?;
                member.check_exists(client)?;
                match member.missing_queue(client) {
                    Some(_) if is_declared => return Err(member.deleted()),
                    Some(_) => return Ok(None),
                    None => {
                        publishing.add_route(client, sent, to).map_err(|error| deny(client, member, error))?
                    }
                }
            }
        };
        if index > 0 {
            publishing.check(client, route, message, None).map_err(|error| deny(client, member, error))?;
        }
        found = Some(route);
    }
    Ok(found)
}
