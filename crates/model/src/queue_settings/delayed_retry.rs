//! How long a requeued message is delayed before it is delivered again: `x-delayed-retry-type`, `-min` and `-max`, and
//! the policy keys of the same names.
//!
//! A message that has failed `n` times waits for `n` times the minimum, or for the maximum where that is less. The
//! names and the rule are those of RabbitMQ 4.3.

use crate::queue_record::attempts::{Attempts, Return};
use crate::queue_settings::MAX_TTL_MS;

/// The arguments.
const TYPE: &str = "x-delayed-retry-type";
const MIN: &str = "x-delayed-retry-min";
const MAX: &str = "x-delayed-retry-max";

/// Which requeued messages are delayed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RetryType {
    /// None.
    Disabled,
    /// All.
    All,
    /// Messages whose delivery failed, which counts against the delivery limit.
    Failed,
    /// Messages that were requeued with `basic.nack` or `basic.recover`, or taken from the consumer.
    Returned,
}

impl RetryType {
    const ALL: [(&str, Self); 4] = [
        ("disabled", Self::Disabled),
        ("all", Self::All),
        ("failed", Self::Failed),
        ("returned", Self::Returned),
    ];

    /// Reads a name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|(known, _)| *known == name).map(|(_, known)| known)
    }

    /// Returns whether it covers a message that is requeued for that reason.
    fn covers(self, why: Return) -> bool {
        match self {
            Self::Disabled => false,
            Self::All => true,
            Self::Failed => matches!(why, Return::Failed | Return::Nacked),
            Self::Returned => matches!(why, Return::Released | Return::Nacked),
        }
    }
}

/// The settings of arguments, of a policy, or of both together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DelayedRetry {
    /// Which messages.
    pub kind: Option<RetryType>,
    /// Milliseconds after the first failure, at least 1.
    pub min_ms: Option<u64>,
    /// Milliseconds at most, at least 1; the minimum by default.
    pub max_ms: Option<u64>,
}

impl DelayedRetry {
    /// Returns whether any message can be delayed.
    #[inline]
    pub fn is_on(self) -> bool {
        self.kind.is_some_and(|kind| kind != RetryType::Disabled) && self.min_ms.is_some()
    }

    /// Returns the delay in milliseconds of a message that is requeued for that reason and has these attempts, the last
    /// one included; `None` for no delay.
    pub fn delay_ms(self, why: Return, attempts: Attempts) -> Option<u64> {
        let min_ms = self.min_ms.filter(|_| self.kind.is_some_and(|kind| kind.covers(why)))?;
        let max_ms = self.max_ms.unwrap_or(min_ms);
        Some(min_ms.saturating_mul(attempts.failed.max(1).into()).min(max_ms).min(MAX_TTL_MS))
    }

    /// Returns the longest delay of any message in milliseconds; `None` when none is delayed.
    pub fn longest_ms(self) -> Option<u64> {
        self.is_on().then(|| self.max_ms.or(self.min_ms).map(|ms| ms.min(MAX_TTL_MS)))?
    }

    /// Checks the arguments of one declaration together. The error names the wrong one and the expected value.
    pub(crate) fn check_arguments(self) -> Result<(), (&'static str, String)> {
        let delays = self.kind.is_some_and(|kind| kind != RetryType::Disabled);
        match (self.min_ms, self.max_ms) {
            (Some(_), _) if self.kind.is_none() => Err((MIN, format!("expected together with {TYPE}"))),
            (None, Some(_)) if self.kind.is_none() => Err((MAX, format!("expected together with {TYPE}"))),
            (None, _) if delays => Err((TYPE, format!("expected together with {MIN}"))),
            (Some(min), Some(max)) if max < min => {
                Err((MAX, format!("expected {MIN} ({min}) or more, got {max}")))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delays(kind: RetryType, why: Return, failed: &[u32]) -> Vec<Option<u64>> {
        let retry = DelayedRetry { kind: Some(kind), min_ms: Some(100), max_ms: Some(250) };
        failed.iter().map(|&failed| retry.delay_ms(why, Attempts { failed, acquired: 9 })).collect()
    }

    #[test]
    fn delays_grow_with_failures_up_to_the_maximum() {
        use RetryType::{All, Disabled, Failed, Returned};
        let grown = vec![Some(100), Some(200), Some(250), Some(250)];
        for why in [Return::Nacked, Return::Failed] {
            assert_eq!(delays(All, why, &[1, 2, 3, u32::MAX]), grown);
            assert_eq!(delays(Failed, why, &[1, 2, 3, u32::MAX]), grown);
        }
        assert_eq!(delays(Returned, Return::Nacked, &[1, 2, 3, 4]), grown);
        assert_eq!(delays(Returned, Return::Failed, &[1]), [None]);
        // A message that has not failed yet is delayed as after the first failure.
        for kind in [All, Returned] {
            assert_eq!(delays(kind, Return::Released, &[0, 1, 2]), [Some(100), Some(100), Some(200)]);
        }
        assert_eq!(delays(Failed, Return::Released, &[3]), [None]);
        for why in [Return::Nacked, Return::Failed, Return::Released] {
            assert_eq!(delays(Disabled, why, &[3]), [None]);
        }
        let constant = DelayedRetry { kind: Some(All), min_ms: Some(7), max_ms: None };
        assert_eq!(constant.delay_ms(Return::Failed, Attempts { failed: 5, acquired: 5 }), Some(7));
        let huge = DelayedRetry { min_ms: Some(MAX_TTL_MS), max_ms: Some(u64::MAX), ..constant };
        assert_eq!(huge.delay_ms(Return::Failed, Attempts { failed: 5, acquired: 5 }), Some(MAX_TTL_MS));
    }
}
