//! Forwards messages from proxy queues to a home node with version 8 of the links, whose own queues have no lane.
//!
//! ```text
//! batch:   number u64 | queue x queues | flags, if any is set |
//! queue:   virtual host | name | messages u32 | message x messages |
//! message: exchange | routing key | header | body |
//! flags:   a queue without names, with one message whose body has a byte for each of the others
//! answer:  messages taken u32 x queues |
//! ```
//!
//! Numbers are little-endian. Names are after their length as u8, headers and bodies after theirs as u32. A batch that
//! is repeated has the same number.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use posthouse_cluster::lanes::Messages;
use posthouse_cluster::link::{Frame, kind};
use posthouse_model::ids::QueueId;
use posthouse_model::message::chunk::Records;
use posthouse_model::message::record::{
    FLAG_DEATHS, FLAG_MAYBE_DELIVERED, FLAG_ONE_KEY, FLAG_REDELIVERED, with_flags,
};
use posthouse_vhosts::connection::waker::SessionWaker;
use posthouse_vhosts::queue::services::Services;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use crate::cluster::remote::Responded;
use crate::cluster::remote::buffering::Copies;

/// The pause before a queue that is full is tried again.
const PAUSE: Duration = Duration::from_millis(100);

/// The flags of a record that its header does not show: what happened to a dead letter in earlier queues.
const FLAGS: u8 = (FLAG_DEATHS | FLAG_REDELIVERED | FLAG_MAYBE_DELIVERED | FLAG_ONE_KEY) as u8;

/// Sends one batch at a time to a node, and repeats it until it is answered.
#[derive(Default)]
pub(crate) struct Forwarder {
    /// Counts the batches.
    number: u32,
    /// The batch that is not answered yet.
    batch: Vec<(Messages, Copies)>,
    /// Absent while that batch is not on its way.
    response: Option<oneshot::Receiver<Bytes>>,
    /// When queues have last refused messages.
    full: HashMap<QueueId, Instant>,
}

impl Forwarder {
    /// Takes the node's answer, if it has come. Returns whether a batch is still open. One that was lost is left to the
    /// lane if the node `is_upgraded`.
    pub(crate) fn is_busy(&mut self, services: &Services, is_upgraded: bool) -> bool {
        match self.response.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return true,
            Some(Ok(answer)) => self.settle(services, answer),
            Some(Err(TryRecvError::Closed)) => self.mark_as_redelivered(),
            None => {}
        }
        self.response = None;
        if is_upgraded {
            self.batch.clear();
        }
        !self.batch.is_empty()
    }

    /// Whether a queue was full a moment ago.
    pub(crate) fn skips(&self, queue: QueueId) -> bool {
        self.full.get(&queue).is_some_and(|at| at.elapsed() < PAUSE)
    }

    /// Repeats the open batch if it was lost, or else sends these messages. The answer wakes `thread`.
    pub(crate) fn send(
        &mut self,
        step: Vec<(Messages, Copies)>,
        boot: u32,
        thread: &Arc<SessionWaker>,
        ask: impl FnOnce(Frame, Responded),
    ) {
        if self.batch.is_empty() && !step.is_empty() {
            (self.batch, self.number) = (step, self.number.wrapping_add(1));
        }
        if self.batch.is_empty() || self.response.is_some() {
            return;
        }
        let body = encode(u64::from(boot) << 32 | u64::from(self.number), &self.batch).into();
        let ((respond, response), thread) = (oneshot::channel(), thread.clone());
        self.response = Some(response);
        // A loss is noticed when the thread polls, which is the pause before the next attempt.
        let ended = move |answer: Option<Bytes>| {
            if answer.is_some_and(|answer| respond.send(answer).is_ok()) {
                thread.resume();
            }
        };
        ask(Frame { kind: kind::FORWARD, body, ..Frame::default() }, Box::new(ended));
    }

    /// Removes the messages that the other node has taken.
    fn settle(&mut self, services: &Services, mut answer: Bytes) {
        self.full.retain(|_, at| at.elapsed() < PAUSE);
        for (Messages { replies_in, count, .. }, copies) in self.batch.drain(..) {
            let taken = match replies_in {
                None => answer.try_get_u32_le().unwrap_or(0),
                // Replies are never retried: a caller gets its reply in time, or gives up.
                Some(_) => {
                    answer.advance(answer.len().min(count as usize * size_of::<u32>()));
                    count
                }
            };
            copies.remove(services, &(taken..count).collect());
            self.full.extend((taken < count).then(|| (copies.proxy.id, Instant::now())));
        }
    }

    /// Prepares the open batch for a node that may have taken it, and has forgotten that.
    fn mark_as_redelivered(&mut self) {
        for (messages, copies) in &mut self.batch {
            messages.records = with_flags(&messages.records, FLAG_MAYBE_DELIVERED).into();
            copies.note_sent();
        }
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.mark_as_redelivered();
    }
}

