//! One open AMQP connection: its channels, consumers and buffers. Bytes in, bytes out; the socket is elsewhere.
//!
//! Work is done per batch: all input of one read is processed, then messages are enqueued, acknowledgements settled,
//! confirms recorded, and consumers served, each once.

mod blocked;
mod rehearsing;
pub(super) mod report;
#[cfg(test)]
mod tests;

use std::fmt;

use posthouse_amqp::errors;
use posthouse_amqp::frame::{self, Frame, FrameError, FrameKind};
use posthouse_amqp::messages::deliver::DeliverPrefix;
use posthouse_amqp::messages::publish::is_publish;
use posthouse_amqp::method::{Method, write_method};
use posthouse_amqp::octets::Octets;
use posthouse_model::errors::reply::{ReplyCode, ReplyError, Scope};
use posthouse_net::outbox::{Outbox, STOP_READING_BYTES};
use posthouse_net::protocol::{self, FinalOutput, Session as _};
use posthouse_node::publish::lazy::LazyPublishing;
use posthouse_node::session::batch;
use posthouse_node::session::client::Client;
use posthouse_node::session::connections::Place;
use posthouse_node::session::consuming::Consuming;
use posthouse_node::session::consuming::unacked::Outstanding;
use posthouse_node::session::exclusive::ExclusiveQueues;
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::waker::Inbox;

use super::channel::{self, Channel};
use super::handshake::{Agreed, write_close};
use super::methods::claims::DeferredClaim;
use super::methods::removals::DeferredRemoval;
use super::methods::replies::DeferredReply;

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

/// A method that waits. Later frames of the connection wait with it.
#[derive(Debug)]
pub(crate) enum Deferred {
    Claim(Box<DeferredClaim>),
    Get(DeferredGet),
    Removal(DeferredRemoval),
    Reply(DeferredReply),
}

impl Deferred {
    pub(super) fn channel(&self) -> u16 {
        match self {
            Self::Claim(claim) => claim.channel,
            Self::Get(DeferredGet { channel, .. })
            | Self::Removal(DeferredRemoval { channel, .. })
            | Self::Reply(DeferredReply { channel, .. }) => *channel,
        }
    }
}

/// A `basic.get` that waits for its message to be read from a segment.
#[derive(Debug)]
pub(crate) struct DeferredGet {
    pub(super) channel: u16,
    pub(super) queue: String,
    pub(super) no_ack: bool,
}

/// The terms that were negotiated while the connection was opened.
#[derive(Debug)]
pub(crate) struct Peer {
    /// Highest number of open channels.
    pub channel_max: u16,
    /// Largest frame, head and end included.
    pub frame_max: u32,
    /// Whether the client wants `basic.cancel` when a consumer's queue is deleted.
    pub consumer_cancel_notify: bool,
    /// Whether the client wants `connection.blocked`.
    pub connection_blocked: bool,
    /// Whether `basic.qos` without `global` is to change the prefetch of consumers that have started, too.
    pub qos_of_specification: bool,
    /// Whether the client is a shovel or a federation link, whose failures are not those of its messages.
    pub is_link: bool,
    /// Its place among the connections of its user and virtual host.
    pub place: Place,
}

/// An error with the method that caused it.
#[derive(Debug)]
pub(crate) struct Failure {
    /// The error that the client gets.
    pub error: ReplyError,
    /// Class and method id; zero for errors that no method caused.
    pub ids: (u16, u16),
}

impl Failure {
    /// An error that no method caused.
    pub(crate) fn general(error: ReplyError) -> Self {
        Self { error, ids: (0, 0) }
    }
}

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) client: Client,
    pub(crate) peer: Peer,
    pub(crate) channels: Vec<Option<Box<Channel>>>,
    pub(crate) open_channels: usize,
    pub(crate) publishing: LazyPublishing,
    pub(crate) consuming: Consuming<DeliverPrefix>,
    pub(crate) out: Outbox,
    /// Channels with publishes to be confirmed, in this batch or waiting.
    pub(crate) confirming: Vec<u16>,
    /// Channels whose `tx.commit` waits to be durable.
    pub(crate) committing: Vec<u16>,
    /// Output is held until these positions have passed: replies promise durable definitions.
    pub(crate) gate: Positions,
    /// Stops the input while it waits.
    pub(crate) deferred: Option<Deferred>,
    /// Exclusive queues of this connection.
    pub(crate) exclusive: ExclusiveQueues,
    /// Bytes of messages that were received in part, on all channels.
    pub(crate) unfinished_bytes: usize,
    /// Bytes that transactions hold, on all channels.
    pub(crate) transaction_bytes: usize,
    /// A reusable buffer for acknowledgements.
    pub(crate) acked: Vec<Outstanding>,
    /// The broker initiated the close, so requeued messages do not count as failed deliveries.
    pub(crate) forced: bool,
    /// A migration's connection: its messages go to the queue that they name, without routing.
    pub(crate) enqueues: bool,
    /// Whether the client is a link of this broker, whose content headers may have a section.
    pub(crate) is_inside: bool,
    /// The client was told that a queue which it reads has no majority.
    awaits_majority: bool,
    /// The client has closed the connection normally.
    is_closed: bool,
}

