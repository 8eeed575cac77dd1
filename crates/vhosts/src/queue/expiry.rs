//! Removes expired messages, makes delayed messages ready when they are due, and measures how long a queue is unused.
//!
//! A queue with `x-expires` is deleted (`node/src/lifecycle/due_queues.rs`) after that time without a consumer, a
//! `basic.get` and, unless it is a quorum queue, a declaration. The time is measured by a monotonic clock, and starts
//! anew with the broker, except for MQTT sessions (`node/src/broker/declare/mqtt_absence.rs`).

use std::sync::Arc;

use posthouse_model::queue_kind::QueueKind;

use crate::clock::{self, now_ms, uptime_ms};
use crate::queue::handle::{Machine, QueueGuard, QueueHandle, QueueState};
use crate::queue::paging;
use crate::queue::services::Services;
use crate::queue::update::{Effects, release};

impl QueueState {
    /// Restarts the queue's time to expiry, because it is used.
    pub(crate) fn renew_lease(&mut self) {
        if self.expires_ms().is_some() {
            self.used_at_ms = uptime_ms() as i64;
        }
    }

    /// Restarts the time to expiry for a declaration, passive or not. As in RabbitMQ, quorum queues do not count that
    /// as use.
    pub fn renew_by_declaration(&mut self) {
        if self.setup.kind() != QueueKind::Quorum {
            self.renew_lease();
        }
    }

    /// Milliseconds until the queue expires if it stays unused; `None` if it does not expire.
    pub fn lease_left_ms(&self) -> Option<u64> {
        let expires_ms =
            self.expires_ms().filter(|_| self.machine.consumers().is_empty() && !self.is_replaced())?;
        Some(expires_ms.saturating_sub(self.unused_ms()))
    }

    /// Milliseconds since the last use of a queue that expires.
    pub fn unused_ms(&self) -> u64 {
        uptime_ms().saturating_add_signed(-self.used_at_ms)
    }

    /// Streams do not expire, whatever a policy says.
    fn expires_ms(&self) -> Option<u64> {
        match &self.machine {
            Machine::Queue(queue) => queue.settings().expires_ms,
            Machine::Stream(_) => None,
        }
    }
}

/// Locks a queue after removing everything in it that has expired. The caller gathers the effects.
pub(super) fn lock_current<'a>(services: &Services, queue: &'a Arc<QueueHandle>) -> QueueGuard<'a> {
    let mut state = queue.lock();
    // The clock is not read for queues in which nothing expires.
    if !state.machine.may_expire() {
        return state;
    }
    let now_ms = now_ms();
    loop {
        let more = expire(services, queue, &mut state, now_ms);
        if !more && !state.machine.has_removed() && !state.machine.has_freed() {
            return state;
        }
        release(services, queue, state, Effects::default());
        state = queue.lock();
    }
}

/// Removes expired messages of a locked queue and makes delayed ones ready that are due, up to a limit per call.
/// Returns whether there may be more. The caller gathers the effects, which include the timer for the next.
#[inline]
pub fn expire(services: &Services, queue: &Arc<QueueHandle>, state: &mut QueueState, now_ms: u64) -> bool {
    state.machine.may_expire() && expire_due(services, queue, state, now_ms)
}

#[inline(never)]
fn expire_due(services: &Services, queue: &Arc<QueueHandle>, state: &mut QueueState, now_ms: u64) -> bool {
    let more = queue.keeps_time() && clock::is_trusted() && state.machine.expire(now_ms);
    services.dead_letters().request(queue, state);
    paging::survey(services, queue, state);
    more
}

/// Like [`expire`], at the current time.
pub fn expire_now(services: &Services, queue: &Arc<QueueHandle>, state: &mut QueueState) {
    if state.machine.may_expire() {
        expire(services, queue, state, now_ms());
    }
}

/// Restarts the time to expiry of a locked queue, and adds its timer to the effects.
pub fn begin_lease(effects: &mut Effects<'_>, queue: &Arc<QueueHandle>, state: &mut QueueState) {
    state.renew_lease();
    await_lease(effects, queue, state);
}

/// Adds a timer to the effects for the time when a locked queue expires unless it is used.
pub fn await_lease(effects: &mut Effects<'_>, queue: &Arc<QueueHandle>, state: &QueueState) {
    if let Some(left_ms) = state.lease_left_ms() {
        effects.due_at(queue, now_ms() + left_ms);
    }
}
