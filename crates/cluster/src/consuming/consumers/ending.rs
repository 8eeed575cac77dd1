//! Removes the consumers that their leader has ended.

use bytes::Bytes;
use posthouse_queue::delivery::consumers::ConsumerId;

use super::{Consumers, Event};

/// How a leader's reason begins if a reader has reached messages that cannot be read.
pub const UNREADABLE: &str = "cannot read offsets";

impl Consumers {
    /// A reader first gets all that precedes unreadable messages, because its user may go on after them. It then
    /// stays until its session detaches it, so that its last acknowledgements move its stored offset.
    pub(super) fn end(&mut self, id: ConsumerId, reason: Bytes) -> Option<Event> {
        let consumer = self.consumers.get_mut(&id)?;
        if reason.starts_with(UNREADABLE.as_bytes()) {
            if consumer.arrived.is_empty() {
                return Some(Event::Ended(id, reason));
            }
            consumer.end = Some(reason);
            return None;
        }
        let consumer = self.consumers.remove(&id)?;
        if consumer.received.messages > 0 {
            self.dismiss(id, &consumer);
        }
        Some(Event::Ended(id, reason))
    }

    /// Ends a reader that has [taken](Self::take) the last message before unreadable ones.
    pub fn end_if_drained(&mut self, id: ConsumerId) -> Option<Event> {
        let reason = self.consumers.get_mut(&id)?.end.take()?;
        self.end(id, reason)
    }
}
