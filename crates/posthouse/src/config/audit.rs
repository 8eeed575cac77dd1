//! `[audit]`: the audit log.

use std::path::PathBuf;
use std::time::Duration;

use posthouse_audit::log::OnFailure;

use super::units::Given;
use super::values::{Words, duration, quoted};

const DAY_S: u64 = 86_400;

pub(super) const ON_FAILURE: Words<OnFailure> =
    &[("refuse", OnFailure::Refuse), ("continue", OnFailure::Continue)];

/// `[audit]`
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Audit {
    /// `None` turns the log off.
    pub(crate) dir: Option<PathBuf>,
    /// The file with the private key.
    pub(crate) signing_key: Option<PathBuf>,
    /// The files with the public keys of older records.
    pub(crate) earlier_public_keys: Vec<PathBuf>,
    /// `None` keeps records for ever.
    pub(crate) retention: Option<Duration>,
    /// What happens to operators' actions while the log cannot be written.
    pub(crate) on_failure: OnFailure,
}

impl Default for Audit {
    fn default() -> Self {
        let retention = Some(Duration::from_secs(365 * DAY_S));
        Self {
            dir: None,
            signing_key: None,
            earlier_public_keys: Vec::new(),
            retention,
            on_failure: OnFailure::Refuse,
        }
    }
}

pub(super) fn retention(given: &Given) -> Result<Option<Duration>, String> {
    const EXPECTED: &str = "\"forever\" or a duration from 1s to 36500d, like \"90d\"";
    if given.text(EXPECTED)? == "forever" {
        return Ok(None);
    }
    let range = Duration::from_secs(1)..=Duration::from_secs(36_500 * DAY_S);
    given.duration(range).map(Some).map_err(|_| EXPECTED.to_owned())
}

pub(super) fn show_retention(retention: Option<Duration>) -> String {
    match retention {
        None => quoted("forever"),
        Some(time) if time.as_millis().is_multiple_of(u128::from(DAY_S) * 1000) => {
            quoted(&format!("{}d", time.as_secs() / DAY_S))
        }
        Some(time) => duration(time),
    }
}
