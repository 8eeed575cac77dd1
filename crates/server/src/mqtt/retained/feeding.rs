//! Sends retained messages to new subscriptions, one batch whenever the session's queue is nearly empty.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use posthouse_model::ids::Seq;
use posthouse_node::queue::handle::QueueHandle;
use posthouse_node::session::waker::SessionWaker;

use crate::mqtt::retained::{RetainedBacklog, Wanted};
use crate::mqtt::session::Session;

/// The next batch is copied when the session's queue has fewer ready messages than this.
const NEARLY_EMPTY: u64 = 100;

impl Session {
    /// Schedules the matching retained messages with numbers below `until` for a new subscription.
    pub(in crate::mqtt) fn feed_retained(&mut self, filter: &str, queue: Arc<QueueHandle>, until: Seq) {
        let wanted = Wanted { filter: filter.into(), queue, until, after: None, is_over: false };
        let delivered = self.delivered();
        let mut all = self.feeding.get_or_insert_with(|| RetainedBacklog::after(delivered).into()).lock();
        // A repeated subscription starts over, so that a client cannot grow the pending list.
        all.retain(|earlier| *earlier.filter != *filter);
        all.push_back(wanted);
    }

    /// Starts copying the next batch if the session's queue is nearly empty.
    pub(in crate::mqtt) fn feed(&mut self) {
        let Some(feeding) = &self.feeding else { return };
        if feeding.is_busy.load(Ordering::Acquire) {
            return;
        }
        let queue = feeding.lock().front().map(|wanted| wanted.queue.clone());
        let ready = queue.map(|queue| match queue.definition.group {
            None => queue.lock().machine.ready(),
            // Only the leader knows the count. All deliveries are subtracted, so this estimate errs low.
            Some(_) => feeding.copied.load(Ordering::Acquire).saturating_sub(self.delivered()),
        });
        match ready {
            None => self.feeding = None,
            Some(ready) if ready >= NEARLY_EMPTY => {}
            Some(_) => {
                feeding.is_busy.store(true, Ordering::Release);
                self.copy_retained(feeding.clone(), Some(self.client.waker().clone()));
            }
        }
    }

    fn delivered(&self) -> u64 {
        self.deliveries.counts.deliver + self.deliveries.counts.deliver_no_ack
    }

    /// Copies all remaining messages when the connection of a persistent session ends.
    pub(in crate::mqtt) fn finish_feeding(&mut self) {
        if let Some(feeding) = self.feeding.take().filter(|_| self.expiry_s > 0) {
            self.copy_retained(feeding, None);
        }
    }

    /// Copies a portion and wakes the session, or copies all if there is no session to wake.
    fn copy_retained(&self, feeding: Arc<RetainedBacklog>, waker: Option<Arc<SessionWaker>>) {
        let (broker, vhost) = (self.client.broker.clone(), self.client.vhost.clone());
        let topics = self.mqtt.retained.of(vhost.name());
        tokio::task::spawn_blocking(move || {
            feeding.copy(&broker, &vhost, &topics, waker.is_none());
            feeding.is_busy.store(false, Ordering::Release);
            if let Some(waker) = waker {
                waker.resume();
            }
        });
    }
}
