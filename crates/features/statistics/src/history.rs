//! Counts of the last minute, hour or day, and the rates that follow from them.

use std::sync::Arc;

/// Longest window for rates, and the retention of histories of which there are many.
pub(super) const MINUTE_MS: u64 = 60_000;
/// Retention of a queue's history, unless many queues are busy.
pub(super) const HOUR_MS: u64 = 60 * MINUTE_MS;
/// Retention of other histories.
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

/// Least time between two kept samples of this age.
fn gap_ms(age_ms: u64) -> u64 {
    match age_ms {
        0..=6_000 => 500,
        _ => (age_ms / 20).max(5_000),
    }
}

/// Counts at the latest sample, and at earlier ones. Cheap to clone.
#[derive(Clone, Debug)]
pub struct History<C> {
    /// The counts.
    pub counts: C,
    /// First and last sample with these counts.
    since_ms: u64,
    until_ms: u64,
    /// Earlier counts, oldest first; none when nothing has changed for a minute, as in most queues of a large broker.
    past: Option<Arc<[Span<C>]>>,
}

/// Samples in a row with the same counts.
#[derive(Clone, Copy, Debug)]
struct Span<C> {
    since_ms: u64,
    until_ms: u64,
    counts: C,
}

impl<C: Copy + PartialEq> History<C> {
    /// Starts with the first sample.
    pub fn new(now_ms: u64, counts: C) -> Self {
        Self { counts, since_ms: now_ms, until_ms: now_ms, past: None }
    }

    /// Adds a sample. Earlier ones are kept for a minute.
    pub fn next(&self, now_ms: u64, counts: C) -> Self {
        self.next_keeping(MINUTE_MS, now_ms, counts)
    }

    /// Adds a sample. Earlier ones are kept for a day, the less densely the older they are.
    pub fn next_of_day(&self, now_ms: u64, counts: C) -> Self {
        self.next_keeping(DAY_MS, now_ms, counts)
    }

    /// Adds a sample. Earlier ones are kept for `kept_ms`.
    pub(super) fn next_keeping(&self, kept_ms: u64, now_ms: u64, counts: C) -> Self {
        let Self { since_ms, until_ms, past, .. } = self;
        let is_same = counts == self.counts;
        let past = match past {
            None if is_same => None,
            past => {
                let latest = Span { since_ms: *since_ms, until_ms: *until_ms, counts: self.counts };
                let before = past.iter().flat_map(|past| past.iter().copied());
                thinned(before.chain((!is_same).then_some(latest)), now_ms, kept_ms)
            }
        };
        Self { counts, since_ms: if is_same { *since_ms } else { now_ms }, until_ms: now_ms, past }
    }

    /// Returns the samples that are kept with their times, oldest first.
    pub fn points(&self) -> Vec<(u64, C)> {
        let latest = Span { since_ms: self.since_ms, until_ms: self.until_ms, counts: self.counts };
        let spans = self.past.iter().flat_map(|past| past.iter()).chain([&latest]);
        spans.flat_map(|span| [(span.since_ms, span.counts), (span.until_ms, span.counts)]).collect()
    }

    /// Rebuilds a history from its [points](Self::points); none if they are not those of a history.
    pub fn of_points(points: &[(u64, C)]) -> Option<Self> {
        let pairs = points.is_sorted_by_key(|(at_ms, _)| *at_ms).then_some(points.as_chunks::<2>().0)?;
        let mut spans =
            pairs.iter().map(|&[(since_ms, counts), (until_ms, _)]| Span { since_ms, until_ms, counts });
        let Span { since_ms, until_ms, counts } = spans.next_back()?;
        Some(Self { counts, since_ms, until_ms, past: (pairs.len() > 1).then(|| spans.collect()) })
    }

    /// Whether there are earlier counts.
    pub(super) fn has_past(&self) -> bool {
        self.past.is_some()
    }

    /// Extends the latest counts, unchanged, up to this time.
    pub(super) fn until(self, taken_ms: u64) -> Self {
        Self { until_ms: taken_ms, ..self }
    }

    /// Since when nothing has changed, by [`posthouse_vhosts::clock::uptime_ms`].
    pub fn since_ms(&self) -> u64 {
        self.since_ms
    }

    /// When the latest sample was taken, by [`posthouse_vhosts::clock::uptime_ms`].
    pub fn taken_ms(&self) -> u64 {
        self.until_ms
    }

    /// Returns a count as it was at that time; none when that is before the first sample that is kept.
    pub fn at(&self, at_ms: u64, count: impl Fn(&C) -> u64) -> Option<u64> {
        if at_ms >= self.since_ms {
            return Some(count(&self.counts));
        }
        let past = self.past.as_deref()?;
        let after = past.partition_point(|span| span.since_ms <= at_ms);
        let before = &past[after.checked_sub(1)?];
        let (next_ms, next) =
            past.get(after).map_or((self.since_ms, &self.counts), |next| (next.since_ms, &next.counts));
        // Between two samples it is taken to have changed evenly.
        let part = at_ms.saturating_sub(before.until_ms) as f64 / (next_ms - before.until_ms).max(1) as f64;
        let (from, to) = (count(&before.counts) as f64, count(next) as f64);
        Some((from + (to - from) * part).round() as u64)
    }

