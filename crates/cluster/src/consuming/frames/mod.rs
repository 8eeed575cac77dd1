//! The frames between a node with consumers and the leader of their queues, in protocol 1. Little-endian, by their
//! kinds:
//!
//! ```text
//! 0x30 requests:   epoch | requests u32 | request x requests |
//!   hold           1 u8 | queue u64 | ranges |
//!   held           2 u8 |
//!   settle         3 u8 | number u64 | queue u64 | how u8 | ranges |
//!   attach         4 u8 | consumer u64 | queue u64 | bytes u32 | arguments |
//!   detach         5 u8 | consumer u64 |
//!   credit         6 u8 | consumer u64 | messages u64 | bytes u64 |
//!   read           7 u8 | consumer u64 | how u8 | ranges |
//! 0x31 deliveries: epoch | consumer u64 | queue u64 | runs u32 | run x runs | records of all runs |
//!                  messages left u64, if the consumer has asked for that
//!   run            first number u64 | messages u32 | redelivered u8 | failed u32 | acquired u32 |
//!                  bytes of records u32 |
//! 0x32 notices:    epoch | settled through u64 | attached u32 | consumer u64 x attached |
//!                  ended u32 | (consumer u64 | bytes u32 | reason) x ended |
//!                  readers u32 | (consumer u64 | next message u64) x readers, if there are any
//!
//! epoch:           as in lanes/frames.rs
//! ranges:          ranges u32 | (first u64 | last u64) x ranges |
//! how:             1 acknowledged, 2 to 6 rejected, 7 to 9 requeued, as in `SETTLEMENTS`
//! ```

use bytes::{Buf, BufMut, Bytes};
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::queue_record::attempts::{Attempts, Return};
use posthouse_queue::delivery::consumers::ConsumerId;
use posthouse_queue::removal::removed::Reason;

use super::{Ranges, Settlement};
use crate::lanes::{Epoch, check_records};
use crate::link::Frame;
use crate::link::body::{self, Malformed};
use crate::link::kind;

/// Settlements by their codes, from 1.
const SETTLEMENTS: [Settlement; 9] = [
    Settlement::Acknowledged,
    Settlement::Rejected(Reason::MaxLength),
    Settlement::Rejected(Reason::Expired),
    Settlement::Rejected(Reason::Rejected),
    Settlement::Rejected(Reason::Nacked),
    Settlement::Rejected(Reason::DeliveryLimit),
    Settlement::Requeued(Return::Nacked),
    Settlement::Requeued(Return::Failed),
    Settlement::Requeued(Return::Released),
];

/// Minimum size of an ended consumer, and size of a run without its records.
const ENDED_BYTES: usize = 12;
const RUN_BYTES: usize = 25;

/// How much a consumer may receive, counted since it was attached.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Credit {
    /// Messages.
    pub messages: u64,
    /// Bytes of records. The last message may go beyond.
    pub bytes: u64,
}

/// A request from a node to the leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// Clients of the node hold these messages.
    Hold {
        /// Their queue.
        queue: QueueId,
        /// Their numbers.
        ranges: Ranges,
    },
    /// Ends the list of held messages: any other deliveries were lost.
    Held,
    /// Clients have settled messages.
    Settle {
        /// The node's sequence number for this settlement.
        number: u64,
        /// The queue.
        queue: QueueId,
        /// The messages' numbers.
        ranges: Ranges,
        /// How they were settled.
        how: Settlement,
    },
    /// A client starts consuming.
    Attach {
        /// The consumer's number on its node.
        consumer: ConsumerId,
        /// The queue.
        queue: QueueId,
        /// The consumer's arguments, as encoded by the broker.
        arguments: Bytes,
    },
    /// A client stops consuming.
    Detach {
        /// The consumer.
        consumer: ConsumerId,
    },
    /// Grants a consumer more credit.
    Credit {
        /// The consumer.
        consumer: ConsumerId,
        /// The cumulative credit.
        credit: Credit,
    },
    /// A reader whose offset is stored has settled messages.
    Read {
        /// The reader.
        consumer: ConsumerId,
        /// The messages' numbers.
        ranges: Ranges,
        /// How they were settled.
        how: Settlement,
    },
}

/// Requests from a node to the leader, in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Requests {
    /// The connection that they are for.
    pub epoch: Epoch,
    /// The requests.
    pub requests: Vec<Request>,
}

/// Consecutive messages of a queue, on their way to a consumer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delivered {
    /// The sequence number of the first message.
    pub first: Seq,
    /// How many messages.
    pub count: u32,
    /// Whether they may have been delivered before.
    pub redelivered: bool,
    /// Earlier delivery attempts, if the queue counts them.
    pub attempts: Attempts,
    /// Their records.
    pub records: Bytes,
}

/// Messages for a consumer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Deliveries {
    /// The connection that they are for.
    pub epoch: Epoch,
    /// The consumer.
    pub consumer: ConsumerId,
    /// Its queue.
    pub queue: QueueId,
    /// The messages.
    pub runs: Vec<Delivered>,
    /// The ready messages that the queue has left. Only for consumers that ask, because older versions refuse it.
    pub left: Option<u64>,
}

