//! Throttles publishers by not reading from their connections: for slow queues or disks, used up quotas, and alarms.

use std::hint::cold_path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use posthouse_vhosts::clock::{monotonic_us, now_ms};
use posthouse_vhosts::connection::info::ConnectionState;
use posthouse_vhosts::connection::protocol::Protocol;
use posthouse_vhosts::quotas::account::{Published, UsedUp};
use posthouse_vhosts::vhost::activity::{Counted, Sizes};

use crate::broker::condition::Minority;
use crate::publish::publishing::{Publishing, Unroutable};
use crate::publish::quotas::Quota;
use crate::session::client::Client;

/// Interval at which a throttled publisher polls. It is notified earlier when there is capacity.
const PRESSURE_WAIT: Duration = Duration::from_millis(100);

/// Interval at which a client over its quota polls, because quotas may be changed meanwhile.
const QUOTA_WAIT: Duration = Duration::from_millis(100);

/// A pause in reading from a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pause {
    /// Why.
    pub reason: ConnectionState,
    /// Time until [`Publishing::resume`] must be called.
    pub wait: Duration,
}

/// The start or end of blocking by a memory or disk alarm, or by the lack of a majority.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Alarm {
    /// An alarm blocks the client, for this reason.
    Raised(&'static str),
    /// No alarm is on any more.
    Cleared,
}

/// The throttling of one client.
#[derive(Debug)]
pub(super) struct Throttle {
    /// The quotas that are charged; none when nothing is limited.
    quota: Option<Quota>,
    /// Quotas that were used up at the last check.
    used_up: UsedUp,
    /// The reason of the present pause.
    paused: Option<ConnectionState>,
    /// The state and the used up quotas that listings show.
    shown: (ConnectionState, UsedUp),
    /// Whether the client has published, so that alarms concern it.
    publishes: bool,
    /// Whether an alarm blocks it.
    is_blocked: bool,
    /// Whether it is not read because clients hold too much memory.
    awaits_memory: bool,
}

fn quota_of(client: &Client) -> Option<Quota> {
    let broker = &client.broker;
    Quota::of(broker.authorities(), broker.accounts(), &client.vhost, &client.identity.user)
}

impl Throttle {
    pub(super) fn new(client: &Client) -> Self {
        Self {
            quota: quota_of(client),
            used_up: UsedUp::default(),
            paused: None,
            shown: Default::default(),
            publishes: false,
            is_blocked: false,
            awaits_memory: false,
        }
    }

    /// Loads the quotas that apply to the client.
    pub(super) fn load_quota(&mut self, client: &Client) {
        self.quota = quota_of(client);
    }

    /// Charges published messages. Returns the pause that quotas require. Cheap without quotas.
    fn charge(&mut self, published: Published) -> Option<Duration> {
        let was_used_up = std::mem::take(&mut self.used_up);
        let quota = self.quota.as_ref()?;
        let mut longest = Duration::ZERO;
        if published != Published::default() || !was_used_up.is_none() {
            (longest, self.used_up) = quota.charge(monotonic_us(), published);
        }
        let full = if self.publishes { quota.full() } else { UsedUp::default() };
        if !full.is_none() {
            self.used_up = self.used_up.and(full);
            longest = QUOTA_WAIT;
        }
        (!self.used_up.is_none()).then(|| longest.min(QUOTA_WAIT))
    }

    fn pause(&mut self, reason: ConnectionState, wait: Duration) -> Option<Pause> {
        self.paused = Some(reason);
        Some(Pause { reason, wait })
    }

    /// Updates the state that listings show.
    fn show(&mut self, client: &Client) {
        let state = match (self.is_blocked, self.paused) {
            (true, _) => ConnectionState::Blocked,
            (false, Some(reason)) => reason,
            (false, None) if self.awaits_memory => ConnectionState::Flow,
            (false, None) => ConnectionState::Running,
        };
        let used_up = if state == ConnectionState::Throttled { self.used_up } else { UsedUp::default() };
        if (state, used_up) != self.shown {
            self.shown = (state, used_up);
            client.info.state.set(state);
            client.info.used_up.store(used_up.bits(), Ordering::Relaxed);
        }
    }
}

