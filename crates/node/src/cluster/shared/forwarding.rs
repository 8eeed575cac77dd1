//! Forwards messages from proxy queues to their owning nodes, in order. Each is removed here once the owner has it.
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
//! is repeated has the same number. Earlier versions take the flags for a message to a deleted queue.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use posthouse_model::ids::Seq;
use posthouse_model::message::record::{FLAG_DEATHS, FLAG_MAYBE_DELIVERED, FLAG_ONE_KEY, FLAG_REDELIVERED};
use posthouse_model::name::Name;
use posthouse_model::queue_record::attempts::Return;
use posthouse_queue::delivery::run::{Limits, Run};
use tracing::warn;

use crate::broker::Broker;
use crate::cluster::nodes::{Carrier, Forwarder, Forwarding};
use crate::queue::handle::QueueHandle;
use crate::queue::operations;
use crate::queue::services::Services;
use crate::session::waker::{ConsumerWaker, Inbox};
use crate::vhost::REPLY_QUEUE_PREFIX;
use crate::workers::Stopping;

/// Bytes of messages in a batch, unless a single one has more.
const BATCH_BYTES: usize = 1 << 20;
/// How long messages of queues that are not durable wait for their node.
const PATIENCE: Duration = Duration::from_secs(2);
/// The pause before a node that does not answer, or a queue that is full, is tried again.
const PAUSE: Duration = Duration::from_millis(100);

/// The flags of a record that its header does not show: what happened to a dead letter in earlier queues.
const FLAGS: u8 = (FLAG_DEATHS | FLAG_REDELIVERED | FLAG_MAYBE_DELIVERED | FLAG_ONE_KEY) as u8;

/// Starts and stops threads so that there is one for each of these nodes.
pub(super) fn serve(broker: &Arc<Broker>, forwarding: &Forwarding, nodes: &[Name]) -> std::io::Result<()> {
    forwarding.keep(nodes);
    for node in nodes.iter().filter(|node| !forwarding.knows(node)) {
        let forwarder = Arc::<Forwarder>::default();
        let (theirs, broker_of) = (forwarder.clone(), Arc::downgrade(broker));
        let (carrier, number) = (forwarding.carrier.clone(), u64::from(forwarding.boot) << 32);
        let name = node.clone();
        broker.workers().spawn("forward", move |stopping| {
            let (queues, ready) = Default::default();
            let mut work = Work { forwarder: theirs, node: name, carrier, number, queues, ready };
            let must_end = |work: &Work| stopping.is_requested() || work.forwarder.is_retired();
            while let Some(broker) = broker_of.upgrade().filter(|_| !must_end(&work)) {
                work.turn(&broker, stopping);
                // Dropping the broker must not wait for this thread.
                drop(broker);
                if work.ready.is_empty() && !must_end(&work) {
                    work.forwarder.waker.wait();
                }
            }
        })?;
        forwarding.meet(node.clone(), forwarder);
    }
    Ok(())
}

/// The state of a forwarding thread.
struct Work {
    forwarder: Arc<Forwarder>,
    node: Name,
    carrier: Arc<dyn Carrier>,
    /// The number of the last batch.
    number: u64,
    /// Its queues, and the ids of its consumers there.
    queues: Vec<Option<(Arc<QueueHandle>, u64)>>,
    /// Indexes of the queues that may have messages.
    ready: VecDeque<u32>,
}

/// Messages of one queue.
struct Taken {
    place: u32,
    queue: Arc<QueueHandle>,
    runs: Vec<Run>,
}

impl Work {
    fn turn(&mut self, broker: &Broker, stopping: &Stopping) {
        let mut inbox = Inbox::default();
        self.forwarder.waker.take(&mut inbox);
        for place in inbox.cancelled.take() {
            if let Some(queue) = self.queues.get_mut(place as usize) {
                *queue = None;
            }
        }
        self.ready.extend(inbox.ready);
        self.forwarder.take_new().into_iter().for_each(|queue| self.consume(broker, queue));
        let batch = self.take(broker.services());
        if batch.is_empty() {
            return;
        }
        self.number += 1;
        let bytes = Bytes::from(encode(self.number, &batch));
        let (begun, is_durable) = (Instant::now(), batch.iter().any(|taken| taken.queue.definition.durable));
        let answer = loop {
            match self.carrier.carry(&self.node, bytes.clone()) {
                Some(answer) => break answer,
                // The messages are deleted with the node's queues, unless replicated ones have replaced these.
                None if self.forwarder.is_retired() => break Bytes::new(),
                // Queues that are not durable end with their node.
                None if !is_durable && begun.elapsed() > PATIENCE => break all(&batch),
                None if stopping.pause(PAUSE) => {
                    if begun.elapsed() > PATIENCE {
                        self.drop_transient(broker.services());
                    }
                }
                // Settle nothing, so that all messages are still there after a restart.
                None => break Bytes::new(),
            }
        };
        if self.settle(broker.services(), batch, answer) {
            stopping.pause(PAUSE);
        }
    }

