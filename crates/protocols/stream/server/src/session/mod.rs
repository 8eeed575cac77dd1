//! One open connection of the stream protocol. Bytes in, bytes out; the socket is elsewhere.
//!
//! A request that has to wait stops the input, so responses have the order of their requests. Publishes and stored
//! offsets do not wait.

mod access;
mod definitions;
mod deliver;
mod publishers;
mod queries;
mod report;
mod requests;
mod storing;
mod subscriptions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use posthouse_net::outbox::{Outbox, STOP_READING_BYTES};
use posthouse_net::protocol::{self, FinalOutput};
use posthouse_node::log::{Log, LogError, LogResult};
use posthouse_node::monitoring::tally::LogRateLimiter;
use posthouse_node::publish::lazy::LazyPublishing;
use posthouse_node::session::client::Client;
use posthouse_node::session::connections::Place;
use posthouse_node::session::permissions::Readable;
use posthouse_stream::entry::Converter;
use posthouse_stream::request::{Call, Command};
use posthouse_stream::wire::Frame;
use posthouse_stream::{Code, response};
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::connection::channel_counts::ChannelCounts;
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::connection::waker::Inbox;
use tracing::warn;

use super::opening::Agreed;
use super::refusal::Refusal;
use publishers::{Appends, Publisher};
use requests::Work;
use subscriptions::Subscription;

/// The slot of all watches. A subscription's slot is its id.
const WATCH_SLOT: u32 = u32::MAX;

/// Offsets that may be on their way to the disk or to other nodes.
const STORES_MAX: usize = 256;

pub(crate) struct Session {
    client: Client,
    agreed: Agreed,
    publishing: LazyPublishing,
    converter: Converter,
    publishers: BTreeMap<u8, Publisher>,
    appends: Appends,
    subscriptions: BTreeMap<u8, Subscription>,
    /// The subscriptions that may have something to send, each once.
    ready: VecDeque<u8>,
    /// Whether the client knows version 2 of Deliver.
    wants_last_offset: bool,
    /// The correlation id of the last ConsumerUpdate.
    last_update: u32,
    stores: VecDeque<Reply<LogResult<()>>>,
    /// Why the connection ends. Only Close can say that StoreOffset is refused, or that a message is unreadable.
    failure: Option<Refusal>,
    /// The request that stops the input.
    pending: Option<Box<(Call, Work)>>,
    counts: ChannelCounts,
    refusals: LogRateLimiter,
    out: Outbox,
    /// Output is held until these positions have passed: responses promise durable definitions.
    gate: Positions,
    is_closed: bool,
    /// Its place among the connections of its user and virtual host.
    _place: Place,
}

impl Session {
    /// Handles the frame at the start of `input`, and possibly more. Returns the bytes consumed.
    #[inline]
    fn on_frame(&mut self, frame: Frame<'_>, input: &[u8], now_ms: u64) -> Result<usize, Refusal> {
        let command = Command::read(frame)?;
        if self.client.identity.grant.is_some() && !self.is_prepared_for(&command)? {
            return Ok(0);
        }
        match command {
            Command::Publish(_) if !self.publishing.admit(&self.client) => return Ok(0),
            Command::Publish(publish) => return Ok(self.on_publish(publish, (frame.bytes(), input), now_ms)),
            Command::Credit { subscription, chunks } => self.on_credit(subscription, chunks),
            Command::StoreOffset { reference, stream, offset } => {
                if let Err(refusal) = self.store_offset(reference, stream, offset) {
                    self.note_refusal(&refusal, 1);
                }
            }
            Command::ConsumerUpdated { correlation, start } => self.on_consumer_updated(correlation, start),
            Command::Request(call, request) => self.on_request(call, request),
            Command::Heartbeat => {}
            Command::Tune { .. } | Command::Closed => {
                let reason = format!("expected a command of an open connection, got the key {}", frame.key);
                return Err(Refusal::new(Code::UnknownFrame, reason));
            }
        }
        Ok(frame.bytes())
    }

    /// Whether no further frame is to be handled now.
    #[inline]
    fn stops_input(&self) -> bool {
        self.pending.is_some()
            || self.is_closed
            || self.out.pending() >= STOP_READING_BYTES
            || self.appends.are_too_many()
            || self.stores.len() >= STORES_MAX
    }

    /// Sends the confirms and the response that are due.
    fn advance(&mut self) {
        self.confirm();
        while let Some(stored) = self.stores.front_mut().and_then(|store| store.check(self.client.waker())) {
            self.stores.pop_front();
            if let Err(error) = stored {
                let reason = format!("an offset was not stored: {error}");
                if error == LogError::TooManyNames {
                    self.fail(Refusal::invalid(&reason));
                }
                self.note_refusal(&Refusal::new(Refusal::from(error).code, reason), 1);
            }
        }
        self.advance_request();
    }

    fn find(&self, stream: &str) -> Result<Log, Refusal> {
        Log::open(&self.client.broker, &self.client.vhost, stream).ok_or(Code::StreamDoesNotExist.into())
    }

    fn find_readable(&mut self, stream: &str) -> Result<Readable<Log>, Refusal> {
        let log = self.find(stream)?;
        Ok(self.client.log_to_read(&log)?)
    }

