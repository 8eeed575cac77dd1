//! The description of a stream reader on another node: the client's arguments, and when it sent them.
//!
//! ```text
//! | time i64, in ms since the Unix epoch | flags u8 (4 reads a stream) | virtual host | name | arguments | progress |
//! ```
//!
//! The virtual host and the name under which the offset is stored follow their lengths, u8; an empty name is none. The
//! arguments are a table as in AMQP. [`read_progress`] has the rest. Other consumers begin with their priority and
//! other flags: `remote_consumers.rs`. A reader with a selector also has the flag 32 and then the byte 0xff, so that an
//! older leader refuses it: `selecting.rs`.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use posthouse_cluster::consuming::{Settlement, read_progress};
use posthouse_model::args::selection::SELECTOR;
use posthouse_model::args::streams::StreamConsumerArguments;
use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::field::FieldTable;
use posthouse_model::queue_record::attempts::Return;
use posthouse_queue::delivery::consumers::ConsumerId;
use posthouse_queue::stream::progress::Progress;
use posthouse_vhosts::connection::waker::ConsumerWaker;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::streams::{self, Outcome};
use posthouse_vhosts::queue::update::Ranges;

use super::acceptance::Acceptance;
use super::deliver::remote;
use super::selecting::{NO_TEXT, SELECTS};
use crate::broker::Broker;

/// The flag of readers.
const READS: u8 = 4;

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Reader {
    /// When it began to consume, in milliseconds since the Unix epoch.
    pub(crate) since_ms: u64,
    pub(crate) vhost: String,
    /// The name under which its offset is stored.
    pub(crate) name: Option<Vec<u8>>,
    /// As the client sent them.
    pub(crate) arguments: FieldTable,
}

impl Reader {
    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_u64_le(self.since_ms);
        match self.arguments.get(SELECTOR) {
            None => out.put_u8(READS),
            Some(_) => out.put_slice(&[READS | SELECTS, NO_TEXT]),
        }
        for text in [self.vhost.as_bytes(), self.name.as_deref().unwrap_or_default()] {
            // Names have at most 255 bytes.
            out.put_u8(text.len() as u8);
            out.put_slice(text);
        }
        self.arguments.encode(&mut out);
        out.into()
    }

    /// Decodes a reader; `None` if the bytes describe another kind of consumer or are malformed.
    pub(super) fn decode(mut from: Bytes) -> Option<(Self, Progress)> {
        let (since_ms, flags) = (from.try_get_u64_le().ok()?, from.try_get_u8().ok()?);
        if flags != READS && (flags != READS | SELECTS || from.try_get_u8().ok()? != NO_TEXT) {
            return None;
        }
        let mut text = || {
            let length = usize::from(from.try_get_u8().ok()?);
            (length <= from.len()).then(|| from.split_to(length).to_vec())
        };
        let (vhost, name) = (String::from_utf8(text()?).ok()?, text()?);
        let (arguments, length) = FieldTable::decode(&from).ok()?;
        from.advance(length);
        let name = (!name.is_empty()).then_some(name);
        Some((Self { since_ms, vhost, name, arguments }, read_progress(from).ok()?))
    }

    /// Adds the reader to a stream that this node leads. Returns the number of the message with which it begins, if
    /// that is known.
    pub(super) fn attach(
        &self,
        broker: &Broker,
        queue: &Arc<QueueHandle>,
        consumer: ConsumerId,
        waker: ConsumerWaker,
        progress: Progress,
    ) -> Result<Option<u64>, BrokerError> {
        let stream = Resource::queue(&queue.definition.vhost, &queue.definition.name);
        let mut arguments = StreamConsumerArguments::parse(&self.arguments, stream, self.since_ms)?;
        arguments
            .selector
            .iter_mut()
            .for_each(|selector| selector.set_clock(posthouse_vhosts::clock::now_ms));
        broker.resume_reader(queue, consumer, waker, &arguments, (self.name.as_deref(), progress))
    }
}

/// Adds a reader to a stream of any node.
///
/// # Errors
/// The stream refuses the reader. A remote stream does so in its [`Acceptance`], and cancels it.
pub(crate) fn attach(
    broker: &Broker,
    queue: &Arc<QueueHandle>,
    consumer: ConsumerId,
    waker: ConsumerWaker,
    reader: &Reader,
) -> Result<Option<Acceptance>, BrokerError> {
    match remote(&broker.shards, queue) {
        Some(shard) => {
            Ok(Some(shard.attach_reader(queue, consumer, waker, reader.encode(), reader.name.is_some())))
        }
        None => reader.attach(broker, queue, consumer, waker, Progress::default()).map(|_| None),
    }
}

/// Settles or returns messages of a reader whose offset is stored.
pub(crate) fn settle(
    broker: &Broker,
    queue: &Arc<QueueHandle>,
    consumer: ConsumerId,
    ranges: &Ranges,
    outcome: Outcome,
) {
    let Some(shard) = remote(&broker.shards, queue) else {
        return streams::settle(broker.services(), queue, consumer, ranges, outcome);
    };
    let how = match outcome {
        Outcome::Settled => Settlement::Acknowledged,
        Outcome::Requeued => Settlement::Requeued(Return::Nacked),
    };
    shard.change_for(queue, |wants, _| wants.consumers.settle_read(consumer, ranges, how));
}

#[cfg(test)]
mod tests {
    use posthouse_model::field::FieldValue;

    use super::*;

    #[test]
    fn readers_are_read_back() {
        let progress = [u64::MAX.to_le_bytes(), u64::MAX.to_le_bytes()].concat();
        for name in [None, Some(b"app".to_vec())] {
            let entry = ("x-stream-offset".to_owned(), FieldValue::string("first"));
            let arguments = FieldTable(vec![entry]);
            let reader = Reader { since_ms: 7, vhost: "/".to_owned(), name, arguments };
            let bytes = [&reader.encode()[..], &progress, &[0; 4]].concat();
            assert_eq!(Reader::decode(bytes.clone().into()), Some((reader, Progress::default())));
            for end in 0..bytes.len() {
                assert_eq!(Reader::decode(bytes[..end].to_vec().into()), None);
            }
        }
    }
}
