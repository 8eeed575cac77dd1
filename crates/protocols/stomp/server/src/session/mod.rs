//! One open STOMP connection. Bytes in, bytes out; the socket is elsewhere.
//!
//! Every error ends the connection, as the specification has it. The receipts of earlier frames are sent first, so the
//! client knows which of its messages are safe.

mod acks;
mod deliver;
mod message_ids;
mod receipts;
mod rehearsing;
mod sending;
mod steps;
mod subscribing;
mod transactions;

use std::collections::BTreeMap;

use posthouse_model::queue_record::attempts::Return;
use posthouse_net::outbox::{Outbox, STOP_READING_BYTES};
use posthouse_net::protocol::{self, FinalOutput};
use posthouse_node::publish::lazy::LazyPublishing;
use posthouse_node::session::batch;
use posthouse_node::session::client::Client;
use posthouse_node::session::connections::Place;
use posthouse_node::session::consuming::Consuming;
use posthouse_node::session::consuming::deliveries::Deliveries;
use posthouse_node::session::exclusive::{ExclusiveQueues, FreeingNames};
use posthouse_stomp::error::StompError;
use posthouse_stomp::frame::{Command, Decoder, Frame, Next};
use posthouse_stomp::write::HEARTBEAT;
use posthouse_vhosts::connection::channel_counts::{ChannelCounts, PublishCounts};
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::reports::{ChannelReport, SessionReport, Wanted};
use posthouse_vhosts::connection::waker::Inbox;

use super::failure::Failure;
use super::opening::Agreed;
use message_ids::MessageIds;
use receipts::Receipts;
use steps::{Pending, Step};
use subscribing::{Feed, Temporary};
use transactions::Transactions;

/// The channel of its deliveries and publishes: STOMP has none of its own.
const CHANNEL: u16 = 0;

pub(crate) struct Session {
    client: Client,
    agreed: Agreed,
    decoder: Decoder,
    publishing: LazyPublishing,
    published: PublishCounts,
    /// A reused buffer for content headers.
    header: Vec<u8>,
    receipts: Receipts,
    transactions: Transactions,
    consuming: Consuming<Feed>,
    deliveries: Deliveries,
    /// Only in ActiveMQ's dialect.
    ids: Option<Box<MessageIds>>,
    /// How many subscriptions it has had.
    subscriptions: u64,
    /// The queues behind temporary destinations.
    temporary: BTreeMap<String, Temporary>,
    exclusive: ExclusiveQueues,
    out: Outbox,
    /// Output is held until these positions have passed: receipts promise durable definitions.
    gate: Positions,
    /// The rest of a frame that waits for other nodes. It stops the input.
    pending: Option<Box<Pending>>,
    /// Whether the queues of the SEND at the start of the input have been declared for it.
    has_declared: bool,
    /// The error that follows the receipts which are still due.
    failure: Option<Failure>,
    /// The broker ends the connection, so requeued messages do not count as failed deliveries.
    is_forced: bool,
    is_disconnected: bool,
    /// Its place among the connections of its user and virtual host.
    _place: Place,
}

/// What has become of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Handled {
    /// It is consumed.
    Done,
    /// It stays in the input, until something that it needs is there.
    Again,
}

impl Session {
    #[inline]
    fn on_frame(&mut self, frame: &Frame<'_>, now_ms: u64) -> Result<Handled, Failure> {
        match frame.command {
            Command::Send => self.on_send(frame, now_ms),
            Command::Ack | Command::Nack => self.on_ack(frame).map(|()| self.answer(frame)),
            _ => self.on_other_frame(frame),
        }
    }

    /// Not inlined, so that the code for messages stays compact.
    #[inline(never)]
    fn on_other_frame(&mut self, frame: &Frame<'_>) -> Result<Handled, Failure> {
        // These frames must find the connection's earlier messages in their queues.
        batch::apply(&self.client, &mut self.consuming, &mut self.publishing);
        if self.publishing.is_holding() {
            return Ok(Handled::Again);
        }
        match frame.command {
            Command::Subscribe => self.on_subscribe(frame),
            Command::Unsubscribe => self.on_unsubscribe(frame),
            Command::Begin => self.on_begin(frame).map(|()| self.answer(frame)),
            Command::Abort => self.on_abort(frame).map(|()| self.answer(frame)),
            Command::Commit => self.on_commit(frame).map(|()| Handled::Done),
            Command::Disconnect => self.on_disconnect(frame),
            _ => Err(StompError::new("Illegal command", "expected one CONNECT, got another").into()),
        }
    }

