//! A bounded list of lines for an operator.

/// Limit of lines.
pub(super) const NOTES_MAX: usize = 100;

/// The first lines of a list, and how many more there were.
#[derive(Debug, Default)]
pub(super) struct Notes {
    lines: Vec<String>,
    more: usize,
}

impl Notes {
    /// Adds a line unless it is a duplicate.
    pub(super) fn note(&mut self, line: String) {
        if self.lines.contains(&line) {
            return;
        }
        if self.lines.len() < NOTES_MAX {
            self.lines.push(line);
        } else {
            self.more += 1;
        }
    }

    /// Whether there is no line.
    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// The lines; the last one says how many more there were.
    pub(super) fn into_lines(mut self) -> Vec<String> {
        if self.more > 0 {
            self.lines.push(format!("and {} more", self.more));
        }
        self.lines
    }
}
