//! `connection.blocked` and `.unblocked`. Alarms block publishers. A client that waits for messages or confirms of a
//! queue without a majority is told in the same way, as AMQP has no other, but is not blocked.

use posthouse_amqp::method::Method;
use posthouse_node::publish::throttling::Alarm;

use super::{Deferred, DeferredGet, Session};

impl Session {
    /// Tells the client what has changed about the node's alarms and majorities.
    pub(super) fn check_alarms(&mut self) {
        if let Some(alarm) = self.publishing.check_alarms(&self.client) {
            self.notify_alarm(alarm);
        }
        self.check_majority();
    }

    /// Returns whether the client's first message may be published now.
    #[cold]
    pub(super) fn admit(&mut self) -> bool {
        if let Some(alarm) = self.publishing.get(&self.client).note_publish(&self.client) {
            self.notify_alarm(alarm);
        }
        self.publishing.admit(&self.client)
    }

    /// Tells the client that an alarm begins or ceases to block its publishes.
    pub(crate) fn notify_alarm(&mut self, alarm: Alarm) {
        if !self.awaits_majority {
            self.write_alarm(alarm);
        }
    }

    /// Tells the client when a queue that it consumes or waits for has lost its majority, and when all have it again.
    pub(crate) fn check_majority(&mut self) {
        let reason = self.lacking_majority();
        let has_changed = std::mem::replace(&mut self.awaits_majority, reason.is_some()) != reason.is_some();
        if has_changed && !self.publishing.is_blocked() {
            self.write_alarm(reason.map_or(Alarm::Cleared, Alarm::Raised));
        }
    }

    /// Ends the notice of a missing majority if the client no longer waits for such a queue.
    pub(super) fn review_majority(&mut self) {
        if self.awaits_majority && !self.is_closed {
            self.check_majority();
        }
    }

    fn lacking_majority(&self) -> Option<&'static str> {
        let broker = &self.client.broker;
        broker.minority()?;
        let of_get = match &self.deferred {
            Some(Deferred::Get(DeferredGet { queue, .. })) => self.client.vhost.find_queue(queue),
            _ => None,
        };
        let mut queues = self.consuming.consumers().map(|consumer| &consumer.queue).chain(&of_get);
        Some(
            queues.find_map(|queue| broker.minority_of(queue)).or_else(|| self.client.stalled_by())?.reason(),
        )
    }

    fn write_alarm(&mut self, alarm: Alarm) {
        if !self.peer.connection_blocked {
            return;
        }
        match alarm {
            Alarm::Raised(reason) => self.send(0, &Method::ConnectionBlocked { reason }),
            Alarm::Cleared => self.send(0, &Method::ConnectionUnblocked {}),
        }
    }
}