/// Notifications from the leader, other than deliveries.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Notices {
    /// The connection that they are for.
    pub epoch: Epoch,
    /// The settlements up to this one are committed.
    pub settled: u64,
    /// Consumers that their queues have accepted.
    pub attached: Vec<ConsumerId>,
    /// Consumers that their queues have refused or cancelled, and the reason as the broker encodes it.
    pub ended: Vec<(ConsumerId, Bytes)>,
    /// The first message for each new stream reader.
    pub begun: Vec<(ConsumerId, Seq)>,
}

/// A frame about consumers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConsumingFrame {
    /// To the leader.
    Requests(Requests),
    /// From the leader.
    Deliveries(Deliveries),
    /// From the leader.
    Notices(Notices),
}

impl ConsumingFrame {
    /// Encodes a frame for a group. Messages are not copied.
    pub fn encode(&self, group: u16) -> Frame {
        let (mut body, mut rest) = (Vec::new(), Vec::new());
        let kind = match self {
            Self::Requests(Requests { epoch, requests }) => {
                epoch.encode(&mut body);
                body.put_u32_le(requests.len() as u32);
                requests.iter().for_each(|request| request.encode(&mut body));
                kind::REQUESTS
            }
            Self::Deliveries(deliveries) => {
                deliveries.encode(&mut body);
                rest.extend(deliveries.runs.iter().map(|run| run.records.clone()));
                rest.extend(deliveries.left.map(|left| Bytes::copy_from_slice(&left.to_le_bytes())));
                kind::DELIVERIES
            }
            Self::Notices(notices) => {
                notices.encode(&mut body);
                kind::NOTICES
            }
        };
        Frame { kind, group, body: body.into(), rest, ..Frame::default() }
    }

    /// Reads a frame. Messages stay in its body.
    ///
    /// # Errors
    /// The frame is of another kind, or its body is malformed.
    pub fn decode(frame: &Frame) -> Result<Self, Malformed> {
        let mut body = frame.body.clone();
        let epoch = Epoch::decode(&mut body)?;
        let read = match frame.kind {
            kind::REQUESTS => {
                let requests = body::list(&mut body, 1, Request::decode)?;
                Self::Requests(Requests { epoch, requests })
            }
            kind::DELIVERIES => Self::Deliveries(Deliveries::decode(epoch, &mut body)?),
            kind::NOTICES => Self::Notices(Notices::decode(epoch, &mut body)?),
            _ => return Err(Malformed("a frame about consumers")),
        };
        body::end(&body)?;
        Ok(read)
    }
}

impl Request {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Hold { queue, ranges } => {
                out.put_u8(1);
                out.put_u64_le(queue.0);
                write_ranges(out, ranges);
            }
            Self::Held => out.put_u8(2),
            Self::Settle { number, queue, ranges, how } => {
                out.put_u8(3);
                out.put_u64_le(*number);
                out.put_u64_le(queue.0);
                write_settlement(out, how);
                write_ranges(out, ranges);
            }
            Self::Attach { consumer, queue, arguments } => {
                out.put_u8(4);
                out.put_u64_le(*consumer);
                out.put_u64_le(queue.0);
                write_bytes(out, arguments);
            }
            Self::Detach { consumer } => {
                out.put_u8(5);
                out.put_u64_le(*consumer);
            }
            Self::Credit { consumer, credit } => {
                out.put_u8(6);
                out.put_u64_le(*consumer);
                out.put_u64_le(credit.messages);
                out.put_u64_le(credit.bytes);
            }
            Self::Read { consumer, ranges, how } => {
                out.put_u8(7);
                out.put_u64_le(*consumer);
                write_settlement(out, how);
                write_ranges(out, ranges);
            }
        }
    }

    fn decode(from: &mut Bytes) -> Result<Self, Malformed> {
        Ok(match from.try_get_u8()? {
            1 => Self::Hold { queue: QueueId(from.try_get_u64_le()?), ranges: read_ranges(from)? },
            2 => Self::Held,
            3 => {
                let (number, queue) = (from.try_get_u64_le()?, QueueId(from.try_get_u64_le()?));
                Self::Settle { number, queue, how: read_settlement(from)?, ranges: read_ranges(from)? }
            }
            4 => Self::Attach {
                consumer: from.try_get_u64_le()?,
                queue: QueueId(from.try_get_u64_le()?),
                arguments: read_bytes(from)?,
            },
            5 => Self::Detach { consumer: from.try_get_u64_le()? },
            6 => {
                let consumer = from.try_get_u64_le()?;
                let credit = Credit { messages: from.try_get_u64_le()?, bytes: from.try_get_u64_le()? };
                Self::Credit { consumer, credit }
            }
            7 => {
                let consumer = from.try_get_u64_le()?;
                Self::Read { consumer, how: read_settlement(from)?, ranges: read_ranges(from)? }
            }
            _ => return Err(Malformed("a request of kind 1 to 7")),
        })
    }
}

