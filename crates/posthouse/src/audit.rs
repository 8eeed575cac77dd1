//! `posthouse audit`: makes the key pair of an audit log, and verifies its files. No broker is asked.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use posthouse_audit::keys::{self, PublicKey};
use posthouse_audit::record::Head;
use posthouse_audit::verify::{self, Report};

use crate::output::terminal::{STATE, absolute, fail, print};

/// Subcommands of `posthouse audit`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum AuditCommand {
    /// Write a new signing key to FILE, and its public key to FILE.pub
    #[command(name = "make_key")]
    MakeKey {
        /// The file for audit.signing_key, which must not exist
        file: PathBuf,
    },
    /// Name the first altered, missing or reordered record of an audit log
    Verify {
        /// The audit directory of one node, or a copy of it
        dir: PathBuf,
        /// The public key; repeat it if the signing key was changed
        #[arg(long, value_name = "FILE", required = true)]
        public_key: Vec<PathBuf>,
        /// A head from the broker's log or from a backup, which the chain must contain
        #[arg(long, value_name = "HASH")]
        head: Option<Head>,
    },
}

/// Exit code 1 if the log is not intact, or a file cannot be read or written.
pub(crate) fn run(command: &AuditCommand) -> ExitCode {
    let done = match command {
        AuditCommand::MakeKey { file } => make_key(&absolute(file)),
        AuditCommand::Verify { dir, public_key, head } => check(&absolute(dir), public_key, head.as_ref()),
    };
    done.unwrap_or_else(|problem| fail(STATE, format_args!("audit: {problem}")))
}

fn make_key(file: &Path) -> Result<ExitCode, String> {
    let public = keys::make_pair(file).map_err(|error| format!("{}: {error}", file.display()))?;
    Ok(print(&format!("signing key: {}\npublic key: {}\n", file.display(), public.display())))
}

fn check(dir: &Path, keys: &[PathBuf], head: Option<&Head>) -> Result<ExitCode, String> {
    let read = |path: &PathBuf| PublicKey::read(path).map_err(|error| format!("{}: {error}", path.display()));
    let keys: Vec<_> = keys.iter().map(read).collect::<Result<_, _>>()?;
    let report = verify::verify(dir, &keys, head).map_err(|error| format!("{}: {error}", dir.display()))?;
    let printed = print(&describe(&report, head.is_some()));
    report.findings.first().map_or(Ok(printed), |first| Err(first.to_string()))
}

fn describe(report: &Report, has_head: bool) -> String {
    let mut lines = vec![format!("files: {}", report.files), format!("valid records: {}", report.records)];
    if let Some(first) = report.first {
        lines.extend([format!("first record: {first}"), format!("head: {}", report.head)]);
    }
    lines.extend(report.notes.iter().map(|note| format!("note: {note}")));
    if !has_head {
        lines.push("note: without --head, records that were removed from the end are not noticed".to_owned());
    }
    lines.extend(report.findings.iter().map(|finding| format!("damage: {finding}")));
    if report.more_findings > 0 {
        lines.push(format!("damage: {} more places", report.more_findings));
    }
    if report.findings.is_empty() {
        lines.push("ok".to_owned());
    }
    lines.join("\n") + "\n"
}
