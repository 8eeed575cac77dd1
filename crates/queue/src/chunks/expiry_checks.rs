//! When each part of a chunk must be checked for expired messages.
//!
//! Messages with their own TTL expire one by one, and a chunk may have thousands of them. Scanning the whole chunk each
//! time would take quadratic time, so only the parts in which a message is due are scanned.

use crate::chunks::times::NEVER_MS;

/// Messages of a part.
const PART: u32 = 64;

/// The next check of each part. Initially every part is due.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ExpiryChecks(Vec<u64>);

impl ExpiryChecks {
    /// Returns the schedule for a chunk that covers `span` numbers, reusing the times known for it.
    pub(crate) fn of(self, span: u32) -> Self {
        let parts = span.div_ceil(PART) as usize;
        if self.0.len() == parts { self } else { Self(vec![0; parts]) }
    }

    /// Returns its memory use in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.capacity() * size_of::<u64>()
    }

    /// Calls `look` with the first and last delta of each part that is due, and stores the returned time as that part's
    /// next check. Returns the earliest next check of all parts.
    pub(crate) fn run_due(&mut self, span: u32, now_ms: u64, mut look: impl FnMut(u32, u32) -> u64) -> u64 {
        let mut next_ms = NEVER_MS;
        for (part, due_ms) in (0..).zip(&mut self.0) {
            if *due_ms <= now_ms {
                let first = part * PART;
                *due_ms = look(first, (first + PART - 1).min(span - 1));
            }
            next_ms = next_ms.min(*due_ms);
        }
        next_ms
    }

    /// Records that a message in `from..=to` may be due at this time.
    pub(crate) fn note(&mut self, from: u32, to: u32, at_ms: u64) {
        let parts = self.0.get_mut((from / PART) as usize..).unwrap_or_default();
        for due_ms in parts.iter_mut().take((to / PART - from / PART) as usize + 1) {
            *due_ms = at_ms.min(*due_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::chunks::expiry_checks::*;

    #[test]
    fn only_due_parts_are_checked() {
        let span = 2 * PART + 10;
        let mut checks = ExpiryChecks::default().of(span);
        let mut seen = Vec::new();
        let next_ms = checks.run_due(span, 5, |from, to| {
            seen.push((from, to));
            100 + u64::from(from)
        });
        let last = (2 * PART, 2 * PART + 9);
        assert_eq!((next_ms, seen), (100, vec![(0, PART - 1), (PART, 2 * PART - 1), last]));
        let mut checks = checks.of(span);
        assert_eq!(checks.run_due(span, 99, |_, _| panic!("nothing is due")), 100);
        let mut seen = Vec::new();
        let next_ms = checks.run_due(span, 100, |from, to| {
            seen.push((from, to));
            NEVER_MS
        });
        assert_eq!((next_ms, seen), (100 + u64::from(PART), vec![(0, PART - 1)]));
        checks.note(PART - 1, PART, 50);
        let mut seen = Vec::new();
        assert_eq!(
            checks.run_due(span, 50, |from, _| {
                seen.push(from);
                NEVER_MS
            }),
            100 + u64::from(2 * PART)
        );
        assert_eq!(seen, [0, PART]);
        assert_eq!(ExpiryChecks::default().of(PART).memory_bytes(), 8);
    }
}