impl Session {
    /// A session without channels.
    pub(crate) fn new(client: Client, peer: Peer) -> Self {
        Self {
            client,
            peer,
            channels: Vec::new(),
            open_channels: 0,
            publishing: LazyPublishing::default(),
            consuming: Consuming::default(),
            out: Outbox::default(),
            confirming: Vec::new(),
            committing: Vec::new(),
            gate: Positions::default(),
            deferred: None,
            exclusive: ExclusiveQueues::default(),
            unfinished_bytes: 0,
            transaction_bytes: 0,
            acked: Vec::new(),
            forced: false,
            enqueues: false,
            is_inside: false,
            awaits_majority: false,
            is_closed: false,
        }
    }

    /// Largest payload of a frame either side may send.
    pub(crate) fn max_payload(&self) -> usize {
        self.peer.frame_max as usize - frame::OVERHEAD_BYTES
    }

    /// Encodes a method.
    pub(crate) fn send(&mut self, channel: u16, method: &Method<'_>) {
        write_method(&mut self.out.bytes, channel, method);
    }

    /// The channel of that number, if it is open.
    #[inline]
    pub(crate) fn channel(&mut self, number: u16) -> Option<&mut Channel> {
        channel::find(&mut self.channels, number)
    }

    fn on_method(&mut self, frame: Frame<'_>, rest: &[u8]) -> Result<usize, Failure> {
        if is_publish(frame.payload) && frame.channel != 0 {
            return self.on_publish(frame.channel, frame.payload, rest);
        }
        self.on_other_method(frame)
    }

    /// Not inlined, so that the code for publishes stays compact.
    #[inline(never)]
    fn on_other_method(&mut self, frame: Frame<'_>) -> Result<usize, Failure> {
        let number = frame.channel;
        if let Some(channel) = self.channel(number)
            && let Some(error) = channel.unexpected_method(frame.payload)
        {
            return Err(error);
        }
        if frame.payload.is_empty() {
            let (kind, payload) = (frame.kind as u8, Octets::snippet(frame.payload));
            return Err(Failure::general(FrameError::UnknownKind { kind, payload }.reply()));
        }
        let method = decode(frame.payload)?;
        if number == 0 {
            self.on_connection_method(&method)?;
        } else if self.removes_unknown(number, &method) {
            self.defer_removal(number, frame.payload);
        } else {
            self.run_method(number, &method)?;
        }
        Ok(0)
    }

    /// Handles a method on a channel, and closes the channel if it fails.
    #[inline]
    pub(super) fn run_method(&mut self, number: u16, method: &Method<'_>) -> Result<(), Failure> {
        match self.on_channel_method(number, method) {
            Ok(()) => Ok(()),
            Err(error) => {
                // The channel limit error names no method.
                let blamed = error.code != ReplyCode::NotAllowed || !matches!(method, Method::ChannelOpen {});
                let ids = if blamed { method.ids() } else { (0, 0) };
                self.fail(number, Failure { error, ids })
            }
        }
    }

    fn retry_deferred(&mut self) -> Result<(), Failure> {
        match self.deferred.take() {
            Some(Deferred::Claim(claim)) => self.retry_claim(*claim),
            Some(Deferred::Get(get)) => self.retry_get(get),
            Some(Deferred::Removal(removal)) => self.retry_removal(removal),
            Some(Deferred::Reply(reply)) => self.retry_reply(reply),
            None => Ok(()),
        }
    }

