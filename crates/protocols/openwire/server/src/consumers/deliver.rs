//! Serving consumers: messages go from their queue's chunks into the connection's output. A dispatch without a message
//! ends a browser, or the wait of a consumer that has no prefetch.

use std::time::Duration;

use posthouse_openwire::convert::{Delivery, Outgoing};
use posthouse_openwire::{
    ConsumerId, Destination, Frame, MessageDispatch, MessageId, MessagePull, ProducerId,
};
use posthouse_vhosts::connection::reply::Reply;
use tokio::time::{Instant, sleep_until};

use super::dispatched::Named;
use super::{Browsing, Feed, Pull, Subscribers, hash_of};
use crate::answers::Caller;
use crate::connection::{Connection, Key, LARGE_MESSAGE_BYTES};
use crate::destinations::as_named;

/// The bits of a message's number that are the sequence number of a made-up id. A client's search for duplicates takes
/// time in proportion to the gaps between such numbers.
const SEQUENCE_BITS: u32 = 16;

impl Connection {
    /// Serves the ready consumers while the output has capacity.
    pub(crate) fn deliver(&mut self) {
        while self.out.capacity() > 0 {
            let Some((slot, _)) = self.consuming.next_ready() else { break };
            if let Some(key) = self.consuming.consumer(slot).map(|consumer| consumer.writer.subscriber) {
                self.serve(key, slot);
            }
        }
    }

    fn serve(&mut self, key @ (session_id, value): Key, slot: u32) {
        let Self { client, consuming, deliveries, converter, out, registration, .. } = self;
        let Subscribers { all, base, hasher, .. } = &mut self.subscribers;
        let Some(subscriber) = all.get_mut(&key) else { return };
        let consumer_id =
            ConsumerId { connection_id: registration.connection_id.as_str().into(), session_id, value };
        let (version, last_tag, bytes) = (self.agreed.version, deliveries.unacked.last_tag(), out.capacity());
        consuming.grant(slot, subscriber.credit());
        consuming.serve(client, &mut self.publishing, deliveries, slot, bytes, |consumer, run, first_tag| {
            for ((seq, record), tag) in run.records().zip(first_tag..) {
                let fallback_id = MessageId {
                    broker_sequence_id: *base + tag.cast_signed(),
                    ..made_up_id(&consumer.writer, seq, record.received_ms())
                };
                let stream_offset = consumer.queue.is_stream.then_some(seq);
                let delivery = Delivery {
                    redelivered: run.redelivered,
                    attempts: run.attempts,
                    stream_offset,
                    ..Delivery::default()
                };
                let queue = consumer.writer.queue.as_ref().map(Destination::borrowed);
                let mut message = converter.outgoing(&record, Outgoing { delivery, queue, fallback_id });
                if consumer.writer.queue.is_none() {
                    message.destination = as_named(message.destination);
                }
                message.reply_to = message.reply_to.map(as_named);
                message.original_destination =
                    message.original_destination.map(as_named).filter(|it| *it != message.destination);
                let redelivery_counter = message.redelivery_counter;
                subscriber.dispatched.push(Named { tag, id: hash_of(&message.message_id, hasher) });
                let (consumer_id, destination) = (consumer_id.borrowed(), Some(message.destination.clone()));
                let dispatch =
                    MessageDispatch { consumer_id, destination, message: Some(message), redelivery_counter };
                Frame::new(dispatch).encode(version, &mut out.bytes);
                if record.len() > LARGE_MESSAGE_BYTES {
                    converter.shrink();
                }
            }
        });
        let (is_browser, has_got) =
            (subscriber.browsing == Browsing::Running, deliveries.unacked.last_tag() > last_tag);
        let is_asked = is_browser || !has_got && subscriber.pull == Pull::Ending;
        let is_at_end = is_asked && subscriber.slots.iter().all(|slot| consuming.is_at_end(*slot));
        if is_at_end {
            subscriber.browsing = if is_browser { Browsing::Ended } else { subscriber.browsing };
            Frame::new(MessageDispatch { consumer_id, ..MessageDispatch::default() })
                .encode(version, &mut out.bytes);
        }
        let was_pulled =
            (has_got || is_at_end) && std::mem::replace(&mut subscriber.pull, Pull::None) != Pull::None;
        if was_pulled || is_at_end || has_got && subscriber.slots.len() > 1 {
            // Its queues must learn how much credit is left, and this one is the last to get more.
            let served = subscriber.slots.iter().position(|other| *other == slot);
            subscriber.slots.rotate_left(served.map_or(0, |index| index + 1));
            for &slot in &subscriber.slots {
                if was_pulled && !is_browser {
                    consuming.forget_end(slot);
                    consuming.revoke_credit(client, slot);
                }
                consuming.schedule_consumer(slot);
            }
        }
    }

