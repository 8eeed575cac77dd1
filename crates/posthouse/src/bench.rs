//! `posthouse bench`: runs the load generator, and prints its result.

use std::process::ExitCode;

pub(crate) use posthouse_bench::BenchArgs;
use posthouse_bench::{Failure, Report};

use crate::cli;

/// Runs a benchmark. Exit code 1 when it cannot be run, or when the messages received differ from those sent.
pub(crate) fn run(args: BenchArgs) -> ExitCode {
    crate::process::files::allow_many();
    match posthouse_bench::run(args) {
        Ok(Report { text, complaint }) => {
            let printed = cli::print(&text);
            complaint.map_or(printed, |complaint| cli::fail(cli::STATE, format_args!("bench: {complaint}")))
        }
        Err(Failure::Usage(message)) => cli::fail(cli::USAGE, format_args!("{message}")),
        Err(Failure::Run(error)) => cli::fail(cli::STATE, format_args!("bench: {error:#}")),
    }
}
