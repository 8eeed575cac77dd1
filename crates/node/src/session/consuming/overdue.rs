//! Deliveries that are not acknowledged in time: they are requeued and their consumer is cancelled.

use posthouse_model::queue_record::attempts::Return;
use tracing::warn;

use crate::clock::uptime_ms;
use crate::cluster::remote::deliver;
use crate::session::client::Client;
use crate::session::consuming::Consuming;
use crate::session::consuming::deadlines::NEVER_MS;
use crate::session::consuming::deliveries::Deliveries;

/// A consumer that did not acknowledge in time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TooSlow {
    /// Its slot.
    pub slot: u32,
    /// The time it had, in milliseconds.
    pub timeout_ms: u64,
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
        let mut overdue = Vec::new();
        let next_ms = deliveries.unacked.take_overdue(uptime_ms(), |run| overdue.push(run));
        self.await_deadline(client, next_ms);
        let mut slots: Vec<u32> = overdue.iter().filter_map(|run| run.consumer).collect();
        slots.sort_unstable();
        slots.dedup();
        for &slot in &slots {
            // The consumer must not get its messages again.
            if let Some(consumer) = self.consumers.get_mut(slot) {
                deliver::block(&client.broker, &consumer.queue, consumer.id);
            }
        }
        for run in &overdue {
            self.give_credit(deliveries, run);
            self.spans.end(run.queue.id, run.first_seq, run.last_seq(), "returned");
            let ranges = [(run.first_seq, run.last_seq())];
            deliver::requeue(&client.broker, &run.queue, &ranges, Return::Released);
        }
        slots.into_iter().filter_map(|slot| self.note_timeout(client, slot)).collect()
    }

    /// Logs that a consumer was too slow.
    fn note_timeout(&mut self, client: &Client, slot: u32) -> Option<TooSlow> {
        let consumer = self.consumers.get_mut(slot)?;
        let timeout_ms = consumer.last_timeout_ms;
        warn!(
            connection = client.info.name,
            channel = consumer.channel,
            consumer = &*consumer.tag,
            queue = &*consumer.queue.definition.name,
            timeout_ms,
            "consumer cancelled: acknowledgement timed out"
        );
        Some(TooSlow { slot, timeout_ms })
    }
}
