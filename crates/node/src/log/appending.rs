//! Appends batches to a log.

use std::sync::Arc;

use posthouse_model::errors::BrokerError;
use posthouse_model::ids::Seq;
use posthouse_model::message::pack::{self, Pack};
use posthouse_model::message::record::{FIXED_BYTES, FLAG_PERSISTENT, stamp};
use posthouse_model::message::section;
use posthouse_queue::chunks::Persistence;
use posthouse_storage::wal::Payload;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::queue::handle::QueueState;
use posthouse_vhosts::queue::update::Effects;
use posthouse_vhosts::replication::recorder::Recorder;
use posthouse_vhosts::vhost::activity::Sizes;
use posthouse_vhosts::vhost::validation::rules::Check;

use super::pieces::Pieces;
use super::{Appendable, Log, LogResult, Producer, Stream};
use crate::publish::publishing::{Message, Publishing};
use crate::publish::{check_properties, enqueue, route_bytes};
use crate::session::client::Client;

/// No message is added to a batch of this size. It must fit into one record of the log, and one frame of a link.
const BATCH_BYTES_MAX: usize = 256 << 20;

/// A piece of this size enters the stream and the log by reference. Java's usual batches are just below 16 KiB.
const SHARE_BYTES_MIN: usize = 4 << 10;

/// The largest message that a topic can allow beyond the broker's own limit. It is Kafka's limit for a request.
pub const TOPIC_MESSAGE_BYTES_MAX: u64 = 100 << 20;

/// Who appends a batch.
#[derive(Clone, Copy, Debug)]
pub enum Writer<'a> {
    /// A publisher whose repeated messages are stored again.
    Anonymous,
    /// A publisher with a name of 1 to 255 bytes. An [entry](Batch::end_entry) is left out unless its publishing id is
    /// above all earlier ones.
    Named(&'a [u8]),
    /// An idempotent producer.
    Producer(Producer),
}

/// Messages that enter a log together or not at all.
#[derive(Debug)]
pub struct Batch {
    log: Log,
    exchange: String,
    key: String,
    route: Vec<u8>,
    checks: Vec<Check>,
    received_ms: u64,
    stamp: u64,
    records: Pieces,
    /// The publishing id of each entry, and the number of messages up to its end.
    entries: Vec<(u64, u32)>,
    greatest_ms: Option<u64>,
    sizes: Sizes,
    topic_bytes_max: Option<u64>,
}

/// What a batch has added to its stream.
#[derive(Debug, Default)]
pub(crate) struct Appended {
    pub(crate) messages: u32,
    pub(crate) bytes: usize,
    /// Whether the stream throttles its publishers.
    pub(crate) is_pressed: bool,
}

impl Batch {
    /// Puts a topic's limit for a body in place of the broker's. A header's section may then exceed a frame.
    pub fn limit_as_topic(&mut self, max_bytes: u64) {
        self.topic_bytes_max = Some(max_bytes);
    }

    /// Adds a message. The broker does not act on its headers.
    ///
    /// # Errors
    /// It or the batch is too large, its properties are invalid or forbidden, or a validation rule rejects or diverts
    /// it. It is not added then.
    #[inline]
    pub fn add(&mut self, client: &Client, message: Message<'_>) -> Result<(), BrokerError> {
        self.check(client, message)?;
        self.add_checked(message.header.payload(), message.body)
    }

    /// Adds a message that has passed [`Self::check`] or [`Self::check_body`].
    ///
    /// # Errors
    /// The batch is too large.
    #[inline]
    pub fn add_checked(&mut self, header: &[u8], body: &[u8]) -> Result<(), BrokerError> {
        self.check_room()?;
        let bytes = FIXED_BYTES + self.route.len() + header.len() + body.len();
        self.records
            .push(bytes, 1, |chunk| chunk.push(FLAG_PERSISTENT, self.stamp, &self.route, header, body));
        Ok(())
    }

    /// Adds a pack of such messages. With publishing ids, those within it must rise.
    ///
    /// # Errors
    /// The batch is too large.
    pub fn add_pack(&mut self, pack: &Pack<'_>) -> Result<(), BrokerError> {
        self.check_room()?;
        let bytes = self.overhead_bytes() + pack::HEAD_BYTES + pack.details.len() + pack.body.len();
        self.records
            .push(bytes, pack.span, |chunk| chunk.push_pack(FLAG_PERSISTENT, self.stamp, &self.route, pack));
        Ok(())
    }

