//! Sessions that wait for memory, in the order in which they have asked.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::connection::waker::SessionWaker;

/// A session that is woken and does not ask again for so long has ended, or waits for something else.
const ABSENCE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Line(VecDeque<Waiter>);

#[derive(Debug)]
struct Waiter {
    session: Arc<SessionWaker>,
    since: Instant,
    asked_at: Instant,
}

impl Line {
    /// Returns whether a session may go on: there is room, and nobody is before it. Otherwise it keeps or gets a
    /// place, and must ask again whenever it is woken.
    pub(super) fn admits(&mut self, session: &Arc<SessionWaker>, has_room: bool) -> bool {
        let place = self.0.iter().position(|waiter| Arc::ptr_eq(&waiter.session, session));
        if has_room && (self.0.is_empty() || place == Some(0)) {
            self.0.pop_front();
            self.wake_first();
            return true;
        }
        let now = Instant::now();
        match place {
            Some(place) => self.0[place].asked_at = now,
            None => self.0.push_back(Waiter { session: session.clone(), since: now, asked_at: now }),
        }
        false
    }

    /// Removes a session that no longer waits.
    pub(super) fn leave(&mut self, session: &Arc<SessionWaker>) {
        self.0.retain(|waiter| !Arc::ptr_eq(&waiter.session, session));
        self.wake_first();
    }

    /// Since when the first one waits.
    pub(super) fn since(&self) -> Option<Instant> {
        self.0.front().map(|waiter| waiter.since)
    }

    pub(super) fn wake_first(&self) {
        self.0.front().inspect(|waiter| waiter.session.position_passed());
    }

    /// Wakes all, and forgets those that are absent.
    pub(super) fn wake_all(&mut self) {
        self.0.iter().for_each(|waiter| waiter.session.position_passed());
        self.0.retain(|waiter| waiter.asked_at.elapsed() < ABSENCE);
    }
}
