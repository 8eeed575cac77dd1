//! Rules for lines of source files that rustfmt and clippy do not check.

use std::path::Path;

/// Characters of a line at most. rustfmt wraps code, and leaves comments and texts as they are.
const WIDTH_MAX: usize = 120;

/// Returns file and number of each line that breaks a rule.
fn lines_that(break_rule: impl Fn(&str) -> bool) -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let (mut folders, mut found) = (vec![root.join("crates"), root.join("tests")], Vec::new());
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = std::fs::read_to_string(&path).unwrap();
                let lines = (1..).zip(text.lines()).filter(|(_, line)| break_rule(line));
                found.extend(lines.map(|(number, _)| format!("{}:{number}", path.display())));
            }
        }
    }
    found
}

#[test]
fn lines_of_source_files_fit_a_screen() {
    let too_long = lines_that(|line| line.chars().count() > WIDTH_MAX);
    assert!(too_long.is_empty(), "more than {WIDTH_MAX} characters: {too_long:#?}");
}

#[test]
fn headings_in_doc_comments_have_a_line_of_their_own() {
    let headings = ["/// # Errors ", "/// # Panics "];
    let joined = lines_that(|line| headings.iter().any(|heading| line.trim_start().starts_with(heading)));
    assert!(joined.is_empty(), "the text would be part of the heading: {joined:#?}");
}
