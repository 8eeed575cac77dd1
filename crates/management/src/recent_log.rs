//! The last lines of the log, for operators who have no access to the machine.

use std::collections::VecDeque;

use posthouse_model::sync::Mutex;

/// Limits of the buffer.
const LINES_MAX: usize = 1_000;
const LINE_BYTES_MAX: usize = 4_096;

/// The last lines of the log.
#[derive(Debug, Default)]
pub struct RecentLog(Mutex<VecDeque<String>>);

impl RecentLog {
    /// Adds a line. Strips colours and truncates a very long line.
    pub fn add(&self, line: &[u8]) {
        let text = String::from_utf8_lossy(line);
        let mut plain = String::with_capacity(text.len());
        // A colour sequence runs from an escape character to the letter m.
        for (place, part) in text.trim_end().split('\u{1b}').enumerate() {
            plain += if place == 0 { part } else { part.split_once('m').map_or("", |(_, rest)| rest) };
        }
        plain.truncate(plain.floor_char_boundary(LINE_BYTES_MAX));
        let mut lines = self.0.lock();
        if lines.len() >= LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(plain);
    }

    /// Returns the last `count` lines, the oldest first.
    pub fn lines(&self, count: usize) -> Vec<String> {
        let lines = self.0.lock();
        lines.iter().skip(lines.len().saturating_sub(count)).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_plain_and_bounded() {
        let log = RecentLog::default();
        log.add(b"\x1b[2m2026\x1b[0m \x1b[33m WARN\x1b[0m x\n");
        assert_eq!(log.lines(9), ["2026  WARN x"]);
        for line in 0..LINES_MAX {
            log.add(format!("{line}{}", "y".repeat(LINE_BYTES_MAX)).as_bytes());
        }
        let lines = log.lines(usize::MAX);
        assert_eq!((lines.len(), lines[0].len()), (LINES_MAX, LINE_BYTES_MAX));
        assert!(lines[0].starts_with("0y"));
    }
}
