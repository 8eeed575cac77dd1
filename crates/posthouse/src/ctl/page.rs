//! Compares the tables of commands in `docs/reference/ctl.md` with those that `help` prints.

use posthouse_testkit::manual::Page;

use super::commands::{Command, SUBJECTS};

const HEAD: &str = "| command and arguments | purpose |\n|---|---|\n";

/// To write the tables anew: `POSTHOUSE_WRITE_DOCS=1 cargo test -p posthouse --lib ctl::page`.
#[test]
fn page_has_every_command_with_its_arguments() {
    let mut page = Page::read("docs/reference/ctl.md");
    for (title, commands) in SUBJECTS {
        let row = |command: &Command| format!("| `{}` | {} |\n", command.usage(), command.about);
        page.set_rows(&format!("### {title}\n"), HEAD, &commands.iter().map(row).collect::<String>());
    }
    assert_eq!(page.text().matches(HEAD).count(), SUBJECTS.len(), "expected one table for each subject");
    page.check();
}
