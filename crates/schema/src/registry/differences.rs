//! Lays out schemas for people, and compares two of them line by line.

use serde::Serialize;

use super::Registry;
use super::records::Content;
use super::refused::{Code, Result};
use crate::definition::Format;
use crate::formats::registered::Comparison;
use crate::tokens::significant;

/// Bytes of an indented text. A schema that would take more is shown as it is stored.
const INDENTED_BYTES_MAX: usize = 4 << 20;

/// Lines of two schemas that are compared.
const LINES_MAX: usize = 50_000;

/// Added and removed lines. With more, the whole text counts as replaced.
const CHANGES_MAX: usize = 2_000;

/// What became of a line.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    /// Both schemas have the line, apart from a comma at its end.
    Same,
    /// Only the new schema has the line.
    Added,
    /// Only the old schema has the line.
    Removed,
}

/// A line of a comparison.
#[derive(Debug, Serialize)]
pub struct Line {
    /// Which schemas have the line.
    pub change: Change,
    /// The line without its end.
    pub text: String,
}

impl Content {
    /// The text for people. JSON is indented and keeps its order.
    pub fn indented(&self) -> String {
        if self.format == Format::Protobuf {
            return self.source.clone();
        }
        let (mut text, mut level, mut before) = (String::new(), 0_usize, "");
        for token in significant(&self.source) {
            let (has_opened, closes) = (matches!(before, "{" | "["), matches!(token, "}" | "]"));
            level = (level + usize::from(has_opened)).saturating_sub(closes.into());
            if has_opened != closes || before == "," {
                text.extend(["\n", &"  ".repeat(level)]);
            }
            text.push_str(if token == ":" { ": " } else { token });
            if text.len() > INDENTED_BYTES_MAX {
                return self.source.clone();
            }
            before = token;
        }
        text
    }
}

impl Registry {
    /// The lines of two schemas, beginning with their references. Without an old id, all lines are added.
    ///
    /// # Errors
    /// A schema does not exist, or there are too many lines.
    pub fn differences(&self, old: Option<u32>, new: u32) -> Result<Vec<Line>> {
        let text = |id| {
            self.schema(id).map(|(_, content)| {
                let references = content.references.iter();
                let lines = references
                    .map(|to| format!("// {}: version {} of {}\n", to.name, to.version, to.subject));
                lines.chain([content.indented()]).collect::<String>()
            })
        };
        let texts = [old.map(text).transpose()?.unwrap_or_default(), text(new)?];
        let [old, new] = texts.each_ref().map(|text| Vec::from_iter(text.lines()));
        match old.len() + new.len() {
            ..=LINES_MAX => Ok(compare(&old, &new)),
            lines => {
                Err(Code::TooLarge
                    .because(format!("expected at most {LINES_MAX} lines to compare, got {lines}")))
            }
        }
    }

    /// Why the schema `new` cannot read the data of `old`, and the reverse. A failed comparison gives its reason.
    pub fn reading_problems(&self, old: u32, new: u32) -> [Option<String>; 2] {
        let problem = |reader, writer| -> Result<_> {
            let ((_, reader), (_, writer)) = (self.schema(reader)?, self.schema(writer)?);
            Ok(Comparison::unreadable(
                &self.imports(reader)?.with(reader),
                &self.imports(writer)?.with(writer),
            )?)
        };
        [problem(new, old), problem(old, new)].map(|it| it.unwrap_or_else(|refused| Some(refused.message)))
    }
}

/// Finds the fewest changes with the algorithm of Myers.
pub(crate) fn compare(old: &[&str], new: &[&str]) -> Vec<Line> {
    let line = |change| move |text: &&str| Line { change, text: (*text).to_owned() };
    let is_same =
        |(a, b): &(&&str, &&str)| a.strip_suffix(',').unwrap_or(a) == b.strip_suffix(',').unwrap_or(b);
    // For each number of changes and of removals among them: how many lines of `old` the best path has passed.
    let mut rounds: Vec<Vec<usize>> = Vec::new();
    let last_change = |before: Option<&Vec<usize>>, removals: usize| match before {
        None => (Change::Same, 0),
        Some(row) if removals == 0 || row.get(removals).is_some_and(|it| *it > row[removals - 1]) => {
            (Change::Added, row[removals])
        }
        Some(row) => (Change::Removed, row[removals - 1] + 1),
    };
    let mut removals = 'search: loop {
        let (changes, mut row) = (rounds.len(), Vec::new());
        if changes > CHANGES_MAX {
            return old
                .iter()
                .map(line(Change::Removed))
                .chain(new.iter().map(line(Change::Added)))
                .collect();
        }
        for removals in 0..=changes {
            let (_, in_old) = last_change(rounds.last(), removals);
            let in_new = in_old + changes - 2 * removals;
            let same = old.iter().skip(in_old).zip(new.iter().skip(in_new)).take_while(is_same).count();
            if (in_old + same, in_new + same) == (old.len(), new.len()) {
                break 'search removals;
            }
            row.push(in_old + same);
        }
        rounds.push(row);
    };
    let (mut lines, mut end) = (Vec::new(), new.len());
    loop {
        let (change, in_old) = last_change(rounds.last(), removals);
        let in_new = in_old + rounds.len() - 2 * removals;
        lines.extend(new[in_new..end].iter().rev().map(line(Change::Same)));
        lines.push(line(change)(match change {
            Change::Same => return lines.into_iter().rev().collect(),
            Change::Added => &new[in_new - 1],
            Change::Removed => &old[in_old - 1],
        }));
        end = in_new - usize::from(change == Change::Added);
        removals -= usize::from(change == Change::Removed);
        rounds.pop();
    }
}
