//! Finds out whether the other broker may have left out retained messages.
//!
//! MQTT has no word for that. Mosquitto drops what exceeds its queue for a client, and only counts that in a topic for
//! all clients. Some services end a connection that subscribes to it, so a bridge does so only when it has a reason.

use super::{Forwarding, Outputs};
use crate::packet::{Publish, SubscribeOptions, Version, write_subscribe};

/// The identifier of that SUBSCRIBE. Messages get it only when tens of thousands are in flight.
pub(super) const SUBSCRIBE_ID: u16 = u16::MAX - 1;

const TOPIC: &str = "$SYS/broker/publish/messages/dropped";

/// The default of Mosquitto's `max_queued_messages`.
const SUSPECT_MIN: u64 = 1_000;

/// The problem of a bridge whose other broker has dropped messages.
pub const MAY_BE_MISSING: &str = "retained messages may be missing, because the other broker has dropped messages: \
                                  set max_queued_messages 0 there, and give the bridge a new client_id";

#[derive(Debug, Default)]
pub(super) struct Drops {
    retained: u64,
    /// Those of them that an earlier link was to get.
    repeated: u64,
    is_asked: bool,
    are_found: bool,
    pub(super) is_answered: bool,
}

impl Forwarding<'_> {
    /// Whether another product has sent so many retained messages that [`Self::ask_for_drops`] is due.
    pub fn suspects_drops(&self) -> bool {
        self.drops.retained >= SUSPECT_MIN && !self.drops.is_answered && self.terms.broker_id.is_none()
    }

    /// Subscribes to the count of dropped messages, unless a line does. Any but 0 is reported as a refusal.
    pub fn ask_for_drops(&mut self, out: &mut Outputs) {
        (self.drops.is_asked, self.drops.is_answered) = (true, self.topics.to_local(TOPIC, &mut self.name));
        if !self.drops.is_answered {
            write_subscribe(
                &mut out.remote,
                SUBSCRIBE_ID,
                self.version,
                None,
                [(TOPIC, SubscribeOptions::default())],
            );
        }
    }

    /// Whether a new link would bring more. Mosquitto also drops packets that its socket does not take at once, but
    /// their messages stay in flight.
    pub(super) fn may_get_dropped(&self) -> bool {
        let is_copying = !self.terms.session_present || self.drops.repeated >= SUSPECT_MIN;
        self.drops.are_found && is_copying && self.version == Version::V5
    }

    pub(super) fn watch_for_drops(&mut self, Publish { head, payload, .. }: &Publish<'_>) {
        self.drops.retained += u64::from(head.retain);
        self.drops.repeated += u64::from(head.retain && head.dup);
        if self.drops.is_asked && head.topic == TOPIC && **payload != *b"0" {
            (self.drops.is_asked, self.drops.are_found) = (false, true);
            self.refusal = Some(MAY_BE_MISSING.to_owned());
        }
    }
}
