//! File paths named in documents must exist, and the map of crates must be true.

use std::path::{Path, PathBuf};

/// The project's documents.
fn documents(root: &Path) -> Vec<PathBuf> {
    let folders = ["", "docs", "docs/guides", "docs/reference", "docs/design"];
    let folders = folders.into_iter().map(|folder| root.join(folder));
    let files =
        folders.flat_map(|folder| std::fs::read_dir(folder).unwrap()).map(|file| file.unwrap().path());
    files.filter(|file| file.extension().is_some_and(|extension| extension == "md")).collect()
}

#[test]
fn documents_name_source_files_that_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut missing = Vec::new();
    for document in documents(&root) {
        let text = std::fs::read_to_string(&document).unwrap();
        // Between backticks, with or without the folder of all crates.
        for path in
            text.split('`').skip(1).step_by(2).filter(|code| code.contains("/src/") && !code.contains(' '))
        {
            if !root.join(path).exists() && !root.join("crates").join(path).exists() {
                missing.push(format!("{}: {path}", document.display()));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn map_has_every_crate_above_those_that_it_uses() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let page = std::fs::read_to_string(root.join("ARCHITECTURE.md")).unwrap();
    let rows: Vec<_> =
        page.split("```").nth(1).unwrap().lines().filter_map(|row| row.split_once('|')).collect();
    let row_of = |name: &str| {
        let row = rows.iter().position(|(_, crates)| crates.split(' ').any(|drawn| drawn == name));
        row.unwrap_or_else(|| panic!("the map lacks {name}"))
    };
    for (name, folder) in super::crates() {
        let (row, manifest) = (row_of(&name), std::fs::read_to_string(folder.join("Cargo.toml")).unwrap());
        let lines = manifest.lines().take_while(|line| *line != "[dev-dependencies]");
        for (used, _) in lines.filter_map(|line| line.strip_prefix("posthouse-")?.split_once([' ', '.'])) {
            assert!(row < row_of(used), "{name} uses {used}, which is not below it");
        }
    }
}
