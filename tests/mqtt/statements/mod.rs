//! Every normative statement of the specifications, and the tests that show it.
//!
//! `statements/` has a line for each: its number, what it asks in our words, and a reason if no test shows it: `client`
//! for a duty of clients, or a few words. Tests name in comments what they show, by version and number:
//! `v3:3.1.0-1,3.1.0-2` is of 3.1.1, and `v5:` of 5.0.
//! The tables in `tests/mqtt/statements/README.md` are written from both.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use posthouse_testkit::manual::Page;

/// The versions with their marks and statements.
const VERSIONS: [(&str, &str, &str); 2] =
    [("3.1.1", "v3", include_str!("mqtt-3.1.1.txt")), ("5.0", "v5", include_str!("mqtt-5.0.txt"))];

const HEAD: &str = "| number | asks that | shown by |\n|---|---|---|\n";

/// The sources of all tests.
fn sources(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let (folders, files): (Vec<_>, Vec<_>) = entries.partition(|path| path.is_dir());
    let files = files.into_iter().filter(|file| file.extension().is_some_and(|extension| extension == "rs"));
    files.chain(folders.iter().flat_map(|folder| sources(folder))).collect()
}

/// The statements that a line names, as `v5:3.1.0-1`.
fn marks(line: &str) -> impl Iterator<Item = String> {
    let lists = line.split_whitespace().filter_map(|word| word.split_once(':'));
    let known = lists.filter(|(version, _)| VERSIONS.iter().any(|(_, mark, _)| mark == version));
    known.flat_map(|(version, numbers)| numbers.split(',').map(move |number| format!("{version}:{number}")))
}

/// The tests that show each statement.
fn shown() -> BTreeMap<String, BTreeSet<String>> {
    let (mut found, root) = (BTreeMap::<_, BTreeSet<_>>::new(), Path::new(env!("CARGO_MANIFEST_DIR")));
    for file in sources(root) {
        let module = file.strip_prefix(root).unwrap().with_extension("");
        let module = module.iter().map(|part| part.to_str().unwrap()).collect::<Vec<_>>().join("::");
        let (text, mut test, mut follows) = (fs::read_to_string(&file).unwrap(), None, false);
        for line in text.lines() {
            match line {
                "#[test]" => follows = true,
                "}" => test = None,
                _ if follows && line.starts_with("fn ") => {
                    test = line[3..].split('(').next();
                    follows = false;
                }
                _ => {}
            }
            for mark in marks(line) {
                let test = test.unwrap_or_else(|| panic!("{module}: {mark} is not within a test"));
                found.entry(mark).or_default().insert(format!("`{module}::{test}`"));
            }
        }
    }
    found
}

/// To write the tables anew: `POSTHOUSE_WRITE_DOCS=1 cargo test -p posthouse-tests statement`.
#[test]
fn every_statement_has_a_test_or_a_reason() {
    let mut page = Page::read("tests/mqtt/statements/README.md");
    let (mut shown, mut problems) = (shown(), Vec::new());
    for (version, mark, statements) in VERSIONS {
        let mut rows = String::new();
        for line in statements.lines() {
            let (number, rest) = line.split_once(" | ").unwrap();
            let (asks, reason) = rest.split_once(" | ").unwrap_or((rest, ""));
            let tests = shown.remove(&format!("{mark}:{number}")).unwrap_or_default();
            if tests.is_empty() == reason.is_empty() {
                problems.push(format!("{version}: expected a test or a reason, and not both: {line}"));
            }
            let by = match reason {
                "" => Vec::from_iter(tests).join(", "),
                "client" => "a client's duty".to_owned(),
                reason => format!("none: {reason}"),
            };
            rows.push_str(&format!("| {number} | {asks} | {by} |\n"));
        }
        page.set_rows(&format!("## {version}\n"), HEAD, &rows);
    }
    problems.extend(shown.keys().map(|mark| format!("there is no such statement: {mark}")));
    assert!(problems.is_empty(), "{problems:#?}");
    page.check();
}