    /// Closes the channel, or passes the failure on when it ends the connection.
    pub(crate) fn fail(&mut self, number: u16, failure: Failure) -> Result<(), Failure> {
        self.audit_failure(&failure);
        if failure.error.scope == Scope::Connection {
            return Err(failure);
        }
        batch::apply(&self.client, &mut self.consuming, &mut self.publishing);
        self.note_confirms();
        self.release_channel(number);
        if let Some(slot) = self.channels.get_mut(usize::from(number)) {
            *slot = Some(Box::new(Channel::closing(number)));
        }
        let text = failure.error.reply_text();
        posthouse_net::events::channel_failed(&self.client.info, &text);
        let (class_id, method_id) = failure.ids;
        let reply_code = failure.error.code as u16;
        self.send(number, &Method::ChannelClose { reply_code, reply_text: &text, class_id, method_id });
        Ok(())
    }

    fn on_connection_method(&mut self, method: &Method<'_>) -> Result<(), Failure> {
        match method {
            Method::ConnectionClose { .. } => {
                self.is_closed = true;
                self.end_batch();
                // A client that sees close-ok may rely on the exclusive queues being deleted.
                self.freeing_names(Self::release);
                self.reply_when_handled(0, |session| session.send(0, &Method::ConnectionCloseOk {}));
                Ok(())
            }
            Method::ConnectionUpdateSecret { new_secret, .. } => {
                self.update_secret(new_secret).map_err(|failure| Failure { ids: method.ids(), ..failure })
            }
            Method::ConnectionBlocked { .. } | Method::ConnectionUnblocked {} => Ok(()),
            _ => Err(Failure { error: errors::unexpected_method("running"), ids: method.ids() }),
        }
    }

    /// Closes every channel and deletes the exclusive queues. Idempotent.
    fn release(&mut self) {
        self.publishing.flush();
        for number in 0..self.channels.len() {
            self.release_channel(number as u16);
        }
        self.channels.clear();
        self.exclusive.delete(&self.client);
    }
}

impl protocol::Session for Session {
    const PROTOCOL: &'static str = "AMQP 0-9-1";
    const METRICS_NAME: &'static str = "amqp091";
    const CLIENT_CLOSES_SOCKET: bool = true;

    type Agreed = Agreed;

    type Failure = Failure;

    fn begin(client: Client, place: Place, agreed: Agreed) -> Self {
        let Agreed { tune, traits, enqueues, is_inside } = agreed;
        let peer = Peer {
            channel_max: tune.channel_max,
            frame_max: tune.frame_max,
            consumer_cancel_notify: traits.consumer_cancel_notify,
            connection_blocked: traits.connection_blocked,
            qos_of_specification: traits.qos_of_specification,
            is_link: traits.is_link,
            place,
        };
        let mut session = Self::new(client, peer);
        (session.enqueues, session.is_inside) = (enqueues, is_inside);
        session
    }

    fn silence_max(&self) -> Option<u16> {
        // Two whole intervals of silence, as RabbitMQ has it.
        Some(5)
    }

    fn client(&self) -> &Client {
        &self.client
    }

    fn publishing(&mut self) -> (&mut LazyPublishing, &Client) {
        (&mut self.publishing, &self.client)
    }

    fn out(&mut self) -> &mut Outbox {
        &mut self.out
    }

    fn unfinished_bytes(&self) -> usize {
        self.unfinished_bytes + self.transaction_bytes
    }

    fn refuses_input(&self) -> bool {
        self.publishing.is_blocked()
            || self.publishing.is_holding()
            || self.out.pending() >= STOP_READING_BYTES
            || self.deferred.is_some()
            || self.client.is_held()
    }

    fn input(&mut self, input: &[u8], now_ms: u64) -> Result<usize, Failure> {
        self.publishing.begin_batch(&self.client, now_ms);
        let (max_payload, has_grant) = (self.max_payload(), self.client.identity.grant.is_some());
        let mut at = 0;
        loop {
            // A few bytes can ask for much output.
            if self.deferred.is_some() || self.is_closed || self.out.pending() >= STOP_READING_BYTES {
                return Ok(at);
            }
            // Not `map_err` and `?`: they copy the frame through memory, which stalls the processor.
            let (frame, bytes) = match frame::next_frame(&input[at..], max_payload) {
                Ok(Some(next)) => next,
                Ok(None) => return Ok(at),
                Err(error) => return Err(Failure::general(error.reply())),
            };
            if has_grant && !self.is_prepared_for(&input[at..])? {
                return Ok(at);
            }
            at += bytes;
            at += match frame.kind {
                FrameKind::Method if self.publishing.is_holding() && sees_publishes(frame.payload) => {
                    return Ok(at - bytes);
                }
                FrameKind::Method
                    if !self.publishing.is_admitted() && is_publish(frame.payload) && !self.admit() =>
                {
                    return Ok(at - bytes);
                }
                FrameKind::Method => self.on_method(frame, &input[at..])?,
                FrameKind::Body if !self.publishing.is_admitted() && !self.admit() => return Ok(at - bytes),
                FrameKind::Header | FrameKind::Body => self.on_content(&frame)?,
                FrameKind::Heartbeat if frame.channel == 0 => 0,
                FrameKind::Heartbeat => return Err(Failure::general(frame.unexpected())),
            };
        }
    }