    /// Counts a refusal, and logs the reason that the client does not learn.
    #[cold]
    fn note_refusal(&self, refusal: &Refusal, times: usize) {
        self.client.broker.connections().stream_errors.count(refusal.code as u16, times as u64);
        if let Some((reason, times)) =
            refusal.reason.as_ref().and_then(|it| Some((it, self.refusals.count(now_ms())?)))
        {
            warn!(connection = self.client.info.name, %reason, times, "stream command refused");
        }
    }

    /// Ends the publishers and subscriptions whose stream is deleted, or has not been led here all the time.
    fn review_streams(&mut self) {
        let publishers = self.publishers.values().map(|publisher| &publisher.watch);
        let watches = publishers.chain(self.subscriptions.values().map(|subscription| &subscription.watch));
        let lost = watches.filter(|watch| watch.check().is_err()).map(|watch| watch.log().name().to_owned());
        self.end_streams(lost.collect());
    }

    /// Ends the connection after its present output.
    fn fail(&mut self, failure: Refusal) {
        self.failure.get_or_insert(failure);
        self.client.waker().position_passed();
    }

    /// Ends all publishers and subscriptions of these streams, and tells the client.
    fn end_streams(&mut self, streams: BTreeSet<String>) {
        self.publishers.retain(|_, publisher| !streams.contains(publisher.watch.log().name()));
        self.subscriptions.retain(|_, subscription| !streams.contains(subscription.watch.log().name()));
        self.note_subscriptions();
        for stream in streams {
            response::metadata_update(&mut self.out.bytes, &stream);
        }
    }
}

impl protocol::Session for Session {
    const PROTOCOL: &'static str = "stream";
    const METRICS_NAME: &'static str = "stream";

    type Agreed = Agreed;

    type Failure = Refusal;

    fn begin(client: Client, place: Place, agreed: Agreed) -> Self {
        Self {
            client,
            agreed,
            publishing: LazyPublishing::default(),
            converter: Converter::default(),
            publishers: BTreeMap::new(),
            appends: Appends::default(),
            subscriptions: BTreeMap::new(),
            ready: VecDeque::new(),
            wants_last_offset: false,
            last_update: 0,
            stores: VecDeque::new(),
            failure: None,
            pending: None,
            counts: ChannelCounts::default(),
            refusals: LogRateLimiter::default(),
            out: Outbox::default(),
            gate: Positions::default(),
            is_closed: false,
            _place: place,
        }
    }

    fn silence_max(&self) -> Option<u16> {
        // Two whole intervals of silence, as in AMQP.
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

    fn refuses_input(&self) -> bool {
        self.stops_input() || self.publishing.is_blocked() || self.client.is_held()
    }

    fn input(&mut self, input: &[u8], now_ms: u64) -> Result<usize, Refusal> {
        self.publishing.begin_batch(&self.client, now_ms);
        let mut at = 0;
        while !self.stops_input()
            && let Some(frame) = Frame::parse(&input[at..], self.agreed.frame_max)?
        {
            match self.on_frame(frame, &input[at..], now_ms)? {
                0 => break,
                bytes => at += bytes,
            }
        }
        Ok(at)
    }

    fn end_batch(&mut self) {
        let was_stopped = self.stops_input();
        self.advance();
        if was_stopped && !self.stops_input() {
            // Frames may wait in the input.
            self.client.waker().position_passed();
        }
        self.serve_waiting();
    }

    fn on_inbox(&mut self, inbox: &mut Inbox) -> Result<(), Refusal> {
        self.client.waker().take(inbox);
        if let Some(why) = inbox.close.take() {
            return Err(Refusal::new(Code::StreamNotAvailable, why));
        }
        self.failure.take().map_or(Ok(()), Err)?;
        self.appends.awaits_memory = false;
        if inbox.alarms_changed {
            // The protocol has no way to notify the client.
            let _ = self.publishing.check_alarms(&self.client);
        }
        if inbox.ready.contains(&WATCH_SLOT) {
            // Confirms come first, and readers learn of the same event from their watches.
            self.confirm();
            self.review_streams();
        }
        for id in inbox.ready.iter().filter_map(|slot| u8::try_from(*slot).ok()) {
            self.on_wake(id);
        }
        for asker in inbox.asked.take() {
            asker.send(self.report());
        }
        if inbox.positions_passed { self.check_answers() } else { Ok(()) }
    }

    fn is_closed(&self) -> bool {
        self.is_closed
    }

    fn may_write(&mut self) -> bool {
        self.client.has_passed(self.gate)
    }

    fn serve_waiting(&mut self) -> bool {
        let any = !self.ready.is_empty();
        self.deliver();
        any
    }

    fn suspend_consumers(&mut self) {
        for id in &self.ready {
            if let Some(subscription) = self.subscriptions.get_mut(id) {
                subscription.rest();
            }
        }
    }

    fn write_heartbeat(&mut self) {
        self.out.bytes.extend_from_slice(&response::HEARTBEAT);
    }

    fn farewell(&self, failure: &Refusal) -> FinalOutput {
        let mut bytes = Vec::new();
        // As in RabbitMQ, a client that need only reconnect gets no Close, on which the JavaScript client exits.
        if failure.code != Code::StreamNotAvailable {
            self.client.broker.connections().stream_errors.count(failure.code as u16, 1);
            response::close(&mut bytes, failure.code, &failure.to_string());
        }
        FinalOutput { bytes, is_last: true, find_answer: Box::new(|input| (input.len(), false)) }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.client.broker.connection_closed(&self.client.info);
    }
}
