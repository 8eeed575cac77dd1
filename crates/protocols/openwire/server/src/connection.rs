//! One open connection. Bytes in, bytes out; the socket is elsewhere.
//!
//! Work is done per batch: all input of one read is processed, and then messages are enqueued, acknowledgements
//! applied, answers sent and consumers served, each once. A command that fails gets an exception, and the connection
//! goes on. The sessions of JMS have no state here: they only group consumers and producers.

use posthouse_net::outbox::{Outbox, STOP_READING_BYTES};
use posthouse_net::protocol::{self, FinalOutput};
use posthouse_node::publish::lazy::LazyPublishing;
use posthouse_node::session::batch;
use posthouse_node::session::client::Client;
use posthouse_node::session::connections::Place;
use posthouse_node::session::consuming::Consuming;
use posthouse_node::session::consuming::deliveries::Deliveries;
use posthouse_node::session::exclusive::{ExclusiveQueues, FreeingNames};
use posthouse_openwire::convert::Converter;
use posthouse_openwire::{Command, Frame, ObjectId, RemoveInfo, exception, frame_bytes};
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::connection::channel_counts::{ChannelCounts, PublishCounts};
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::reports::{ChannelReport, SessionReport, Wanted};
use posthouse_vhosts::connection::waker::Inbox;
use posthouse_vhosts::monitoring::events;

use crate::advisories::Watchers;
use crate::answers::{Answers, Caller};
use crate::consumers::{Feed, Seen, Subscribers};
use crate::fault::Fault;
use crate::opening::Agreed;
use crate::registering::Registration;
use crate::sending::Producers;
use crate::transactions::Transactions;
use crate::waiting::Waiting;

/// The channel of its deliveries and publishes.
pub(crate) const CHANNEL: u16 = 0;

/// How many consumers, how many producers and how many transactions a connection may have.
const OBJECTS_MAX: usize = 1 << 16;

/// The converter's buffers are not kept after a message of this size.
pub(crate) const LARGE_MESSAGE_BYTES: usize = 256 << 10;

/// Identifies a consumer or a producer in its connection: the number of its session, and its own.
pub(crate) type Key = (i64, i64);

/// What has become of a frame.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handled {
    Done,
    /// It stays in the input, until something that it needs is there.
    Again,
}

pub(crate) struct Connection {
    pub(crate) client: Client,
    pub(crate) agreed: Agreed,
    pub(crate) registration: Registration,
    pub(crate) converter: Converter,
    pub(crate) publishing: LazyPublishing,
    pub(crate) published: PublishCounts,
    pub(crate) producers: Producers,
    pub(crate) answers: Answers,
    pub(crate) transactions: Transactions,
    pub(crate) consuming: Consuming<Feed>,
    pub(crate) deliveries: Deliveries,
    pub(crate) subscribers: Subscribers,
    pub(crate) watchers: Watchers,
    pub(crate) exclusive: ExclusiveQueues,
    pub(crate) out: Outbox,
    /// Output is held until these positions have passed: responses promise durable definitions.
    pub(crate) gate: Positions,
    /// Stops the input while it waits.
    pub(crate) waiting: Option<Waiting>,
    /// The broker ends the connection, so requeued messages do not count as failed deliveries.
    is_forced: bool,
    failure: Option<Fault>,
    is_closed: bool,
    /// Its place among the connections of its user and virtual host.
    _place: Place,
}

/// Refuses one more of some objects, of which the connection has `count`.
pub(crate) fn check_count(objects: &str, count: usize) -> Result<(), Fault> {
    if count < OBJECTS_MAX {
        return Ok(());
    }
    let text = format!("expected at most {OBJECTS_MAX} {objects} on a connection, got more");
    Err(Fault::new(exception::RESOURCE_ALLOCATION, text))
}

impl Connection {
    /// Ends the connection with an error, before any more input is processed.
    #[cold]
    pub(crate) fn fail(&mut self, fault: Fault) {
        self.is_forced |= fault.is_transient();
        self.failure.get_or_insert(fault);
        self.client.waker().position_passed();
    }

