//! The time of a log.

use std::time::SystemTime;

/// Tells the time, or nothing while it is not known whether the system's clock is right.
#[derive(Clone, Copy, Debug)]
pub struct Clock(pub fn() -> Option<SystemTime>);

impl Default for Clock {
    fn default() -> Self {
        Self(|| Some(SystemTime::now()))
    }
}

impl Clock {
    /// The time for a record.
    pub(crate) fn now(self) -> SystemTime {
        self.0().unwrap_or_else(SystemTime::now)
    }

    /// The time by which records expire. Those of a start have the system's time, which may be behind.
    pub(crate) fn for_expiry(self) -> Option<SystemTime> {
        Some(self.0()?.min(SystemTime::now()))
    }
}
