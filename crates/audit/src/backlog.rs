//! The events that have no record yet. Equal ones are counted, and the memory is bounded.

use std::collections::HashMap;
use std::time::SystemTime;

use posthouse_model::support::sort::ColdSort;

use crate::clock::Clock;
use crate::event::{Event, LOGIN, Outcome};

/// Events that are kept whole, including the records that wait for the disk.
pub(crate) const WHOLE_MAX: usize = 8192;

/// Further events that are kept without their objects.
const SUMMARIES_MAX: usize = 1024;

/// Different refused logins that are kept whole between two writes. Anyone can cause them, with any user name.
const REFUSED_LOGINS_MAX: usize = 100;

const SUMMARY_REASON: &str = "too many different events to record each";

/// How often an event has happened.
#[derive(Debug)]
pub(crate) struct Tally {
    order: usize,
    pub(crate) first: SystemTime,
    pub(crate) count: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    events: HashMap<Event, Tally>,
    refused_logins: usize,
    pub(crate) clock: Clock,
    /// Events that were not kept whole, since the start.
    pub(crate) abridged: u64,
}

impl Backlog {
    /// Adds an event while `waiting` records take a part of the room.
    pub(crate) fn add(&mut self, mut event: Event, waiting: usize) {
        if !self.events.contains_key(&event) {
            let held = self.events.len() + waiting;
            let is_refused_login = event.action == LOGIN && event.outcome == Outcome::Denied;
            self.refused_logins += usize::from(is_refused_login);
            if held >= WHOLE_MAX || is_refused_login && self.refused_logins > REFUSED_LOGINS_MAX {
                self.abridged += 1;
                let user = if is_refused_login { "" } else { &event.user };
                event = Event::new(&event.interface, user, &event.address, &event.action)
                    .ended(event.outcome, SUMMARY_REASON);
            }
            if held >= WHOLE_MAX + SUMMARIES_MAX && !self.events.contains_key(&event) {
                event = Event::of_broker("lose_events").ended(Outcome::Failed, SUMMARY_REASON);
            }
        }
        let order = self.events.len();
        self.events
            .entry(event)
            .or_insert_with(|| Tally { order, first: self.clock.now(), count: 0 })
            .count += 1;
    }

    /// Returns whether it should be written before its time, so that it does not fill up.
    pub(crate) fn is_pressing(&self) -> bool {
        self.events.len() >= WHOLE_MAX / 8
    }

    /// Takes the events, in the order in which they first happened.
    pub(crate) fn take(&mut self) -> Vec<(Event, Tally)> {
        self.refused_logins = 0;
        let mut events: Vec<_> = std::mem::take(&mut self.events).into_iter().collect();
        events.cold_sort_by_key(|(_, tally)| tally.order);
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_is_bounded_and_every_event_is_counted() {
        let mut backlog = Backlog::default();
        for number in 0..30_000 {
            let user = (number / 10).to_string();
            backlog.add(Event::new("amqp", &user, "", "declare_queue").on("/", &number.to_string()), 0);
        }
        let events = backlog.take();
        assert_eq!(events.len(), WHOLE_MAX + SUMMARIES_MAX + 1);
        assert_eq!(events.iter().map(|(_, tally)| tally.count).sum::<u64>(), 30_000);
        assert_eq!((&*events[0].0.object, &*events[events.len() - 1].0.action), ("0", "lose_events"));
        assert_eq!(backlog.abridged, 30_000 - WHOLE_MAX as u64);
    }

    #[test]
    fn guessed_user_names_leave_room_for_other_events() {
        let mut backlog = Backlog::default();
        for number in 0..10_000 {
            backlog.add(Event::new("mqtt", &number.to_string(), "::1", LOGIN).ended(Outcome::Denied, ""), 0);
        }
        backlog.add(Event::new("amqp", "ann", "::1", "delete_queue").on("/", "q"), 0);
        let events = backlog.take();
        let [.., (guesses, tally), (deletion, _)] = &events[..] else { panic!() };
        assert_eq!((&*guesses.address, tally.count, &*deletion.object), ("::1", 9_900, "q"));
    }
}
