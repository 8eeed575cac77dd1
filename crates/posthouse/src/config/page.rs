//! Compares `docs/reference/configuration.md` with the table of settings.
//!
//! The page is written by hand, because it has ranges and explanations that the table lacks. Its names and defaults are
//! checked here.

use std::path::Path;

use posthouse_testkit::manual::{Page, codes};

use super::fields::FIELDS;
use super::{Loaded, Machine, Settings, layers};

const PAGE: &str = "docs/reference/configuration.md";
const MACHINE: Machine = Machine { memory: 10 << 30 };

/// Returns the section, key and default of each setting on the page. A row may have several keys, with one default for
/// all or one for each.
fn documented(page: &str) -> Vec<(&str, &str, &str)> {
    let mut found = Vec::new();
    for part in page.split("\n### `[").skip(1) {
        let (section, text) = part.split_once("]`\n").unwrap();
        for row in text.lines().filter(|line| line.starts_with("| `")) {
            let mut cells = row.split(" | ").map(|cell| codes(cell).collect::<Vec<_>>());
            let (keys, defaults) = (cells.next().unwrap(), cells.next().unwrap());
            assert!([1, keys.len()].contains(&defaults.len()), "expected a default for each key: {row}");
            let pairs = keys.into_iter().zip(defaults.into_iter().cycle());
            found.extend(pairs.map(|(key, default)| (section, key, default)));
        }
    }
    found
}

#[test]
fn page_names_every_setting_once() {
    let page = Page::read(PAGE);
    let rows = documented(page.text());
    for field in FIELDS.iter() {
        let count = rows.iter().filter(|&&(section, key, _)| (section, key) == (field.section, field.key));
        assert_eq!(count.count(), 1, "rows for {} in {PAGE}", field.name());
    }
}

/// The defaults are read as a file would be, so that the page may write `"30m"` where the broker prints `"1800s"`.
#[test]
fn page_has_the_true_defaults() {
    let (page, defaults) = (Page::read(PAGE), Settings::new(MACHINE));
    for (section, key, default) in documented(page.text()) {
        let mut loaded = Loaded::new(MACHINE);
        layers::from_text(Path::new(PAGE), &format!("[{section}]\n{key} = {default}\n"))
            .and_then(|given| given.into_iter().try_for_each(|one| loaded.set(one)))
            .unwrap_or_else(|error| panic!("{section}.{key} = {default} is refused: {error}"));
        let show = FIELDS[layers::find(section, key).unwrap()].show;
        assert_eq!(show(&loaded.settings), show(&defaults), "the default of {section}.{key} in {PAGE}");
    }
}
