//! Ends a test that lacks a server or a privilege.
//!
//! Rust's harness cannot skip a test that has begun, so the test fails with a message that says what is missing.
//! `./test` recognises that message (`clients/lib/libtest.py`), and counts the test as skipped.

use std::path::{Path, PathBuf};

/// Ends the test. `need` says what is missing and how to get it.
pub fn skip(need: &str) -> ! {
    panic!("SKIPPED for lack of {need}");
}

/// Returns the path of a program, which is given by its name or by an absolute path.
pub fn find(program: impl AsRef<Path>) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // Servers are in a directory that an ordinary user's path lacks.
    let directories = std::env::split_paths(&path).chain([PathBuf::from("/usr/sbin")]);
    directories.map(|directory| directory.join(&program)).find(|file| file.is_file())
}

/// Returns the path of a program or another file of a Debian package, or skips the test.
pub fn installed(file: impl AsRef<Path>, package: &str) -> PathBuf {
    find(file).unwrap_or_else(|| skip(&format!("Debian's packages: {package}")))
}
