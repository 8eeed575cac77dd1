//! Consumers and browsers: their state, and how they end.

mod acks;
mod deliver;
mod dispatched;
mod subscribing;

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::ops::RangeInclusive;
use std::sync::Arc;

use foldhash::quality::RandomState;
use posthouse_model::queue_record::attempts::Return;
use posthouse_node::broker::declare::DeleteIf;
use posthouse_node::session::consuming::settling::Verdict;
use posthouse_openwire::{ConsumerControl, Destination, MessageId, ProducerId, exception};
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::queue::handle::QueueHandle;
use tokio::time::Instant;

use crate::answers::Caller;
use crate::connection::{Connection, Key};
use crate::fault::Fault;
use dispatched::{Dispatched, Named};

/// The consumers of a connection, as its client sees them.
pub(crate) struct Subscribers {
    all: BTreeMap<Key, Subscriber>,
    /// What is added to a tag for the client. It is higher than all that an earlier socket of the client has sent.
    pub(crate) base: i64,
    hasher: RandomState,
    /// Wakes the connection when the first pull times out.
    timer: Option<(Instant, Reply<()>)>,
}

/// One consumer of the client.
pub(crate) struct Subscriber {
    /// The slots of its consumers in the broker, which share its prefetch. Only a composite destination has several.
    slots: Vec<u32>,
    /// The queues that end with it.
    private: Vec<Arc<QueueHandle>>,
    /// With 0 it asks for each message.
    prefetch: u32,
    pull: Pull,
    browsing: Browsing,
    pub(crate) dispatched: Dispatched,
}

/// What a consumer in the broker needs to write its deliveries.
#[derive(Debug)]
pub(crate) struct Feed {
    subscriber: Key,
    /// The queue as the client has named it; none for a topic.
    queue: Option<Destination<'static>>,
    /// Names the producer of messages that have none.
    stand_in: String,
}

/// The request of a consumer without prefetch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pull {
    None,
    /// It waits for a message, for ever or until this time.
    Waiting(Option<Instant>),
    /// It is told when its queues have nothing for it.
    Ending,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Browsing {
    No,
    Running,
    /// It has reached the end of its queues, and gets nothing more.
    Ended,
}

/// Which of the unsettled messages of an ended consumer its program has had. These count as failed deliveries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Seen {
    /// None count, because the broker has ended it.
    Nothing,
    /// Those up to this tag, and those that the client has reported.
    Through(u64),
    Unknown,
}

impl Subscribers {
    pub(crate) fn new(now_ms: u64) -> Self {
        let base = now_ms.cast_signed() << 16;
        Self { all: BTreeMap::new(), base, hasher: RandomState::default(), timer: None }
    }

    #[inline]
    pub(crate) fn get(&mut self, key: Key) -> Option<&mut Subscriber> {
        self.all.get_mut(&key)
    }

    pub(crate) fn of_session(&self, session: i64) -> impl Iterator<Item = Key> {
        self.all.range((session, i64::MIN)..=(session, i64::MAX)).map(|(key, _)| *key)
    }

    /// Reads the `lastDeliveredSequenceId` of a `RemoveInfo`.
    pub(crate) fn seen(&self, last_delivered: i64) -> Seen {
        match last_delivered {
            // Older clients send 0 if they do not know.
            -2 | 0 => Seen::Unknown,
            sequence => Seen::Through(tag_of(sequence, self.base)),
        }
    }

    #[inline]
    fn named(&self, id: &MessageId<'_>) -> Named {
        Named { tag: tag_of(id.broker_sequence_id, self.base), id: hash_of(id, &self.hasher) }
    }
}

#[inline]
fn tag_of(broker_sequence_id: i64, base: i64) -> u64 {
    broker_sequence_id.saturating_sub(base).max(0).cast_unsigned()
}

#[inline]
fn hash_of(id: &MessageId<'_>, hasher: &RandomState) -> u64 {
    let ProducerId { connection_id, session_id, value } = &id.producer_id;
    hasher.hash_one((&**connection_id, session_id, value, id.producer_sequence_id))
}

