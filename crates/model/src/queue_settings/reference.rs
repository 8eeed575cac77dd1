//! Compares the tables in `docs/reference/queue-settings.md` with the table of settings.

use super::table::{Key, Precedence, SETTINGS, Setting};
use crate::queue_kind::QueueKind;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/queue-settings.md");

const ARGUMENTS: &str = "| argument | queues | value | meaning |\n|---|---|---|---|\n";
const KEYS: &str =
    "| policy key | with the argument | operator policies | does not match |\n|---|---|---|---|\n";

fn queues(kinds: &[QueueKind]) -> String {
    match kinds {
        [QueueKind::Classic, QueueKind::Quorum, QueueKind::Stream] => "all".to_owned(),
        kinds => kinds.iter().map(|kind| kind.name()).collect::<Vec<_>>().join(", "),
    }
}

fn having(row: &Setting) -> Vec<QueueKind> {
    QueueKind::ALL.into_iter().filter(|&kind| row.queues.of(kind).is_some()).collect()
}

fn arguments() -> String {
    let line = |row: &Setting| {
        let name = row.argument?;
        Some(format!("| `{name}` | {} | {} | {} |\n", queues(&having(row)), row.values, row.about))
    };
    SETTINGS.iter().filter_map(line).collect()
}

/// Returns the source of the value in force, for each type of queue where that differs.
fn with_argument(row: &Setting) -> String {
    let word = |kind| match row.queues.of(kind) {
        Some(Precedence::First) => "argument",
        Some(Precedence::Second) => "policy",
        Some(Precedence::Smaller) => "smaller",
        Some(Precedence::Larger) => "larger",
        None => "",
    };
    let kinds = having(row);
    match kinds.first() {
        None => String::new(),
        Some(&first) if kinds.iter().all(|&kind| word(kind) == word(first)) => word(first).to_owned(),
        _ => kinds
            .iter()
            .map(|&kind| format!("{}: {}", kind.name(), word(kind)))
            .collect::<Vec<_>>()
            .join(", "),
    }
}

fn keys() -> String {
    let line = |row: &Setting| {
        let Key { name, operator, skips, .. } = row.policy.as_ref()?;
        let operator = match operator {
            None => "no",
            Some(Precedence::First) => "policy",
            Some(Precedence::Second) => "operator policy",
            Some(Precedence::Smaller) => "smaller",
            Some(Precedence::Larger) => "larger",
        };
        Some(format!("| `{name}` | {} | {operator} | {} |\n", with_argument(row), queues(skips)))
    };
    SETTINGS.iter().filter_map(line).collect()
}

/// To write the tables anew: `POSTHOUSE_WRITE_DOCS=1 cargo test -p posthouse-model reference`.
#[test]
fn reference_lists_every_setting_as_it_is() {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let mut expected = page.clone();
    for (head, lines) in [(ARGUMENTS, arguments()), (KEYS, keys())] {
        let from = expected.find(head).unwrap_or_else(|| panic!("expected a table with this head:\n{head}"))
            + head.len();
        let length = expected[from..].find("\n\n").map_or(expected.len() - from, |end| end + 1);
        expected.replace_range(from..from + length, &lines);
    }
    if std::env::var_os("POSTHOUSE_WRITE_DOCS").is_some() {
        return std::fs::write(PAGE, &expected).unwrap();
    }
    assert!(
        page == expected,
        "docs/reference/queue-settings.md differs from the table of settings:\n{expected}"
    );
}

#[test]
fn names_are_unique_and_a_key_is_its_argument_without_the_prefix() {
    let mut names: Vec<_> = SETTINGS.iter().filter_map(|row| row.argument).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), SETTINGS.iter().filter(|row| row.argument.is_some()).count());
    for row in SETTINGS {
        if let (Some(argument), Some(key)) = (row.argument, &row.policy) {
            assert_eq!(argument.strip_prefix("x-"), Some(key.name));
        }
        assert!(!row.about.is_empty() && (row.argument.is_some() || row.policy.is_some()));
    }
}