    /// Encodes a command.
    #[inline]
    pub(crate) fn send<'a>(&mut self, command: impl Into<Command<'a>>) {
        Frame::new(command).encode(self.agreed.version, &mut self.out.bytes);
    }

    /// Runs an action that may delete queues: see [`FreeingNames`].
    pub(crate) fn freeing_names(&mut self, act: impl FnOnce(&mut Self)) {
        let freeing = FreeingNames::begin(&self.client);
        act(self);
        self.gate.meta = self.gate.meta.max(freeing.end(&self.client));
    }

    #[inline]
    fn on_frame(&mut self, frame: Frame<'_>, now_ms: u64) -> Handled {
        let caller = Caller::of(&frame);
        match frame.command {
            Command::Message(message) if self.registration.is_done() => {
                return self.on_message(caller, message, now_ms);
            }
            Command::MessageAck(ack) => self.on_ack(caller, &ack),
            Command::MessagePull(pull) => self.on_pull(caller, &pull),
            command => return self.on_other_frame(caller, command),
        }
        self.registration.is_restoring = false;
        Handled::Done
    }

    /// Not inlined, so that the code for messages stays compact.
    #[inline(never)]
    fn on_other_frame(&mut self, caller: Caller, command: Command<'_>) -> Handled {
        // These commands must find the connection's earlier messages in their queues.
        batch::apply(&self.client, &mut self.consuming, &mut self.publishing);
        if self.publishing.is_holding() {
            return Handled::Again;
        }
        let user = self.client.identity.user.clone();
        let outcome = events::acting(&user, || self.on_command(caller, command));
        self.publishing.refresh(&self.client);
        outcome.unwrap_or_else(|fault| {
            self.answer(caller, Err(fault));
            Handled::Done
        })
    }

    /// Unless it fails at once, each handler answers its command.
    fn on_command(&mut self, caller: Caller, command: Command<'_>) -> Result<Handled, Fault> {
        match command {
            Command::KeepAlive => {
                self.registration.is_restoring = false;
                caller.correlation_id().inspect(|_| self.send(Command::KeepAlive));
            }
            Command::Shutdown => {
                self.freeing_names(|this| this.release(Seen::Unknown));
                self.is_closed = true;
            }
            Command::ConnectionInfo(info) => self.register(caller, &info)?,
            Command::RemoveInfo(info) => self.on_remove(caller, &info),
            Command::BrokerInfo(_) => self.fail(Fault::unsupported("networks of brokers")),
            other if !self.registration.is_done() => {
                let text = format!("expected ConnectionInfo, got {}", other.name());
                return Err(Fault::new(exception::ILLEGAL_STATE, text));
            }
            Command::SessionInfo(_) | Command::ConnectionControl(_) => self.answer(caller, Ok(())),
            Command::Flush => self.answer_when_safe(caller),
            Command::ConsumerInfo(info) => self.add_consumer(caller, &info)?,
            Command::ConsumerControl(control) => self.on_consumer_control(caller, &control),
            Command::RemoveSubscriptionInfo(info) => self.remove_subscription(caller, &info)?,
            Command::ProducerInfo(info) => self.add_producer(caller, &info)?,
            Command::DestinationInfo(info) => self.on_destination(caller, &info)?,
            Command::TransactionInfo(info) => return self.on_transaction(caller, &info),
            other => return Err(Fault::unsupported(&format!("commands of the class {}", other.name()))),
        }
        Ok(Handled::Done)
    }

    fn on_remove(&mut self, caller: Caller, info: &RemoveInfo<'_>) {
        let seen = self.subscribers.seen(info.last_delivered_sequence_id);
        let keys = match &info.object_id {
            ObjectId::Producer(id) => {
                self.producers.remove((id.session_id, id.value)..=(id.session_id, id.value));
                return self.answer(caller, Ok(()));
            }
            ObjectId::Connection(_) => {
                self.freeing_names(|this| this.release(seen));
                // A client that has the response may go on at any node, and rely on its asynchronous sends.
                return self.when_handled(move |this| this.answer_when_safe(caller));
            }
            ObjectId::Consumer(id) => (id.session_id, id.value)..=(id.session_id, id.value),
            ObjectId::Session(id) => {
                let keys = (id.value, i64::MIN)..=(id.value, i64::MAX);
                self.producers.remove(keys.clone());
                keys
            }
        };
        self.watchers.remove(keys.clone());
        let mut had_consumers = false;
        self.freeing_names(|this| had_consumers = this.remove_consumers(keys, seen));
        match had_consumers {
            true => self.when_handled(move |this| this.answer(caller, Ok(()))),
            false => self.answer(caller, Ok(())),
        }
    }

    /// Ends all that the client has begun, and frees its client id. Idempotent.
    fn release(&mut self, seen: Seen) {
        batch::apply(&self.client, &mut self.consuming, &mut self.publishing);
        let (seen, all) =
            (if self.is_forced { Seen::Nothing } else { seen }, (i64::MIN, i64::MIN)..=(i64::MAX, i64::MAX));
        self.watchers.remove(all.clone());
        self.producers.remove(all.clone());
        self.remove_consumers(all, seen);
        self.roll_back_all(seen);
        self.exclusive.delete(&self.client);
        self.registration.end();
    }

    fn take_failure(&mut self) -> Result<(), Fault> {
        self.failure.take().map_or(Ok(()), Err)
    }

    #[inline]
    fn stops_input(&self) -> bool {
        self.waiting.is_some()
            || self.failure.is_some()
            || self.is_closed
            || self.out.pending() >= STOP_READING_BYTES
            || self.answers.are_too_many()
            || self.publishing.is_committing(&self.client)
    }

    fn report(&self, wanted: Option<&Wanted>) -> SessionReport {
        let open = || self.transactions.iter();
        let channel = ChannelReport {
            transactional: open().next().is_some(),
            consumers: self.deliveries.consumers() as u32,
            unacknowledged: self.deliveries.unacked.count(),
            uncommitted: open().map(|transaction| transaction.publishes()).sum(),
            acks_uncommitted: open().map(|transaction| transaction.deliveries()).sum(),
            unconfirmed: self.answers.unconfirmed(),
            held: wanted
                .map_or_else(Vec::new, |it| self.deliveries.held(it, open().flat_map(|it| it.settled()))),
            counts: ChannelCounts { published: self.published, delivered: self.deliveries.counts },
            ..ChannelReport::default()
        };
        SessionReport {
            info: self.client.info.clone(),
            channels: vec![channel],
            consumers: self.consuming.consumers().map(|consumer| consumer.report()).collect(),
        }
    }
}