    /// The bytes that each record has beside its header and body.
    pub fn overhead_bytes(&self) -> usize {
        FIXED_BYTES + self.route.len()
    }

    /// Whether a validation rule must see each message.
    #[inline]
    pub fn has_rules(&self) -> bool {
        !self.checks.is_empty()
    }

    /// Does for [`Self::check`] if there are no [rules](Self::has_rules), and the message's header is known to fit a
    /// frame and to have neither an expiration nor a user id.
    ///
    /// # Errors
    /// The body is too large.
    #[inline]
    pub fn check_body(&mut self, client: &Client, bytes: usize) -> Result<(), BrokerError> {
        self.check_size(client, bytes as u64)?;
        self.sizes.count(bytes as u64);
        Ok(())
    }

    #[inline]
    fn check_size(&self, client: &Client, size: u64) -> Result<(), BrokerError> {
        match self.topic_bytes_max {
            Some(max) if size > max => Err(BrokerError::MessageTooLarge { size, max }),
            Some(_) => Ok(()),
            None => client.check_message_size(size),
        }
    }

    #[inline]
    fn check_room(&self) -> Result<(), BrokerError> {
        let (size, max) = (self.bytes() as u64, BATCH_BYTES_MAX as u64);
        if size <= max { Ok(()) } else { Err(BrokerError::MessageTooLarge { size, max }) }
    }

    /// Checks and counts a message as [`Self::add`] does, without storing it.
    ///
    /// # Errors
    /// Those of [`Self::add`] that are the message's fault.
    #[inline]
    pub fn check(&mut self, client: &Client, message: Message<'_>) -> Result<(), BrokerError> {
        let Message { header, body } = message;
        self.check_size(client, body.len() as u64)?;
        if self.topic_bytes_max.is_some() {
            // AMQP's frame holds the header without its section.
            client
                .check_header_size(header.payload().len())
                .or_else(|_| client.check_header_size(section::without(header.payload()).len()))?;
        } else {
            client.check_header_size(header.payload().len())?;
        }
        check_properties(header, &client.identity)
            .inspect_err(|error| client.note_refusal(("publish", self.log.name()), error))?;
        if self.has_rules() {
            Publishing::refuse_invalid(client, &self.checks, &self.key, message, self.received_ms)?;
        }
        self.sizes.count(body.len() as u64);
        Ok(())
    }

    /// Gives a publishing id to the messages since the last call, up to so many of the batch. That may be in a pack.
    #[inline]
    pub fn end_entry(&mut self, publishing_id: u64, messages: u32) {
        self.entries.push((publishing_id, messages));
    }

    /// Notes a time that the producer has given to a message, for searches by time.
    #[inline]
    pub fn note_time(&mut self, ms: u64) {
        self.greatest_ms = self.greatest_ms.max(Some(ms));
    }

    /// The number of its messages.
    pub fn messages(&self) -> u32 {
        self.records.count()
    }

    /// The bytes of its records.
    pub fn bytes(&self) -> usize {
        self.records.bytes()
    }

    /// Leaves out the entries that the stream has already. Returns the highest id of the others.
    fn deduplicate(&mut self, mut highest: Option<u64>) -> Option<u64> {
        let mut ids = self.entries.iter().map(|(id, _)| Some(*id));
        if ids.try_fold(highest, |before, id| (id > before).then_some(id)).is_some() {
            return self.entries.last().map(|(id, _)| *id);
        }
        let mut is_new = Vec::new();
        for &(id, end) in &self.entries {
            is_new.resize(end as usize, Some(id) > highest);
            highest = highest.max(Some(id));
        }
        self.records.retain(|place| is_new.get(place as usize) == Some(&true));
        highest
    }

    /// Makes the stream's notes of the batch. Returns the offset to answer with if there is nothing to add.
    fn admit(&mut self, stream: &mut Stream, writer: Writer<'_>, is_routed: bool) -> LogResult<Option<Seq>> {
        let highest = match writer {
            Writer::Named(name) => self.deduplicate(stream.publishing_id(name)).map(|id| (name, id)),
            _ => None,
        };
        let count = self.records.count();
        if count == 0 {
            return Ok(Some(stream.next_number()));
        }
        if let Writer::Producer(producer) = writer
            && let Some(first) = stream.admit_batch(producer, count, self.received_ms)?
        {
            return Ok(Some(first));
        }
        highest.into_iter().for_each(|(name, id)| stream.note_publishing_id(name, id, count));
        self.greatest_ms.into_iter().for_each(|ms| stream.note_time(ms, count, self.bytes()));
        if is_routed {
            stream.note_unrouted(count);
        }
        Ok(None)
    }