fn encode(number: u64, batch: &[(Messages, Copies)]) -> Vec<u8> {
    fn short(out: &mut Vec<u8>, text: &[u8]) {
        // Names have at most 255 bytes.
        out.push(text.len() as u8);
        out.extend_from_slice(text);
    }
    fn long(out: &mut Vec<u8>, bytes: &[u8]) {
        out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        out.extend_from_slice(bytes);
    }
    let (mut out, mut flags) = (number.to_le_bytes().to_vec(), Vec::new());
    for (Messages { replies_in, count, records, .. }, Copies { proxy: queue, .. }) in batch {
        let begin = |out: &mut Vec<u8>, name: &[u8], count: u32| {
            short(out, queue.definition.vhost.as_bytes());
            short(out, name);
            out.extend_from_slice(&count.to_le_bytes());
        };
        if replies_in.is_none() {
            begin(&mut out, queue.definition.name.as_bytes(), *count);
        }
        for record in Records::new(records) {
            let (exchange, key) = record.exchange_and_key();
            if replies_in.is_some() {
                begin(&mut out, key, 1);
            }
            short(&mut out, exchange);
            short(&mut out, key);
            long(&mut out, record.header());
            long(&mut out, record.body());
            flags.push(record.flags() as u8 & FLAGS);
        }
    }
    if flags.iter().any(|&flags| flags != 0) {
        // No virtual host and no name, one message, and for that no exchange, key and header.
        out.extend_from_slice(&[0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        long(&mut out, &flags);
    }
    out
}

/// Messages for one queue, as they arrive.
pub(crate) struct Arrived {
    pub(crate) vhost: String,
    pub(crate) queue: String,
    pub(crate) messages: Vec<ArrivedMessage>,
}

/// A message as it arrives.
pub(crate) struct ArrivedMessage {
    pub(crate) exchange: String,
    pub(crate) routing_key: String,
    pub(crate) header: Bytes,
    pub(crate) body: Bytes,
    /// [`FLAGS`] of its record.
    pub(crate) flags: u16,
}

/// Reads a batch: its number, and the messages; `None` if it is malformed.
pub(crate) fn decode(mut batch: Bytes) -> Option<(u64, Vec<Arrived>)> {
    fn part(bytes: &mut Bytes, length: usize) -> Option<Bytes> {
        (length <= bytes.len()).then(|| bytes.split_to(length))
    }
    fn short(bytes: &mut Bytes) -> Option<String> {
        let length = bytes.try_get_u8().ok()?.into();
        String::from_utf8(part(bytes, length)?.into()).ok()
    }
    fn long(bytes: &mut Bytes) -> Option<Bytes> {
        let length = bytes.try_get_u32_le().ok()? as usize;
        part(bytes, length)
    }
    let number = batch.try_get_u64_le().ok()?;
    let mut queues = Vec::new();
    while !batch.is_empty() {
        let (vhost, queue) = (short(&mut batch)?, short(&mut batch)?);
        let count = batch.try_get_u32_le().ok()?;
        let mut messages = Vec::new();
        for _ in 0..count {
            let (exchange, routing_key) = (short(&mut batch)?, short(&mut batch)?);
            messages.push(ArrivedMessage {
                exchange,
                routing_key,
                header: long(&mut batch)?,
                body: long(&mut batch)?,
                flags: 0,
            });
        }
        queues.push(Arrived { vhost, queue, messages });
    }
    if let Some(last) = queues.pop_if(|last| last.vhost.is_empty() && last.queue.is_empty()) {
        let messages = queues.iter_mut().flat_map(|queue| &mut queue.messages);
        messages
            .zip(&last.messages.first()?.body)
            .for_each(|(message, flags)| message.flags = (flags & FLAGS).into());
    }
    Some((number, queues))
}
