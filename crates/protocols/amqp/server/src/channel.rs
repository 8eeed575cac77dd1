//! The state of one channel.

use posthouse_amqp::messages::assembler::Assembler;
use posthouse_model::errors::reply::ReplyError;
use posthouse_model::ids::QueueId;
use posthouse_model::support::rare::Rare;
use posthouse_node::publish::confirms::Confirms;
use posthouse_node::publish::publishing::Source;
use posthouse_node::session::consuming::deliveries::Deliveries;
use posthouse_vhosts::connection::channel_counts::PublishCounts;
use posthouse_vhosts::connection::sender::Origin;

use super::deliver::unreadable::FailedConsumer;
use super::methods::tx::Transactions;
use super::session::Failure;

/// A partly received message.
#[derive(Debug)]
pub(crate) struct Incoming {
    /// The `basic.publish` method frame's payload.
    pub publish: Vec<u8>,
    /// The raw content header, once received.
    pub header: Vec<u8>,
    /// The body so far.
    pub body: Vec<u8>,
    /// Why the message is refused, once that is known; the rest of it is read and dropped.
    pub refused: Option<ReplyError>,
}

impl Incoming {
    /// Bytes of memory that were received for it.
    pub(crate) fn bytes(&self) -> usize {
        self.publish.len() + self.header.len() + self.body.len()
    }
}

#[derive(Debug)]
pub(crate) struct Channel {
    /// Its number.
    pub number: u16,
    /// `channel.close` was sent: everything is dropped until `channel.close-ok`.
    pub is_closing: bool,
    /// The frame that must come next.
    pub assembler: Assembler,
    /// The message being received.
    pub incoming: Option<Box<Incoming>>,
    /// Its consumers and outstanding deliveries.
    pub deliveries: Deliveries,
    /// Set in confirm mode.
    pub confirms: Option<Box<Confirms>>,
    /// Counts of the messages published on it.
    pub published: PublishCounts,
    /// Whether the session has it on its list of channels with confirms due.
    pub is_confirming: bool,
    /// Set in transactional mode.
    pub transaction: Option<Box<Transactions>>,
    /// Prefetch of consumers that are started later.
    pub prefetch: u16,
    /// The queue that an empty name stands for.
    pub last_queue: Option<String>,
    /// The queue of the last `basic.get`. The audit log has the first of a row, not each message.
    pub last_got: Option<QueueId>,
    /// The name of the queue behind `amq.rabbitmq.reply-to`, once consumed from.
    pub reply_queue: Option<Box<str>>,
    /// Its consumers that have reached unreadable messages.
    pub failed: Rare<Vec<FailedConsumer>>,
}

impl Channel {
    /// An open channel.
    pub(crate) fn open(number: u16) -> Self {
        Self {
            number,
            is_closing: false,
            assembler: Assembler::default(),
            incoming: None,
            deliveries: Deliveries::new(number),
            confirms: None,
            published: PublishCounts::default(),
            is_confirming: false,
            transaction: None,
            prefetch: 0,
            last_queue: None,
            last_got: None,
            reply_queue: None,
            failed: Rare::default(),
        }
    }

    /// A channel that waits for `channel.close-ok`.
    pub(crate) fn closing(number: u16) -> Self {
        Self { is_closing: true, ..Self::open(number) }
    }

    /// Returns the source of the channel's last publish.
    #[inline]
    pub(crate) fn source(&self) -> Source<'_> {
        let last = self.confirms.as_ref().map_or(0, |confirms| confirms.last_published());
        Source {
            origin: (self.number, last),
            is_answered: self.confirms.is_some() || self.transaction.is_some(),
            reply_queue: self.reply_queue.as_deref(),
        }
    }

    /// Returns the origin that the channel's next publish will have.
    #[inline]
    pub(crate) fn next_origin(&self) -> Origin {
        (self.number, self.confirms.as_ref().map_or(0, |confirms| confirms.last_published() + 1))
    }

    /// Returns the failure for a method frame that arrives while content is expected.
    pub(crate) fn unexpected_method(&mut self, payload: &[u8]) -> Option<Failure> {
        use posthouse_amqp::frame::{Frame, FrameKind};
        if self.is_closing || !self.assembler.in_content() {
            return None;
        }
        let frame = Frame { kind: FrameKind::Method, channel: self.number, payload };
        let error = self.assembler.step(&frame).err()?;
        Some(Failure { error: error.reply(), ids: error.ids() })
    }
}

/// The channel of that number, if it is open.
#[inline]
pub(crate) fn find(channels: &mut [Option<Box<Channel>>], number: u16) -> Option<&mut Channel> {
    channels.get_mut(usize::from(number))?.as_deref_mut()
}
