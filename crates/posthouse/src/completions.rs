//! Shell completions and manual pages, from the definitions of the command line and of `ctl`'s commands.

use std::path::Path;
use std::process::ExitCode;

use clap::Command;
use clap_complete::Shell;
use clap_mangen::Man;

use crate::{cli, ctl};

/// Prints the completions for a shell.
pub(crate) fn print(program: Command, shell: Shell) -> ExitCode {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut with_ctl(program), "posthouse", &mut script);
    cli::print(&String::from_utf8_lossy(&script))
}

/// Writes a page for the program and one for each subcommand, those of `ctl` too.
pub(crate) fn write_pages(program: Command, directory: &Path) -> ExitCode {
    let mut program = with_ctl(program).disable_help_subcommand(true);
    program.build();
    match write_tree(&program, directory) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => cli::fail(cli::STATE, format_args!("cannot write to {}: {error}", directory.display())),
    }
}

fn write_tree(command: &Command, directory: &Path) -> std::io::Result<()> {
    Man::new(command.clone())
        .source(concat!("posthouse ", env!("CARGO_PKG_VERSION")))
        .generate_to(directory)?;
    command
        .get_subcommands()
        .filter(|inner| !inner.is_hide_set())
        .try_for_each(|inner| write_tree(inner, directory))
}

/// `ctl` has a parser of its own, so the argument parser knows nothing of its commands.
fn with_ctl(program: Command) -> Command {
    program.mut_subcommand("ctl", |_| ctl::description::describe())
}
