//! The window of one publisher: the outstanding publishes and their acknowledgements.

use std::collections::VecDeque;
use std::ops::Range;

use anyhow::{Result, bail};

use crate::results::histogram::Histogram;

/// Outstanding publishes, numbered from 1 as the broker numbers them.
pub(crate) struct Window {
    limit: u64,
    /// Maximum number of publishes from the oldest unconfirmed one to the newest.
    span_max: u64,
    /// Whether each publish from `base` on has been acked or nacked; the first has not.
    answered: VecDeque<bool>,
    base: u64,
    outstanding: u64,
    confirmed: u64,
    refused: u64,
    /// Last tag and time of each write, oldest first.
    writes: VecDeque<(u64, u64)>,
    latency: Histogram,
    /// Whether the confirms that arrive now count for `latency`.
    is_measuring: bool,
}

impl Window {
    /// Creates a window of `limit` outstanding publishes.
    pub(crate) fn new(limit: u32) -> Self {
        Self {
            limit: u64::from(limit),
            span_max: u64::MAX,
            answered: VecDeque::with_capacity(limit as usize),
            base: 1,
            outstanding: 0,
            confirmed: 0,
            refused: 0,
            writes: VecDeque::with_capacity(limit as usize),
            latency: Histogram::default(),
            is_measuring: true,
        }
    }

    /// Also limits the span from the oldest unconfirmed publish, for protocols that reuse identifiers.
    pub(crate) fn spanning(self, span_max: u64) -> Self {
        Self { span_max, ..self }
    }

    /// Returns the number of messages that may be published now.
    pub(crate) fn capacity(&self) -> u64 {
        (self.limit - self.outstanding).min(self.span_max - self.answered.len() as u64)
    }

    /// Returns the oldest unconfirmed publish.
    pub(crate) fn oldest(&self) -> u64 {
        self.base
    }

    /// Returns the number of unconfirmed publishes.
    pub(crate) fn outstanding(&self) -> u64 {
        self.outstanding
    }

    /// Returns the number of acked publishes.
    pub(crate) fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// Returns the number of nacked publishes.
    pub(crate) fn refused(&self) -> u64 {
        self.refused
    }

    /// Returns the latencies from write to confirm.
    pub(crate) fn into_latency(self) -> Histogram {
        self.latency
    }

    /// Sets whether the confirms from now on count for the latencies. At first they do.
    pub(crate) fn set_measuring(&mut self, is_measuring: bool) {
        self.is_measuring = is_measuring;
    }

    /// Records `n` publishes written at `nanos`.
    pub(crate) fn sent(&mut self, n: u64, nanos: u64) {
        self.answered.extend(std::iter::repeat_n(false, n as usize));
        self.outstanding += n;
        self.writes.push_back((self.base + self.answered.len() as u64 - 1, nanos));
    }

    /// Records a confirm that arrived at `nanos`. An error when it is for no outstanding publish.
    pub(crate) fn answer(&mut self, tag: u64, multiple: bool, refused: bool, nanos: u64) -> Result<()> {
        let end = self.base + self.answered.len() as u64;
        // Tag 0 with `multiple` means everything so far.
        let tag = if tag == 0 && multiple { end - 1 } else { tag };
        if tag >= end || (tag < self.base && !multiple) {
            bail!("the broker confirmed {tag}, outstanding are {} to {}", self.base, end - 1);
        }
        let last = tag.checked_sub(self.base).map_or(0, |index| index as usize + 1);
        let first = if multiple { 0 } else { last - 1 };
        let newly = self.mark_answered(first..last, nanos);
        if newly == 0 && !multiple {
            bail!("the broker confirmed {tag} twice");
        }
        self.outstanding -= newly;
        *if refused { &mut self.refused } else { &mut self.confirmed } += newly;
        while self.answered.front() == Some(&true) {
            self.answered.pop_front();
            self.base += 1;
        }
        while self.writes.front().is_some_and(|(last, _)| *last < self.base) {
            self.writes.pop_front();
        }
        Ok(())
    }

