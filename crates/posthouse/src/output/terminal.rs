//! The program's output and exit codes.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::output::one_line::escaped;

/// Exit code of a wrong flag, setting or configuration file.
pub(crate) const USAGE: u8 = 2;
/// Exit code when the state of the machine or of the data forbids the request.
pub(crate) const STATE: u8 = 1;

/// Prints one line on stderr and returns the exit code.
pub(crate) fn fail(code: u8, message: fmt::Arguments<'_>) -> ExitCode {
    warn(message);
    ExitCode::from(code)
}

/// Prints one line on stderr.
pub(crate) fn warn(message: fmt::Arguments<'_>) {
    use std::io::Write;
    // There is nowhere to report that stderr is closed.
    let _ = writeln!(std::io::stderr(), "posthouse: {}", escaped(&message.to_string()));
}

/// Returns the absolute path, for messages.
pub(crate) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Prints a text on stdout.
pub(crate) fn print(text: &str) -> ExitCode {
    use std::io::{ErrorKind, Write};
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => fail(STATE, format_args!("stdout: {error}")),
        _ => ExitCode::SUCCESS,
    }
}
