//! Deliveries that are not acknowledged in time: they are requeued and their consumer is cancelled or paused.

use posthouse_model::queue_record::attempts::Return;
use posthouse_queue::chunks::ranges::SeqRanges;
use posthouse_vhosts::clock::uptime_ms;
use tracing::warn;

use crate::cluster::remote::deliver;
use crate::session::client::Client;
use crate::session::consuming::Consuming;
use crate::session::consuming::deadlines::NEVER_MS;
use crate::session::consuming::deliveries::Deliveries;

/// A consumer that did not acknowledge in time.
#[derive(Debug)]
pub struct TooSlow {
    /// Its slot.
    pub slot: u32,
    /// The time it had, in milliseconds.
    pub timeout_ms: u64,
    /// The tags of the requeued deliveries.
    pub tags: SeqRanges,
}

impl<W> Consuming<W> {
    /// Schedules a wake-up of the session at `due_ms`, unless one is due earlier.
    #[inline]
    pub fn await_deadline(&mut self, client: &Client, due_ms: u64) {
        if due_ms < self.deadline_ms {
            self.change_deadline(client, due_ms);
        }
    }

    /// Cancels the session's wake-up.
    pub fn forget_deadline(&mut self, client: &Client) {
        if self.deadline_ms != NEVER_MS {
            self.change_deadline(client, NEVER_MS);
        }
    }

    fn change_deadline(&mut self, client: &Client, due_ms: u64) {
        client.broker.deadlines().change(client.info.id, self.deadline_ms, due_ms, client.waker());
        self.deadline_ms = due_ms;
    }

    /// Requeues a channel's overdue deliveries. The caller cancels their consumers.
    pub fn return_overdue(&mut self, client: &Client, deliveries: &mut Deliveries) -> Vec<TooSlow> {
        let too_slow = self.requeue_overdue(client, deliveries);
        too_slow.iter().for_each(|consumer| self.log_timeout(client, consumer, "cancelled"));
        too_slow
    }

    /// Like [`Self::return_overdue`], for a caller that decides what becomes of the consumers, and logs that.
    pub fn requeue_overdue(&mut self, client: &Client, deliveries: &mut Deliveries) -> Vec<TooSlow> {
        let mut overdue = Vec::new();
        let next_ms = deliveries.unacked.take_overdue(uptime_ms(), |run| overdue.push(run));
        self.await_deadline(client, next_ms);
        let mut slots: Vec<u32> = overdue.iter().filter_map(|run| run.consumer).collect();
        slots.sort_unstable();
        slots.dedup();
        let mut too_slow = Vec::new();
        for &slot in &slots {
            // The consumer must not get its messages again.
            if let Some(consumer) = self.consumers.get_mut(slot) {
                deliver::block(&client.broker, &consumer.queue, consumer.id);
                too_slow.push(TooSlow {
                    slot,
                    timeout_ms: consumer.last_timeout_ms,
                    tags: SeqRanges::default(),
                });
            }
        }
        for run in &overdue {
            if let Ok(index) = too_slow.binary_search_by_key(&run.consumer, |consumer| Some(consumer.slot)) {
                too_slow[index].tags.insert(run.first_tag, run.first_tag + u64::from(run.count) - 1);
            }
            self.give_credit(deliveries, run);
            self.spans.end(run.queue.id, run.first_seq, run.last_seq(), "returned");
            let ranges = [(run.first_seq, run.last_seq())];
            deliver::requeue(&client.broker, &run.queue, &ranges, Return::Released);
        }
        too_slow
    }

    /// Logs that a consumer was too slow.
    pub fn log_timeout(
        &mut self,
        client: &Client,
        &TooSlow { slot, timeout_ms, .. }: &TooSlow,
        consequence: &str,
    ) {
        let Some(consumer) = self.consumers.get_mut(slot) else { return };
        warn!(
            connection = client.info.name,
            channel = consumer.channel,
            consumer = &*consumer.tag,
            queue = &*consumer.queue.definition.name,
            timeout_ms,
            "consumer {consequence}: acknowledgement timed out"
        );
    }
}
