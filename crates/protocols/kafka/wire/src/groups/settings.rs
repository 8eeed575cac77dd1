//! The settings of a group. They apply to the modern protocol, in which members do not choose their timeouts.

use std::ops::RangeInclusive;

use super::SESSION_TIMEOUTS_MS;

/// A number of milliseconds that can be set for a group.
#[derive(Debug)]
pub struct Setting {
    /// Kafka's name for it.
    pub name: &'static str,
    /// Its value unless it is set.
    pub default: u32,
    range: RangeInclusive<i32>,
}

/// All settings, in the order in which they are stored.
pub static SETTINGS: [Setting; 3] = [
    Setting { name: "consumer.session.timeout.ms", default: 45_000, range: SESSION_TIMEOUTS_MS },
    Setting { name: "consumer.heartbeat.interval.ms", default: 5_000, range: 100..=600_000 },
    Setting { name: "consumer.assignment.interval.ms", default: 1_000, range: 0..=15_000 },
];

/// The values that are set, in the order of [`SETTINGS`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings(pub [Option<u32>; 3]);

impl Settings {
    /// Returns them after changes by name, in which `None` restores the default.
    ///
    /// # Errors
    /// A text for the client if a name is unknown or a value is invalid.
    pub fn with(mut self, changes: &[(String, Option<String>)]) -> Result<Self, String> {
        for (name, value) in changes {
            let place = SETTINGS.iter().position(|setting| setting.name == name).ok_or_else(|| {
                let names = SETTINGS.each_ref().map(|setting| setting.name).join(", ");
                format!("expected one of {names}, got '{name:.300}'")
            })?;
            self.0[place] = value.as_deref().map(|value| SETTINGS[place].parse(value)).transpose()?;
        }
        let (timeout, interval) = (self.session_timeout_ms(), self.heartbeat_interval_ms());
        if timeout <= interval {
            return Err(format!(
                "expected a session timeout above the heartbeat interval {interval}, got {timeout}"
            ));
        }
        Ok(self)
    }

    pub(super) fn session_timeout_ms(self) -> u32 {
        self.value(0)
    }

    pub(super) fn heartbeat_interval_ms(self) -> u32 {
        self.value(1)
    }

    pub(super) fn assignment_interval_ms(self) -> u32 {
        self.value(2)
    }

    fn value(self, place: usize) -> u32 {
        self.0[place].unwrap_or(SETTINGS[place].default)
    }
}

impl Setting {
    fn parse(&self, text: &str) -> Result<u32, String> {
        let Self { name, range, .. } = self;
        let value = text.trim().parse().ok().filter(|value| range.contains(value)).map(i32::unsigned_abs);
        value.ok_or_else(|| {
            format!("expected {name} from {} to {}, got '{text:.300}'", range.start(), range.end())
        })
    }
}