    /// Drops the messages that have accumulated for transient queues of a lost node.
    fn drop_transient(&self, services: &Services) {
        let transient = self.queues.iter().flatten().filter(|(queue, _)| !queue.definition.durable);
        for (queue, consumer) in transient {
            let limits = Limits { messages: u32::MAX, bytes: usize::MAX };
            operations::take(services, queue, *consumer, limits, true, &mut Vec::new());
        }
    }

    fn consume(&mut self, broker: &Broker, queue: Arc<QueueHandle>) {
        let free = self.queues.iter().position(Option::is_none);
        let place = free.unwrap_or(self.queues.len());
        let id = broker.next_consumer_id();
        let waker = ConsumerWaker::new(self.forwarder.waker.clone(), place as u32, 0, "".into());
        if let Err(problem) = operations::add_consumer(&queue, id, waker, 0, false) {
            // The queue was deleted.
            warn!(queue = %queue.definition.name, %problem, "cannot forward messages to another node");
            return;
        }
        match free {
            Some(free) => self.queues[free] = Some((queue, id)),
            None => self.queues.push(Some((queue, id))),
        }
        self.ready.push_back(place as u32);
    }

    /// Takes the next messages of queues that may have some.
    fn take(&mut self, services: &Services) -> Vec<Taken> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let Some(place) = self.ready.pop_front()
        {
            let Some(Some((queue, consumer))) = self.queues.get(place as usize) else { continue };
            let is_like = |taken: &Taken| taken.queue.definition.durable == queue.definition.durable;
            if !batch.iter().all(is_like) {
                // Durable queues wait for their node.
                self.ready.push_front(place);
                break;
            }
            let (queue, mut runs) = (queue.clone(), Vec::new());
            let limits = Limits { messages: u32::MAX, bytes: BATCH_BYTES - bytes };
            operations::take(services, &queue, *consumer, limits, false, &mut runs);
            if !runs.is_empty() {
                bytes += records(&runs).map(|(_, record)| record.len()).sum::<usize>();
                batch.push(Taken { place, queue, runs });
            }
        }
        batch
    }

    /// Removes the messages that the other node has taken, and requeues the rest. Returns whether any were requeued.
    fn settle(&mut self, services: &Services, batch: Vec<Taken>, mut answer: Bytes) -> bool {
        let mut is_busy = false;
        for one in batch {
            let mut taken = one.taken(&mut answer);
            let Taken { place, queue, runs } = one;
            let (mut settled, mut returned) = (Vec::new(), Vec::new());
            for run in &runs {
                let (first, last, count) = (run.first_seq, run.last_seq(), run.count.min(taken));
                let rest = first + Seq::from(count);
                settled.extend((count > 0).then(|| (first, rest - 1)));
                returned.extend((rest <= last).then_some((rest, last)));
                taken -= count;
            }
            if !settled.is_empty() {
                operations::settle(services, &queue, &settled);
            }
            if !returned.is_empty() {
                operations::requeue(services, &queue, &returned, Return::Released);
                is_busy = true;
            }
            // There may be more.
            self.ready.push_back(place);
        }
        is_busy
    }
}

impl Taken {
    fn count(&self) -> u32 {
        self.runs.iter().map(|run| run.count).sum()
    }

    /// Whether these are direct replies, each of which has its own destination queue.
    fn has_replies(&self) -> bool {
        self.queue.definition.name.starts_with(REPLY_QUEUE_PREFIX)
    }

    /// Returns how many of these messages the other node has taken.
    fn taken(&self, answer: &mut Bytes) -> u32 {
        if !self.has_replies() {
            return answer.try_get_u32_le().unwrap_or(0);
        }
        // Replies are never retried: a caller gets its reply in time, or gives up.
        (0..self.count()).for_each(|_| drop(answer.try_get_u32_le()));
        self.count()
    }
}

/// The answer that every message was taken.
fn all(batch: &[Taken]) -> Bytes {
    let counts = batch.iter().flat_map(|taken| {
        let queues = if taken.has_replies() { taken.count() } else { 1 };
        (0..queues).map(|_| taken.count())
    });
    counts.flat_map(u32::to_le_bytes).collect()
}

fn records(runs: &[Run]) -> impl Iterator<Item = (Seq, posthouse_model::message::record::Record<'_>)> {
    runs.iter().flat_map(Run::records)
}

fn encode(number: u64, batch: &[Taken]) -> Vec<u8> {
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
    for taken in batch {
        let Taken { queue, runs, .. } = taken;
        let begin = |out: &mut Vec<u8>, name: &[u8], count: u32| {
            short(out, queue.definition.vhost.as_bytes());
            short(out, name);
            out.extend_from_slice(&count.to_le_bytes());
        };
        if !taken.has_replies() {
            begin(&mut out, queue.definition.name.as_bytes(), taken.count());
        }
        for (_, record) in records(runs) {
            let (exchange, key) = record.exchange_and_key();
            if taken.has_replies() {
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