    /// Returns how much a count that began with 0 has grown within this time.
    pub fn growth(&self, within_ms: u64, count: impl Fn(&C) -> u64) -> u64 {
        let before = self.at(self.until_ms.saturating_sub(within_ms), &count).unwrap_or_default();
        count(&self.counts).saturating_sub(before)
    }

    /// Returns a count's growth per second over about this time, or since the first sample.
    pub fn rate(&self, over_ms: u64, count: impl Fn(&C) -> u64) -> f64 {
        let then_ms = self.until_ms.saturating_sub(over_ms);
        if self.since_ms <= then_ms {
            return 0.0;
        }
        let Some(past) = &self.past else { return 0.0 };
        let after = past.partition_point(|span| span.since_ms <= then_ms);
        let (then, age_ms) = match after.checked_sub(1).map(|at| past[at]) {
            Some(span) => (span.counts, self.until_ms - span.until_ms.min(then_ms)),
            None => (past[0].counts, self.until_ms - past[0].since_ms),
        };
        if age_ms == 0 {
            return 0.0;
        }
        (count(&self.counts) as f64 - count(&then) as f64) * 1_000.0 / age_ms as f64
    }
}

/// Drops samples that rates do not need; none when that is all of them.
fn thinned<C: Copy>(
    spans: impl Iterator<Item = Span<C>>,
    now_ms: u64,
    kept_ms: u64,
) -> Option<Arc<[Span<C>]>> {
    let mut kept: Vec<Span<C>> = Vec::new();
    for span in spans {
        let age_ms = now_ms.saturating_sub(span.until_ms);
        if age_ms > kept_ms {
            // The newest expired sample gives the count at the start of the window.
            kept.clear();
        }
        if kept.last().is_none_or(|last| span.until_ms >= last.until_ms + gap_ms(age_ms)) {
            kept.push(span);
        }
    }
    let is_over = kept.len() == 1 && now_ms.saturating_sub(kept[0].until_ms) > kept_ms + gap_ms(kept_ms);
    (!kept.is_empty() && !is_over).then(|| kept.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn followed(samples: impl IntoIterator<Item = (u64, u64)>) -> History<u64> {
        let mut samples = samples.into_iter();
        let (at_ms, count) = samples.next().unwrap();
        samples.fold(History::new(at_ms, count), |history, (at_ms, count)| history.next(at_ms, count))
    }

    fn rates(history: &History<u64>) -> [f64; 3] {
        [1_000, 5_000, 60_000].map(|over_ms| history.rate(over_ms, |count| *count))
    }

    #[test]
    fn steady_rate_is_the_same_over_any_time() {
        let history = followed((0..200).map(|second| (second * 1_000, second * 10)));
        assert_eq!(rates(&history), [10.0; 3]);
        assert!(history.past.unwrap().len() < 25, "few samples are kept");
    }

    #[test]
    fn history_returns_the_count_at_an_earlier_time() {
        let history = followed((10..200).map(|second| (second * 1_000, second * 10)));
        let at = |second: u64| history.at(second * 1_000, |count| *count);
        assert_eq!([199, 198, 150, 143].map(at), [1990, 1980, 1500, 1430].map(Some));
        assert_eq!(at(100), None, "it is too long ago");
    }

    #[test]
    fn day_is_kept_in_few_samples() {
        let first = History::new(0, 0);
        let history = (1..9_000).fold(first, |history, step| history.next_of_day(step * 10_000, step * 10));
        assert!(history.past.as_ref().unwrap().len() < 250);
        for second in [4_000, 50_000, 86_400, 89_950] {
            assert_eq!(history.at(second * 1_000, |count| *count), Some(second));
        }
    }

    #[test]
    fn burst_keeps_its_duration_in_the_history() {
        let quiet = (0..100).map(|second| (second * 1_000, 0));
        let history = followed(quiet.chain([(100_000, 50), (101_000, 60)]));
        assert_eq!(rates(&history), [10.0, 12.0, 1.0]);
    }

    #[test]
    fn idle_history_has_no_past() {
        let history = followed((0..200).map(|second| (second * 1_000, second.min(5))));
        assert_eq!(rates(&history), [0.0; 3]);
        assert!(history.past.is_none());
    }

    #[test]
    fn short_history_has_the_rate_since_its_first_sample() {
        let history = followed([(5_000, 0), (6_000, 30)]);
        assert_eq!(rates(&history), [30.0; 3]);
    }

    #[test]
    fn samples_in_quick_succession_are_thinned() {
        let history = followed((0..10_000).map(|sample| (sample, sample)));
        assert!(history.past.unwrap().len() < 30);
    }
}
