//! Reads the copy between rounds, so that damage is found while the primary can still give new images.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use posthouse_storage::engine::{Mirror, Slot, Unverified};
use posthouse_upkeep::repair::scrub::{ScrubSettings, reading_time};
use tracing::info;

use crate::Trouble;
use crate::standing::Source;

/// The longest reading between two rounds.
const TURN: Duration = Duration::from_millis(200);

pub(crate) struct Scrubber {
    settings: ScrubSettings,
    due: Option<Instant>,
    left: Unverified,
    /// When the rate allows the next read.
    next_read: Instant,
    /// Whether a promotion waits for the pass, which then ignores the rate.
    pub(crate) is_urgent: bool,
    damaged: BTreeSet<Slot>,
}

impl Scrubber {
    pub(crate) fn new(settings: ScrubSettings) -> Self {
        let (left, is_urgent, damaged) = Default::default();
        Self { settings, due: settings.first_pass(), left, next_read: Instant::now(), is_urgent, damaged }
    }

    /// Has the next turn begin an urgent pass.
    pub(crate) fn hurry(&mut self) {
        (self.due, self.left, self.is_urgent) = (Some(Instant::now()), Unverified::default(), true);
    }

    pub(crate) fn is_damaged(&self, source: &Source) -> bool {
        self.damaged.contains(&source.slot)
    }

    /// Reads for up to a turn, if a pass is due or under way.
    pub(crate) fn advance(&mut self, mirror: &mut Mirror) -> Result<(), Trouble> {
        let now = Instant::now();
        if self.left.next_bytes().is_none() {
            if self.due.is_none_or(|due| due > now) {
                return Ok(());
            }
            self.left = mirror.begin_scrub()?;
            self.due = self.settings.every.map(|every| now + every);
        }
        self.next_read = self.next_read.max(now.checked_sub(TURN).unwrap_or(now));
        while let Some(bytes) = self.left.next_bytes() {
            if now.elapsed() > TURN || self.next_read > now && !self.is_urgent {
                return Ok(());
            }
            let damaged = mirror.verify_next(&mut self.left);
            self.damaged.extend(damaged.map_err(|problem| Trouble::Passing(problem.to_string()))?);
            self.next_read = self.next_read.min(now) + reading_time(bytes, self.settings.rate);
        }
        self.is_urgent = false;
        info!("stored data scrubbed");
        Ok(())
    }
}
