//! Shows on a terminal how many of some bytes are done.

use std::io::{IsTerminal, Write};

/// A line on the terminal, which is removed when this is dropped.
pub(crate) struct Meter {
    is_shown: bool,
}

impl Meter {
    pub(crate) fn new() -> Self {
        Self { is_shown: false }
    }

    /// Removes the line, so that other text can take its place.
    pub(crate) fn erase() {
        if std::io::stderr().is_terminal() {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }

    pub(crate) fn show(&mut self, done: u64, all: u64) {
        if all > 0 && std::io::stderr().is_terminal() {
            let percent = 100 * u128::from(done.min(all)) / u128::from(all);
            let _ = write!(std::io::stderr(), "\r{percent} % of {}\x1b[K", amount(all));
            self.is_shown = true;
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if self.is_shown {
            Self::erase();
        }
    }
}

/// Writes bytes for people.
pub(crate) fn amount(bytes: u64) -> String {
    match bytes {
        ..10_000 => format!("{bytes} bytes"),
        10_000..1_000_000 => format!("{} kB", bytes / 1000),
        1_000_000..1_000_000_000 => format!("{:.1} MB", bytes as f64 / 1e6),
        _ => format!("{:.2} GB", bytes as f64 / 1e9),
    }
}

/// A number with its noun: `1 queue`, `2 queues`.
pub(crate) fn counted(number: impl std::fmt::Display, noun: &str) -> String {
    let number = number.to_string();
    format!("{number} {noun}{}", if number == "1" { "" } else { "s" })
}