    fn end_batch(&mut self) {
        batch::apply(&self.client, &mut self.consuming, &mut self.publishing);
        self.note_confirms();
        self.review_majority();
        self.serve_waiting();
    }

    fn on_inbox(&mut self, inbox: &mut Inbox) -> Result<(), Failure> {
        if let Err(why) = batch::receive(&self.client, &mut self.consuming, inbox) {
            self.forced = true;
            return Err(Failure::general(why.into()));
        }
        for slot in inbox.cancelled.take() {
            self.on_queue_gone(slot)?;
        }
        if inbox.positions_passed {
            self.send_confirms();
            self.finish_commits();
        }
        if inbox.decided {
            self.publishing.flush();
            self.note_confirms();
        }
        if inbox.alarms_changed {
            self.check_alarms();
        }
        if inbox.overdue {
            self.end_overdue()?;
        }
        self.retry_deferred()?;
        self.review_majority();
        for asker in inbox.asked.take() {
            asker.send(self.report(asker.wanted.as_deref()));
        }
        Ok(())
    }

    fn is_closed(&self) -> bool {
        self.is_closed && self.deferred.is_none()
    }

    fn may_write(&mut self) -> bool {
        self.client.has_passed(self.gate)
    }

    fn takes_batches(&self) -> bool {
        self.consuming.takes_batches()
    }

    fn serve_waiting(&mut self) -> bool {
        let any = self.consuming.any_ready();
        if any && self.held_consumers().is_some() {
            self.suspend_consumers();
            return false;
        }
        if any {
            self.deliver();
        }
        any
    }

    fn suspend_consumers(&mut self) {
        self.consuming.suspend(&self.client);
    }

    fn write_heartbeat(&mut self) {
        self.out.bytes.extend_from_slice(&frame::HEARTBEAT);
    }

    fn free_names(&mut self) {
        self.consuming.flush(&self.client);
        self.freeing_names(Self::release);
    }

    fn farewell(&self, failure: &Failure) -> FinalOutput {
        let mut bytes = Vec::new();
        write_close(&mut bytes, failure);
        let frame_max = self.peer.frame_max as usize;
        FinalOutput {
            bytes,
            is_last: false,
            find_answer: Box::new(move |input| find_close(input, frame_max)),
        }
    }
}

/// Decodes the payload of a method frame.
#[inline]
pub(super) fn decode(payload: &[u8]) -> Result<Method<'_>, Failure> {
    Method::decode(payload).map_err(|e| Failure { error: e.reply(), ids: e.ids() })
}

/// Whether a method must wait until the connection's earlier messages are in their queues.
#[cold]
fn sees_publishes(method: &[u8]) -> bool {
    !is_publish(method) && !matches!(Method::decode(method), Ok(Method::BasicAck { .. }))
}

/// Looks for `connection.close-ok`, or a `connection.close` that crossed ours. Returns the bytes consumed, and whether
/// it was found.
fn find_close(input: &[u8], frame_max: usize) -> (usize, bool) {
    let mut at = 0;
    while let Ok(Some((frame, bytes))) = frame::next_frame(&input[at..], frame_max - frame::OVERHEAD_BYTES) {
        at += bytes;
        let method = Method::decode(frame.payload);
        if matches!(method, Ok(Method::ConnectionCloseOk {} | Method::ConnectionClose { .. })) {
            return (at, true);
        }
    }
    // Input after an error need not be frames: drop input too long for a frame, to bound the buffer.
    (if at == 0 && input.len() > frame_max { input.len() } else { at }, false)
}

impl Drop for Session {
    fn drop(&mut self) {
        self.consuming.flush(&self.client);
        self.release();
        self.consuming.forget_deadline(&self.client);
        self.client.broker.connection_closed(&self.client.info);
    }
}