impl Publishing {
    /// Returns the pause that begins after an enqueued batch, if any.
    pub fn throttle(&mut self, client: &Client) -> Option<Pause> {
        let over_quota = self.charge(client);
        let pause = match over_quota {
            _ if self.throttle.paused.is_some() => None,
            _ if self.publisher.is_throttling() || client.broker.is_congested() => {
                self.throttle.pause(ConnectionState::Flow, PRESSURE_WAIT)
            }
            Some(wait) => self.throttle.pause(ConnectionState::Throttled, wait),
            None => None,
        };
        self.throttle.show(client);
        pause
    }

    /// Counts published messages in the virtual host and charges them to the quotas. Returns the pause that quotas
    /// require.
    fn charge(&mut self, client: &Client) -> Option<Duration> {
        let (published, unroutable) = (self.publisher.take_published(), std::mem::take(&mut self.unroutable));
        let Unroutable { returned, dropped } = unroutable;
        let uncounted = self.uncounted.min(published.messages);
        self.uncounted -= uncounted;
        client.count(Counted::Published, published.messages - uncounted + returned + dropped);
        if self.sizes != Sizes::default() {
            client.vhost.activity().count_sizes(client.info.protocol, &self.sizes);
            self.sizes = Sizes::default();
        }
        client.count(Counted::Routed, self.by_exchange.flush());
        if returned + dropped > 0 {
            cold_path();
            client.count(Counted::Returned, returned);
            client.count(Counted::Dropped, dropped);
            if client.info.protocol.is_mqtt() {
                client.count(Counted::Unsubscribed, dropped);
            }
        }
        self.throttle.charge(published)
    }

    /// Ends a pause that is over, or earlier when `has_capacity` says that queues have capacity. Returns another pause
    /// while the reason persists.
    pub fn resume(&mut self, client: &Client, has_capacity: bool) -> Option<Pause> {
        self.throttle.paused = None;
        if has_capacity {
            self.publisher.relieve();
        }
        // In case the notification was missed.
        if self.publisher.must_wait(now_ms()) {
            return self.throttle.pause(ConnectionState::Flow, PRESSURE_WAIT);
        }
        // Quotas may have changed.
        self.refresh(client);
        let wait = self.charge(client)?;
        self.throttle.pause(ConnectionState::Throttled, wait)
    }

    /// Whether an alarm blocks the client: it must not publish more.
    pub fn is_blocked(&self) -> bool {
        self.throttle.is_blocked
    }

    /// Notes that the client publishes, which alarms may block.
    #[inline]
    pub fn note_publish(&mut self, client: &Client) -> Option<Alarm> {
        if self.throttle.publishes && !client.broker.alarms().any() {
            return None;
        }
        self.throttle.publishes = true;
        client.info.publishes.store(true, Ordering::Relaxed);
        self.check_alarms(client)
    }

    /// Notes that the client is sending something large. The memory alarm must block it before all of that has come.
    pub fn note_large_input(&mut self, client: &Client) {
        if !self.throttle.publishes && client.broker.alarms().memory() {
            self.throttle.publishes = true;
            client.info.publishes.store(true, Ordering::Relaxed);
            client.waker().alarms_changed();
        }
    }

    /// Notes for listings whether the client [waits for memory](posthouse_vhosts::memory::Holding::may_read).
    pub fn set_awaits_memory(&mut self, awaits_memory: bool) {
        self.throttle.awaits_memory = awaits_memory;
    }

    /// Returns the alarm that begins or ceases to block the client.
    pub fn check_alarms(&mut self, client: &Client) -> Option<Alarm> {
        let throttle = &mut self.throttle;
        // The other channels and links of these protocols go on, until the lane is full.
        let has_channels = matches!(client.info.protocol, Protocol::Amqp091 | Protocol::Amqp10);
        let stalled = || client.stalled_by().filter(|_| !has_channels).map(Minority::reason);
        match client.broker.alarms().reason().or_else(stalled) {
            Some(reason) if throttle.publishes && !throttle.is_blocked => {
                throttle.is_blocked = true;
                Some(Alarm::Raised(reason))
            }
            None if throttle.is_blocked => {
                throttle.is_blocked = false;
                Some(Alarm::Cleared)
            }
            _ => None,
        }
    }
}