impl Subscriber {
    /// How many more messages it takes now.
    #[inline]
    fn credit(&self) -> u32 {
        match self.prefetch {
            _ if self.browsing == Browsing::Ended => 0,
            0 => u32::from(self.pull != Pull::None),
            prefetch => (prefetch as usize).saturating_sub(self.dispatched.unseen()) as u32,
        }
    }
}

impl Connection {
    /// Changes a prefetch. A client that fails over restores its consumers without one at first.
    pub(crate) fn on_consumer_control(&mut self, caller: Caller, control: &ConsumerControl<'_>) {
        if let Some(subscriber) =
            self.subscribers.get((control.consumer_id.session_id, control.consumer_id.value))
        {
            (subscriber.prefetch, subscriber.pull) = (control.prefetch.max(0).cast_unsigned(), Pull::None);
            for &slot in &subscriber.slots {
                self.consuming
                    .consumer(slot)
                    .into_iter()
                    .for_each(|it| it.prefetch = listed(subscriber.prefetch));
                self.consuming.schedule_consumer(slot);
            }
        }
        self.answer(caller, Ok(()));
    }

    /// Ends consumers, and requeues their messages, except those that a transaction holds. Returns whether there were
    /// any.
    pub(crate) fn remove_consumers(&mut self, keys: RangeInclusive<Key>, seen: Seen) -> bool {
        let ended: Vec<_> = self.subscribers.all.extract_if(keys, |_, _| true).map(|(_, it)| it).collect();
        let Self { client, consuming, deliveries, transactions, .. } = self;
        for Subscriber { slots, private, dispatched, .. } in &ended {
            for &slot in slots {
                consuming.block(client, slot);
                transactions.iter_mut().for_each(|transaction| transaction.forget_consumer(slot, deliveries));
                let last_tag = deliveries.unacked.last_tag();
                let (through, others) = match seen {
                    Seen::Nothing => (0, Return::Released),
                    Seen::Through(tag) => (tag.max(dispatched.seen_through()).min(last_tag), Return::Unseen),
                    Seen::Unknown => (last_tag, Return::Released),
                };
                for (tags, why) in [(1..=through, Return::Retried), (through + 1..=last_tag, others)] {
                    for run in deliveries.unacked.take_all(tags, |run| run.consumer == Some(slot)) {
                        let why = if why == Return::Unseen && run.mark.is_redelivered() {
                            Return::Released
                        } else {
                            why
                        };
                        consuming.settle(client, deliveries, &run, Verdict::Return(why));
                    }
                }
                consuming.unsubscribe(client, deliveries, slot);
            }
            for queue in private {
                // An unconditional delete cannot fail.
                let _ = client.broker.remove_queue(&client.vhost, queue, DeleteIf::default());
            }
        }
        !ended.is_empty()
    }

    /// Ends the connection if a consumer has lost its queue. No command makes a client create a consumer again, and it
    /// would wait for messages in vain.
    pub(crate) fn on_queue_gone(&mut self, slot: u32) {
        // The slot may have been taken by another consumer since.
        if self.consuming.follow_conversion(&self.client, slot)
            || !self.consuming.has_ended(&self.client, slot)
        {
            return;
        }
        if let Some(consumer) = self.consuming.consumer(slot).filter(|consumer| consumer.has_started) {
            let text = self.client.broker.failure_of(&consumer.queue, consumer.id).unwrap_or_else(|| {
                format!(
                    "the queue '{}' of a consumer was deleted, or its node is down",
                    consumer.queue.definition.name
                )
            });
            self.fail(Fault::new(exception::JMS, text).transient());
        }
    }

    /// Requeues the deliveries that have outlasted their queue's consumer timeout, and ends the connection if there
    /// were any.
    pub(crate) fn end_overdue(&mut self) {
        self.consuming.forget_deadline(&self.client);
        if let Some(first) = self.consuming.return_overdue(&self.client, &mut self.deliveries).first() {
            let text = format!("a message was not acknowledged within {} ms", first.timeout_ms);
            self.fail(Fault::new(exception::JMS, text).transient());
        }
    }
}

/// A prefetch for listings, where 0 would stand for no limit.
fn listed(prefetch: u32) -> u16 {
    u16::try_from(prefetch.max(1)).unwrap_or(u16::MAX)
}
