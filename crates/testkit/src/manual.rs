//! Keeps the tables of a page equal to what the code says.
//!
//! A test makes the rows, and [`Page::check`] compares them with the page. With the variable `POSTHOUSE_WRITE_DOCS`, it
//! writes them into the page instead. The text around the tables is written by hand, and stays as it is.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the path of a file that is named from the root of the repository.
pub fn in_repository(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(name)
}

/// Returns the texts that stand in backticks.
pub fn codes(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// A Markdown file, and the text that it should have.
#[derive(Debug)]
pub struct Page {
    name: &'static str,
    text: String,
    expected: String,
}

impl Page {
    /// Reads a file that is named from the root of the repository.
    pub fn read(name: &'static str) -> Self {
        let text = fs::read_to_string(in_repository(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
        Self { name, expected: text.clone(), text }
    }

    /// Returns the text as it was read.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Sets the rows of the table that begins with `head` in the section that `heading` begins. All three end with a
    /// line break.
    pub fn set_rows(&mut self, heading: &str, head: &str, rows: &str) {
        let find = |text: &str| {
            let section = text.find(&format!("\n{heading}"))? + heading.len();
            let before = text[section..].find(head).filter(|&at| !text[section..][..at].contains("\n#"))?;
            Some(section + before + head.len())
        };
        let from = find(&self.expected).unwrap_or_else(|| {
            panic!("expected this section and table in {}:\n{heading}\n{head}", self.name)
        });
        let old = self.expected[from..].split_inclusive('\n').take_while(|line| line.starts_with('|'));
        let length: usize = old.map(str::len).sum();
        self.expected.replace_range(from..from + length, rows);
    }

    /// Fails unless the file has the rows that were set, or writes them into it.
    #[track_caller]
    pub fn check(self) {
        let Self { name, text, expected } = self;
        if std::env::var_os("POSTHOUSE_WRITE_DOCS").is_some() {
            return fs::write(in_repository(name), expected)
                .unwrap_or_else(|error| panic!("{name}: {error}"));
        }
        let difference = expected.lines().zip(text.lines()).find(|(wanted, found)| wanted != found);
        let (wanted, found) = difference.unwrap_or(("another number of rows at its end", "these"));
        assert!(
            text == expected,
            "{name} is out of date; run this test with POSTHOUSE_WRITE_DOCS=1 to write its tables\n\
             expected: {wanted}\n     got: {found}"
        );
    }
}