    /// Sends the receipt of a frame that is done, if it asks for one.
    fn answer(&mut self, frame: &Frame<'_>) -> Handled {
        if let Some(id) = frame.header("receipt") {
            self.send_receipt(&id);
        }
        Handled::Done
    }

    fn on_disconnect(&mut self, frame: &Frame<'_>) -> Result<Handled, Failure> {
        self.is_disconnected = true;
        protocol::Session::free_names(self);
        // A client that has the receipt may go on at any node.
        let handled = self.consuming.until_handled(&self.client);
        self.run(Pending::finishing(frame, ("access", ""), [Step::Await(handled)]))
    }

    /// Ends the subscriptions and transactions, and deletes the exclusive queues. Idempotent.
    fn release(&mut self) {
        batch::apply(&self.client, &mut self.consuming, &mut self.publishing);
        self.pending = None;
        // ActiveMQ never dead-letters what a client has only prefetched when it leaves in order.
        let is_orderly = self.is_disconnected && self.agreed.is_of_activemq;
        let why = if self.is_forced || is_orderly { Return::Released } else { Return::Failed };
        self.consuming.release(&self.client, &mut self.deliveries, self.transactions.end_all(), why);
        self.exclusive.delete(&self.client);
    }

    /// Whether no further frame is to be handled now.
    #[inline]
    fn stops_input(&self) -> bool {
        self.pending.is_some()
            || self.failure.is_some()
            || self.is_disconnected
            || self.out.pending() >= STOP_READING_BYTES
            || self.receipts.are_too_many()
            || self.publishing.is_committing(&self.client)
    }

    /// Handles frames, and adds their bytes to `at`.
    fn read_frames(&mut self, input: &[u8], at: &mut usize, now_ms: u64) -> Result<(), Failure> {
        let body_bytes_max = self.client.broker.settings().max_message_bytes as usize;
        while !self.stops_input() {
            let (frame, bytes) =
                match self.decoder.next(&input[*at..], self.agreed.version, body_bytes_max)? {
                    Next::Frame(frame, bytes) => (frame, bytes),
                    Next::Heartbeats(bytes) => {
                        *at += bytes;
                        continue;
                    }
                    Next::Incomplete => break,
                };
            if self.client.identity.grant.is_some() && !self.is_prepared_for(&frame)? {
                break;
            }
            if frame.command == Command::Send && !self.publishing.admit(&self.client) {
                break;
            }
            match self.on_frame(&frame, now_ms) {
                Ok(Handled::Done) => *at += bytes,
                Ok(Handled::Again) if self.publishing.is_holding() => break,
                Ok(Handled::Again) => {}
                Err(failure) => return Err(failure.of_frame(frame.header("receipt").as_deref())),
            }
        }
        Ok(())
    }

    /// Handles the notifications that may end the connection after its receipts.
    fn on_notices(&mut self, inbox: &mut Inbox) -> Result<(), Failure> {
        for slot in inbox.cancelled.take() {
            self.on_queue_gone(slot)?;
        }
        if inbox.overdue {
            self.end_overdue()?;
        }
        self.advance()
    }

    fn report(&self, wanted: Option<&Wanted>) -> SessionReport {
        let open = || self.transactions.iter();
        let channel = ChannelReport {
            transactional: open().next().is_some(),
            consumers: self.deliveries.consumers() as u32,
            unacknowledged: self.deliveries.unacked.count(),
            uncommitted: open().map(|transaction| transaction.publishes()).sum(),
            acks_uncommitted: open().map(|transaction| transaction.deliveries()).sum(),
            unconfirmed: self.receipts.of_publishes(),
            held: wanted.map_or_else(Vec::new, |wanted| {
                self.deliveries.held(wanted, open().flat_map(|it| it.settled()))
            }),
            counts: ChannelCounts { published: self.published, delivered: self.deliveries.counts },
            protocol_columns: vec![("session_id", self.agreed.session.to_string().into())],
            ..ChannelReport::default()
        };
        SessionReport {
            info: self.client.info.clone(),
            channels: vec![channel],
            consumers: self.consuming.consumers().map(|consumer| consumer.report()).collect(),
        }
    }
}

