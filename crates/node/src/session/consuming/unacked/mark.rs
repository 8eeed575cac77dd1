//! Details of deliveries for operators: when they were made, and whether they were redeliveries.

/// The flag for redeliveries.
const REDELIVERED: u32 = 1 << 31;

/// The flag for the copies that a browser gets.
const COPY: u32 = 1 << 30;

/// When a run of deliveries was made, and whether they were redeliveries. It fits into four spare bytes of a run, and
/// has whole seconds so that a fast consumer gets at most one more run a second.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DeliveryMark(u32);

impl DeliveryMark {
    /// Marks deliveries made at `now_ms`, by [`posthouse_vhosts::clock::uptime_ms`].
    pub fn new(now_ms: u64, redelivered: bool) -> Self {
        Self((now_ms / 1000) as u32 & !(REDELIVERED | COPY) | if redelivered { REDELIVERED } else { 0 })
    }

    /// Marks them as copies, if they are.
    #[must_use]
    pub fn of_copies(self, are_copies: bool) -> Self {
        Self(self.0 | if are_copies { COPY } else { 0 })
    }

    /// Whether a browser got them: the messages are not the session's, whatever it settles.
    pub fn is_copy(self) -> bool {
        self.0 & COPY != 0
    }

    /// When they were made, by the same clock.
    pub fn at_ms(self) -> u64 {
        u64::from(self.0 & !(REDELIVERED | COPY)) * 1000
    }

    /// Whether the messages may have been delivered before.
    pub fn is_redelivered(self) -> bool {
        self.0 & REDELIVERED != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::consuming::unacked::Outstanding;

    #[test]
    fn mark_has_seconds_and_a_flag_and_costs_no_memory() {
        for redelivered in [false, true] {
            let mark = DeliveryMark::new(5_999, redelivered);
            assert_eq!((mark.at_ms(), mark.is_redelivered()), (5_000, redelivered));
        }
        assert_eq!(size_of::<Outstanding>(), 48);
    }
}