    /// Adds the messages to the locked stream and to the log.
    fn enter(
        &mut self,
        state: &mut QueueState,
        effects: &mut Effects<'static>,
        mut recorder: Option<&mut Recorder<'_>>,
    ) -> (Seq, Appended) {
        let (services, queue) = (self.log.broker.services(), &self.log.queue);
        let (messages, bytes) = (self.records.count(), self.records.bytes());
        let (lsn, persistence) = match &recorder {
            Some(recorder) => (recorder.position(), Persistence::Persistent),
            None => (0, Persistence::Transient),
        };
        // First, so that a replica never shows messages of a transaction before it knows of that.
        let notes = state.machine.stream().map(|stream| stream.take_notes()).unwrap_or_default();
        if let Some(recorder) = recorder.as_mut().filter(|_| !notes.is_empty()) {
            recorder.record(queue.definition.group, |stage| {
                notes.iter().for_each(|note| _ = stage.note(queue.id, &note.key, &note.value));
            });
            services.note_commit(lsn + 1);
        }
        let mut first = None;
        for piece in self.records.iter_mut() {
            let (count, wakes) = (piece.count(), &mut effects.consumers);
            if !state.tails.is_empty() {
                state.tails.show_records(piece.bytes(), count);
            }
            let (seq, payload) = if piece.bytes().len() >= SHARE_BYTES_MIN {
                let chunk = Arc::new(std::mem::take(piece).finish());
                (state.machine.push_shared(0, chunk.clone(), persistence, lsn, wakes), Payload::Shared(chunk))
            } else {
                let records = piece.bytes();
                (
                    state.machine.push_copied(0, records, count, persistence, lsn, wakes),
                    Payload::Copy(records),
                )
            };
            first.get_or_insert(seq);
            if let Some(recorder) = &mut recorder {
                let (durability, group) = (queue.durability(state), queue.definition.group);
                recorder
                    .record(group, |stage| enqueue(stage, durability, &[(queue.id, seq)], count, payload));
            }
        }
        state.counters.published += u64::from(messages);
        let is_pressed = effects.finish_push(services, queue, state, self.received_ms);
        (first.unwrap_or_default(), Appended { messages, bytes, is_pressed })
    }
}

impl Publishing {
    /// Begins a batch for a log, after [`Self::begin_batch`]. `bytes` is about what its records will take.
    pub fn begin_log_batch(&self, client: &Client, to: Appendable, bytes: usize) -> Batch {
        let (Appendable { log, exchange, key }, received_ms) = (to, self.received_ms());
        Batch {
            route: route_bytes(&exchange, &key).to_vec(),
            checks: client.vhost.checks_with_queues(&exchange, &[&key], &[log.name()]),
            log,
            exchange,
            key,
            received_ms,
            stamp: stamp(received_ms, client.identity.number),
            records: Pieces::expecting(bytes),
            entries: Vec::new(),
            greatest_ms: None,
            sizes: Sizes::default(),
            topic_bytes_max: None,
        }
    }

    /// Appends a batch, on the stream's leader. The reply has its first offset, once it is safe. Other queues that are
    /// bound to its exchange get its messages when they are committed.
    pub fn append(&mut self, client: &Client, mut batch: Batch, writer: Writer<'_>) -> Reply<LogResult<Seq>> {
        let log = batch.log.clone();
        let found =
            (!batch.exchange.is_empty()).then(|| client.vhost.route(&batch.exchange, &batch.key).ok());
        let found = found.flatten().unwrap_or_default();
        let is_routed = found.is_per_message || found.queues.iter().any(|id| *id != log.id());
        if !found.tails.is_empty() {
            batch.records.iter_mut().for_each(|piece| found.tails.show_records(piece.bytes(), piece.count()));
        }
        let mut appended = Appended::default();
        let changed = log.record(|state, effects, recorder| {
            if let Some(first) = batch.admit(log.led(state)?, writer, is_routed)? {
                return Ok(first);
            }
            let first;
            (first, appended) = batch.enter(state, effects, recorder);
            Ok(first)
        });
        if appended.messages > 0 {
            self.note_appended(client, log.queue(), &batch.exchange, (&appended, &batch.sizes));
            if is_routed {
                log.forward();
            }
        }
        log.when_safe(changed)
    }
}