impl protocol::Session for Session {
    const PROTOCOL: &'static str = "STOMP";
    const METRICS_NAME: &'static str = "stomp";

    type Agreed = Agreed;

    type Failure = Failure;

    fn begin(client: Client, place: Place, agreed: Agreed) -> Self {
        Self {
            client,
            ids: agreed.is_of_activemq.then(Box::default),
            agreed,
            decoder: Decoder::default(),
            publishing: LazyPublishing::default(),
            published: PublishCounts::default(),
            header: Vec::new(),
            receipts: Receipts::default(),
            transactions: Transactions::default(),
            consuming: Consuming::default(),
            deliveries: Deliveries::new(CHANNEL),
            subscriptions: 0,
            temporary: BTreeMap::new(),
            exclusive: ExclusiveQueues::default(),
            out: Outbox::default(),
            gate: Positions::default(),
            pending: None,
            has_declared: false,
            failure: None,
            is_forced: false,
            is_disconnected: false,
            _place: place,
        }
    }

    fn silence_max(&self) -> Option<u16> {
        self.agreed.beats.silence_max()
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

    fn input(&mut self, input: &[u8], now_ms: u64) -> Result<usize, Failure> {
        self.publishing.begin_batch(&self.client, now_ms);
        let mut at = 0;
        if let Err(failure) = self.read_frames(input, &mut at, now_ms) {
            self.failure.get_or_insert(failure);
        }
        Ok(at)
    }

    fn end_batch(&mut self) {
        batch::apply(&self.client, &mut self.consuming, &mut self.publishing);
        self.note_answers();
        if self.failure.is_some() && self.receipts.is_empty() {
            // Only `on_inbox` can fail.
            self.client.waker().resume();
        }
        self.serve_waiting();
    }

    fn on_inbox(&mut self, inbox: &mut Inbox) -> Result<(), Failure> {
        batch::receive(&self.client, &mut self.consuming, inbox).inspect_err(|_| self.is_forced = true)?;
        if inbox.alarms_changed {
            // STOMP has no way to notify the client.
            let _ = self.publishing.check_alarms(&self.client);
        }
        for asker in inbox.asked.take() {
            asker.send(self.report(asker.wanted.as_deref()));
        }
        if let Err(failure) = self.on_notices(inbox) {
            self.failure.get_or_insert(failure);
        }
        // The end of the batch, which follows, sends the receipts that are due.
        self.failure.take_if(|_| self.receipts.is_empty()).map_or(Ok(()), Err)
    }

    fn is_closed(&self) -> bool {
        self.is_disconnected && self.pending.is_none() && self.failure.is_none() && self.receipts.is_empty()
    }

    fn may_write(&mut self) -> bool {
        self.client.has_passed(self.gate)
    }

    fn takes_batches(&self) -> bool {
        self.consuming.takes_batches()
    }

    fn serve_waiting(&mut self) -> bool {
        let any = self.consuming.any_ready();
        if any && self.failure.is_some() {
            self.suspend_consumers();
            return false;
        }
        self.deliver();
        any
    }

    fn suspend_consumers(&mut self) {
        self.consuming.suspend(&self.client);
    }

    fn write_heartbeat(&mut self) {
        if self.agreed.beats.sent_ms > 0 {
            self.out.bytes.push(HEARTBEAT);
        }
    }

    fn free_names(&mut self) {
        let freeing = FreeingNames::begin(&self.client);
        self.release();
        self.gate.meta = self.gate.meta.max(freeing.end(&self.client));
    }

    fn farewell(&self, failure: &Failure) -> FinalOutput {
        let mut bytes = Vec::new();
        failure.write(&mut bytes, self.agreed.version);
        FinalOutput { bytes, is_last: true, find_answer: Box::new(|input| (input.len(), false)) }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.release();
        self.consuming.forget_deadline(&self.client);
        self.client.broker.connection_closed(&self.client.info);
    }
}