impl protocol::Session for Connection {
    const PROTOCOL: &'static str = "OpenWire";
    const METRICS_NAME: &'static str = "openwire";
    const CLIENT_CLOSES_SOCKET: bool = true;
    type Agreed = Agreed;
    type Failure = Fault;

    fn begin(client: Client, place: Place, agreed: Agreed) -> Self {
        Self {
            client,
            agreed,
            registration: Registration::default(),
            converter: Converter::default(),
            publishing: LazyPublishing::default(),
            published: PublishCounts::default(),
            producers: Producers::default(),
            answers: Answers::default(),
            transactions: Transactions::default(),
            consuming: Consuming::default(),
            deliveries: Deliveries::new(CHANNEL),
            subscribers: Subscribers::new(now_ms()),
            watchers: Watchers::default(),
            exclusive: ExclusiveQueues::default(),
            out: Outbox::default(),
            gate: Positions::default(),
            waiting: None,
            is_forced: false,
            failure: None,
            is_closed: false,
            _place: place,
        }
    }

    fn silence_max(&self) -> Option<u16> {
        Some(self.agreed.silence_max)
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
        self.transactions.bytes
    }

    fn refuses_input(&self) -> bool {
        self.stops_input()
            || self.publishing.is_blocked()
            || self.publishing.is_holding()
            || self.client.is_held()
    }

    fn input(&mut self, input: &[u8], now_ms: u64) -> Result<usize, Fault> {
        self.publishing.begin_batch(&self.client, now_ms);
        let mut at = 0;
        while !self.stops_input() {
            let bytes = frame_bytes(&input[at..], self.agreed.frame_bytes_max)?;
            let Some(frame) = bytes.and_then(|bytes| input[at..].get(..bytes)) else { break };
            match self.on_frame(Frame::decode(frame, self.agreed.version)?, now_ms) {
                Handled::Done => at += frame.len(),
                Handled::Again if self.producers.has_declared() => {}
                Handled::Again => break,
            }
        }
        self.take_failure().map(|()| at)
    }

    fn end_batch(&mut self) {
        batch::apply(&self.client, &mut self.consuming, &mut self.publishing);
        self.note_answers();
        self.serve_waiting();
    }

    fn on_inbox(&mut self, inbox: &mut Inbox) -> Result<(), Fault> {
        batch::receive(&self.client, &mut self.consuming, inbox).inspect_err(|_| self.is_forced = true)?;
        if inbox.alarms_changed {
            // The client notices an alarm only by the wait for its response, or for its window.
            let _ = self.publishing.check_alarms(&self.client);
        }
        if self.waiting.is_some() {
            self.publishing.begin_batch(&self.client, now_ms());
            self.go_on();
        }
        inbox.cancelled.take().into_iter().for_each(|slot| self.on_queue_gone(slot));
        if inbox.overdue {
            self.end_overdue();
        }
        self.end_due_pulls();
        for asker in inbox.asked.take() {
            asker.send(self.report(asker.wanted.as_deref()));
        }
        self.take_failure()
    }

    fn is_closed(&self) -> bool {
        self.is_closed
    }

    fn may_write(&mut self) -> bool {
        self.client.has_passed(self.gate)
    }

    fn takes_batches(&self) -> bool {
        self.consuming.takes_batches()
    }

    fn serve_waiting(&mut self) -> bool {
        // A client refuses to reply to a temporary destination of which it has not heard.
        let has_advised = self.advise();
        let any = self.consuming.any_ready();
        if any {
            self.deliver();
        }
        any || has_advised
    }

    fn suspend_consumers(&mut self) {
        self.consuming.suspend(&self.client);
    }

    fn write_heartbeat(&mut self) {
        self.converter.shrink();
        self.send(Command::KeepAlive);
    }

    fn free_names(&mut self) {
        self.freeing_names(|this| this.release(Seen::Unknown));
    }

    fn farewell(&self, fault: &Fault) -> FinalOutput {
        let mut bytes = Vec::new();
        // A client with `failover:` connects again by itself, and its program need not know.
        if !(fault.is_transient() && self.registration.is_fault_tolerant) {
            Caller::NONE.write_error(fault, self.agreed.version, &mut bytes);
        }
        FinalOutput { bytes, is_last: true, find_answer: Box::new(|input| (input.len(), false)) }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.release(Seen::Unknown);
        self.consuming.forget_deadline(&self.client);
        self.client.broker.connection_closed(&self.client.info);
    }
}
