//! File paths named in documents must exist.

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
