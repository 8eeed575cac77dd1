//! Messages that were sent with QoS 1 or 2 and are not acknowledged, by packet identifier.
//!
//! A message's identifier follows from its number in the session's queue. After a crash it is sent with the same one
//! again, so a client that has it recognises it, and nothing has to be stored for that.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use foldhash::fast::RandomState;

use crate::packet::{Kind, Qos};

/// Identifiers of messages of the session's own queue are at most this.
pub const OWN_MAX: u16 = 49_151;

/// Returns the identifier of a message of the session's own queue.
#[inline]
pub fn id_of(number: u64) -> u16 {
    (number % u64::from(OWN_MAX)) as u16 + 1
}

/// Messages that were sent and are not acknowledged. `T` is the session's data for each.
#[derive(Debug)]
pub struct InFlight<T> {
    messages: HashMap<u16, Sent<T>, RandomState>,
    /// The last identifier above [`OWN_MAX`].
    last: u16,
}

#[derive(Debug)]
struct Sent<T> {
    message: T,
    qos: Qos,
    /// The client has it, and PUBREL was sent.
    is_released: bool,
}

/// The result of an acknowledgement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Acknowledged<T> {
    /// The acknowledgement flow is complete.
    Done(T),
    /// The client has the message: send PUBREL. The flag is false if PUBREL was sent before.
    Release(T, bool),
    /// There is no such message, or not in this state.
    Unknown,
}

impl<T> Default for InFlight<T> {
    fn default() -> Self {
        Self { messages: HashMap::default(), last: OWN_MAX }
    }
}

impl<T: Copy> InFlight<T> {
    /// Number of messages.
    pub fn count(&self) -> usize {
        self.messages.len()
    }

    /// Whether a message has this identifier.
    pub fn contains(&self, id: u16) -> bool {
        self.messages.contains_key(&id)
    }

    /// Adds a message that is about to be sent. `own` is its number in the session's queue; others get any identifier.
    /// Returns the identifier, or none when all are in use.
    #[inline]
    pub fn add(&mut self, own: Option<u64>, qos: Qos, message: T) -> Option<u16> {
        let sent = Sent { message, qos, is_released: false };
        if let Some(number) = own
            && let Entry::Vacant(free) = self.messages.entry(id_of(number))
        {
            let id = *free.key();
            free.insert(sent);
            return Some(id);
        }
        let id = self.free_id()?;
        self.messages.insert(id, sent);
        Some(id)
    }

    /// Adds a message that the client had before it reconnected: PUBREL is due.
    pub fn add_released(&mut self, id: u16, message: T) {
        self.messages.insert(id, Sent { message, qos: Qos::ExactlyOnce, is_released: true });
    }

    /// Handles PUBACK, PUBREC or PUBCOMP; `is_refused` if it has an error code.
    #[inline]
    pub fn acknowledge(&mut self, kind: Kind, id: u16, is_refused: bool) -> Acknowledged<T> {
        let Entry::Occupied(mut entry) = self.messages.entry(id) else { return Acknowledged::Unknown };
        let sent = entry.get_mut();
        match (kind, sent.qos) {
            (Kind::PubAck, Qos::AtLeastOnce) => {}
            (Kind::PubRec, Qos::ExactlyOnce) if is_refused && !sent.is_released => {}
            (Kind::PubRec, Qos::ExactlyOnce) => {
                let is_first = !std::mem::replace(&mut sent.is_released, true);
                return Acknowledged::Release(sent.message, is_first);
            }
            (Kind::PubComp, Qos::ExactlyOnce) if sent.is_released => {}
            _ => return Acknowledged::Unknown,
        }
        Acknowledged::Done(entry.remove().message)
    }

    /// Removes the messages for which `is_gone` returns true.
    pub fn forget(&mut self, is_gone: impl Fn(&T) -> bool) {
        self.messages.retain(|_, sent| !is_gone(&sent.message));
    }

    fn free_id(&mut self) -> Option<u16> {
        for _ in OWN_MAX..u16::MAX {
            self.last = if self.last == u16::MAX { OWN_MAX + 1 } else { self.last + 1 };
            if !self.messages.contains_key(&self.last) {
                return Some(self.last);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifiers_follow_from_numbers_unless_they_are_in_use() {
        let mut sent = InFlight::default();
        assert_eq!(sent.add(Some(0), Qos::AtLeastOnce, 'a'), Some(1));
        assert_eq!(sent.add(Some(5), Qos::AtLeastOnce, 'b'), Some(6));
        assert_eq!(sent.add(Some(u64::from(OWN_MAX)), Qos::AtLeastOnce, 'c'), Some(OWN_MAX + 1));
        assert_eq!(sent.add(None, Qos::AtLeastOnce, 'd'), Some(OWN_MAX + 2));
        assert_eq!(sent.acknowledge(Kind::PubAck, 1, false), Acknowledged::Done('a'));
        assert_eq!(sent.acknowledge(Kind::PubAck, 1, false), Acknowledged::Unknown);
        assert_eq!(sent.count(), 3);
    }

    #[test]
    fn every_identifier_is_used_before_there_is_none() {
        let mut sent = InFlight::default();
        for _ in OWN_MAX..u16::MAX {
            assert!(sent.add(None, Qos::AtLeastOnce, ()).is_some());
        }
        assert_eq!(sent.add(None, Qos::AtLeastOnce, ()), None);
        sent.acknowledge(Kind::PubAck, 60_000, false);
        assert_eq!(sent.add(None, Qos::AtLeastOnce, ()), Some(60_000));
    }

    #[test]
    fn exactly_once_takes_two_steps() {
        let mut sent = InFlight::default();
        let id = sent.add(Some(8), Qos::ExactlyOnce, 'a').unwrap();
        assert_eq!(sent.acknowledge(Kind::PubAck, id, false), Acknowledged::Unknown);
        assert_eq!(sent.acknowledge(Kind::PubComp, id, false), Acknowledged::Unknown, "too early");
        assert_eq!(sent.acknowledge(Kind::PubRec, id, false), Acknowledged::Release('a', true));
        assert_eq!(sent.acknowledge(Kind::PubRec, id, false), Acknowledged::Release('a', false));
        assert_eq!(sent.acknowledge(Kind::PubComp, id, false), Acknowledged::Done('a'));
        let id = sent.add(Some(9), Qos::ExactlyOnce, 'b').unwrap();
        assert_eq!(sent.acknowledge(Kind::PubRec, id, true), Acknowledged::Done('b'), "MQTT-4.3.3-4");
    }
}