    /// Lets a consumer without prefetch have one message. Others ignore the request, as in ActiveMQ.
    pub(crate) fn on_pull(&mut self, caller: Caller, pull: &MessagePull<'_>) {
        self.answer(caller, Ok(()));
        let key = (pull.consumer_id.session_id, pull.consumer_id.value);
        let Some(subscriber) = self.subscribers.get(key).filter(|subscriber| subscriber.prefetch == 0) else {
            return;
        };
        // A browser seeks its end from the start.
        let timeout_ms = if subscriber.browsing == Browsing::No { pull.timeout_ms } else { 0 };
        let timeout = (timeout_ms > 0).then(|| Duration::from_millis(timeout_ms.cast_unsigned()));
        let due = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        subscriber.pull = if timeout_ms < 0 { Pull::Ending } else { Pull::Waiting(due) };
        for &slot in &subscriber.slots {
            match subscriber.pull {
                Pull::Ending => self.consuming.seek_end(&self.client, slot),
                _ => self.consuming.schedule_consumer(slot),
            }
        }
        due.into_iter().for_each(|due| self.wake_at(due));
    }

    /// Lets the pulls whose time is over end, unless their queues still turn out to have a message.
    pub(crate) fn end_due_pulls(&mut self) {
        let waker = self.client.waker();
        if self.subscribers.timer.take_if(|(_, timer)| timer.check(waker).is_some()).is_none() {
            return;
        }
        let (now, mut next) = (Instant::now(), None);
        for subscriber in self.subscribers.all.values_mut() {
            match subscriber.pull {
                Pull::Waiting(Some(due)) if due <= now => {
                    subscriber.pull = Pull::Ending;
                    subscriber.slots.iter().for_each(|slot| self.consuming.seek_end(&self.client, *slot));
                }
                Pull::Waiting(Some(due)) => next = Some(due.min(next.unwrap_or(due))),
                _ => {}
            }
        }
        next.into_iter().for_each(|due| self.wake_at(due));
    }

    fn wake_at(&mut self, due: Instant) {
        if self.subscribers.timer.as_ref().is_none_or(|(earliest, _)| due < *earliest) {
            self.subscribers.timer = Some((due, Reply::new(sleep_until(due))));
            // The timer runs once it has been checked.
            self.client.waker().position_passed();
        }
    }
}

/// Returns an id that is the same at each delivery through any node. It has the time of arrival, because a queue can
/// use a number again after a crash.
#[inline]
fn made_up_id(feed: &Feed, seq: u64, received_ms: u64) -> MessageId<'_> {
    let (session_id, value) = (received_ms.cast_signed() / 1000, (seq >> SEQUENCE_BITS).cast_signed());
    MessageId {
        producer_id: ProducerId { connection_id: feed.stand_in.as_str().into(), session_id, value },
        producer_sequence_id: (seq % (1 << SEQUENCE_BITS)).cast_signed() + 1,
        ..MessageId::default()
    }
}