impl Delivered {
    /// The sequence number of the last message.
    pub(super) fn last(&self) -> Seq {
        self.first + Seq::from(self.count) - 1
    }
}

impl Deliveries {
    fn encode(&self, out: &mut Vec<u8>) {
        self.epoch.encode(out);
        out.put_u64_le(self.consumer);
        out.put_u64_le(self.queue.0);
        out.put_u32_le(self.runs.len() as u32);
        for run in &self.runs {
            out.put_u64_le(run.first);
            out.put_u32_le(run.count);
            out.put_u8(run.redelivered.into());
            out.put_u32_le(run.attempts.failed);
            out.put_u32_le(run.attempts.acquired);
            out.put_u32_le(run.records.len() as u32);
        }
    }

    fn decode(epoch: Epoch, from: &mut Bytes) -> Result<Self, Malformed> {
        let (consumer, queue) = (from.try_get_u64_le()?, QueueId(from.try_get_u64_le()?));
        let heads = body::list(from, RUN_BYTES, |from| {
            let (first, count) = (from.try_get_u64_le()?, from.try_get_u32_le()?);
            if count == 0 || first.checked_add(count.into()).is_none() {
                return Err(Malformed("a run of messages"));
            }
            let redelivered = from.try_get_u8()? != 0;
            let attempts = Attempts { failed: from.try_get_u32_le()?, acquired: from.try_get_u32_le()? };
            let bytes = from.try_get_u32_le()? as usize;
            Ok((bytes, Delivered { first, count, redelivered, attempts, records: Bytes::new() }))
        })?;
        let mut runs = Vec::with_capacity(heads.len());
        for (bytes, head) in heads {
            let records = take(from, bytes)?;
            check_records(&records, head.count)?;
            runs.push(Delivered { records, ..head });
        }
        let left = from.has_remaining().then(|| from.try_get_u64_le()).transpose()?;
        Ok(Self { epoch, consumer, queue, runs, left })
    }
}

impl Notices {
    fn encode(&self, out: &mut Vec<u8>) {
        self.epoch.encode(out);
        out.put_u64_le(self.settled);
        out.put_u32_le(self.attached.len() as u32);
        self.attached.iter().for_each(|consumer| out.put_u64_le(*consumer));
        out.put_u32_le(self.ended.len() as u32);
        for (consumer, reason) in &self.ended {
            out.put_u64_le(*consumer);
            write_bytes(out, reason);
        }
        // Omitted when empty, so that nodes without support for remote stream readers never see this field.
        if !self.begun.is_empty() {
            out.put_u32_le(self.begun.len() as u32);
            self.begun.iter().flat_map(|&(consumer, next)| [consumer, next]).for_each(|n| out.put_u64_le(n));
        }
    }

    fn decode(epoch: Epoch, from: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self {
            epoch,
            settled: from.try_get_u64_le()?,
            attached: body::list(from, 8, |from| Ok(from.try_get_u64_le()?))?,
            ended: body::list(from, ENDED_BYTES, |from| Ok((from.try_get_u64_le()?, read_bytes(from)?)))?,
            begun: match from.has_remaining() {
                true => body::list(from, 16, |from| Ok((from.try_get_u64_le()?, from.try_get_u64_le()?)))?,
                false => Vec::new(),
            },
        })
    }
}

fn write_settlement(out: &mut Vec<u8>, how: &Settlement) {
    out.put_u8(1 + SETTLEMENTS.iter().position(|other| other == how).unwrap_or_default() as u8);
}

fn read_settlement(from: &mut Bytes) -> Result<Settlement, Malformed> {
    let how = usize::from(from.try_get_u8()?).checked_sub(1);
    let how = how.and_then(|code| SETTLEMENTS.get(code));
    how.copied().ok_or(Malformed("a settlement of kind 1 to 9"))
}

pub(super) fn write_ranges(out: &mut Vec<u8>, ranges: &[(Seq, Seq)]) {
    out.put_u32_le(ranges.len() as u32);
    for (first, last) in ranges {
        out.put_u64_le(*first);
        out.put_u64_le(*last);
    }
}

pub(super) fn read_ranges(from: &mut Bytes) -> Result<Ranges, Malformed> {
    let ranges = body::list(from, 16, |from| {
        let (first, last) = (from.try_get_u64_le()?, from.try_get_u64_le()?);
        if first <= last && last < Seq::MAX {
            Ok((first, last))
        } else {
            Err(Malformed("a range of numbers"))
        }
    })?;
    Ok(ranges.into())
}

fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32_le(bytes.len() as u32);
    out.put_slice(bytes);
}

/// Reads a byte string as a copy, so that storing it does not keep the frame alive.
fn read_bytes(from: &mut Bytes) -> Result<Bytes, Malformed> {
    let length = from.try_get_u32_le()? as usize;
    Ok(Bytes::copy_from_slice(&take(from, length)?))
}

fn take(from: &mut Bytes, bytes: usize) -> Result<Bytes, Malformed> {
    if bytes > from.remaining() { Err(Malformed("more bytes")) } else { Ok(from.split_to(bytes)) }
}

#[cfg(test)]
mod tests;