    /// Returns how many of these places of `answered` were outstanding. Each has the latency of its own write.
    fn mark_answered(&mut self, mut places: Range<usize>, nanos: u64) -> u64 {
        let first_write = self.writes.partition_point(|(last, _)| *last < self.base + places.start as u64);
        let mut newly = 0;
        for (last, written) in self.writes.range(first_write..) {
            if places.is_empty() {
                break;
            }
            let end = places.end.min((last - self.base) as usize + 1);
            let mut of_write = 0;
            for answered in self.answered.range_mut(places.start..end) {
                of_write += u64::from(!std::mem::replace(answered, true));
            }
            if self.is_measuring && of_write > 0 {
                self.latency.record(nanos.saturating_sub(*written), of_write);
            }
            newly += of_write;
            places.start = end;
        }
        newly
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn singles_in_any_order_and_multiples() {
        let mut window = Window::new(10);
        window.sent(6, 100);
        window.sent(4, 200);
        assert_eq!(window.capacity(), 0);
        window.answer(3, false, false, 300).unwrap();
        assert_eq!((window.capacity(), window.base), (1, 1));
        window.answer(4, true, false, 400).unwrap();
        assert_eq!((window.capacity(), window.base, window.confirmed()), (4, 5, 4));
        window.answer(6, true, true, 400).unwrap();
        assert_eq!((window.refused(), window.outstanding()), (2, 4));
        window.answer(0, true, false, 500).unwrap();
        assert_eq!((window.capacity(), window.confirmed(), window.base), (10, 8, 11));
        assert!(window.writes.is_empty());
        let latency = window.into_latency();
        assert_eq!((latency.count(), latency.max()), (10, 300));
    }

    #[test]
    fn one_confirm_of_several_writes_has_the_latency_of_each() {
        let mut window = Window::new(10);
        window.sent(3, 0);
        window.sent(2, 900);
        window.answer(4, true, false, 1_000).unwrap();
        assert_eq!((window.confirmed(), window.outstanding()), (4, 1));
        let latency = window.into_latency();
        assert_eq!((latency.count(), latency.max()), (4, 1_000));
        assert!(latency.quantile(0.2) < 200 && latency.quantile(0.5) > 900);
    }

    #[test]
    fn confirms_of_the_warm_up_have_no_latency() {
        let mut window = Window::new(10);
        window.set_measuring(false);
        window.sent(3, 0);
        window.answer(3, true, false, 1_000).unwrap();
        window.sent(2, 1_000);
        window.set_measuring(true);
        window.answer(5, true, false, 1_100).unwrap();
        assert_eq!(window.confirmed(), 5);
        let latency = window.into_latency();
        assert_eq!((latency.count(), latency.max()), (2, 100));
    }

    #[test]
    fn old_unconfirmed_publish_blocks_new_ones_when_ids_are_reused() {
        let mut window = Window::new(10).spanning(12);
        window.sent(10, 0);
        window.answer(10, false, false, 0).unwrap();
        (2..10).for_each(|tag| window.answer(tag, false, false, 0).unwrap());
        assert_eq!((window.capacity(), window.outstanding()), (2, 1));
        window.answer(1, false, false, 0).unwrap();
        assert_eq!(window.capacity(), 10);
    }

    #[test]
    fn confirms_of_no_outstanding_publish_are_errors() {
        let mut window = Window::new(10);
        window.sent(2, 0);
        window.answer(1, false, false, 0).unwrap();
        for (tag, multiple, expected) in [
            (3, false, "the broker confirmed 3, outstanding are 2 to 2"),
            (3, true, "the broker confirmed 3, outstanding are 2 to 2"),
            (1, false, "the broker confirmed 1, outstanding are 2 to 2"),
        ] {
            assert_eq!(window.answer(tag, multiple, false, 0).unwrap_err().to_string(), expected);
        }
        window.answer(1, true, false, 0).unwrap();
        assert_eq!(window.outstanding(), 1);
    }
}
