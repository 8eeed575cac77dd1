//! The commands of `ctl` in the argument parser's terms, for completions and manual pages. Nothing is parsed with it.

use clap::{Arg, ArgAction, Command, ValueHint};

use super::commands::{self, Answer};
use super::help::OPTIONS;

pub(crate) fn describe() -> Command {
    let common = OPTIONS.iter().map(|&(flags, value, about)| {
        let (short, long) = flags.rsplit_once("--").unwrap_or_default();
        let option = Arg::new(long).long(long).short(short.chars().nth(1)).help(about).global(true);
        match value {
            "" => option.action(ArgAction::SetTrue),
            "DIR" | "FILE" | "PATH" => option.value_name(value).value_hint(ValueHint::AnyPath),
            _ => option.value_name(value),
        }
    });
    let ctl = Command::new("ctl").about("Administer a running broker").disable_help_subcommand(true);
    ctl.args(common).subcommands(commands::all().map(describe_command))
}

fn describe_command(command: &'static commands::Command) -> Command {
    // The parser takes texts that live as long as the program, which ends after this.
    let option = |name: &'static str| Arg::new(name).long(&*name.replace('_', "-").leak());
    let options = command.options.iter().map(|own| option(own.name));
    let flags = command.all_flags().map(|flag| option(flag).action(ArgAction::SetTrue));
    let vhost = command.vhost.then(|| option("vhost").short('p'));
    let words = Arg::new("ARGUMENTS").num_args(0..);
    let words = match command.answer {
        Answer::Rows { columns, .. } if command.positional.is_empty() => words.value_parser(columns.to_vec()),
        _ => words.value_hint(ValueHint::AnyPath),
    };
    let long_about = format!("{}\n\n{}\n\n{}", command.usage(), command.about, command.details);
    Command::new(command.name)
        .about(command.about)
        .long_about(long_about)
        .after_help(crate::examples::of(&format!("ctl {}", command.name)))
        .args(options)
        .args(flags)
        .args(vhost)
        .arg(words)
}
