//! `rabbitmq-plugins`. What is built in always runs, so enabling a plugin only lets other machines reach it: the
//! command edits `enabled_plugins`, which the broker reads at its start together with `rabbitmq.conf`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use posthouse_amqp::handshake::peer_properties::COMPATIBLE_VERSION;
use posthouse_model::text::pattern::Pattern;

use super::CONFIG_DIRECTORY;
use crate::cli;
use crate::config::rabbitmq::plugins::{self, BUILT_IN};
use crate::ctl::rabbitmq::{UNAVAILABLE, USAGE, fail};

/// RabbitMQ's plugins that are built into Posthouse.
#[derive(Parser)]
#[command(name = "rabbitmq-plugins")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// No sentences
    #[arg(short, long, global = true, short_alias = 's', alias = "silent")]
    quiet: bool,
    /// Without a running broker, which no command needs
    #[arg(long, global = true)]
    offline: bool,
}

#[derive(Subcommand)]
#[command(rename_all = "snake_case")]
enum Command {
    /// Let other machines reach built-in plugins, from the broker's next start on
    Enable {
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Undo that
    Disable {
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Fail unless all of these plugins are built in
    IsEnabled {
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// List the built-in plugins: E for those in enabled_plugins, e for the others
    List {
        #[arg(default_value = ".*")]
        pattern: String,
        /// Names only
        #[arg(short, long)]
        minimal: bool,
        /// Those in enabled_plugins only
        #[arg(short = 'E', long)]
        enabled: bool,
        /// All that run, which are all
        #[arg(short = 'e', long)]
        implicitly_enabled: bool,
    },
}

pub(super) fn run(words: Vec<String>) -> ExitCode {
    let Arguments { command, quiet, .. } =
        match Arguments::try_parse_from([String::new()].into_iter().chain(words)) {
            Ok(arguments) => arguments,
            Err(error) => {
                let _ = error.print();
                return ExitCode::from(if error.use_stderr() { USAGE } else { 0 });
            }
        };
    let path = plugins::path(&directory(), std::env::var(plugins::VARIABLE).ok().as_deref());
    let enabled = plugins::read(&path).map(Option::unwrap_or_default).map_err(|error| error.to_string());
    let said = |text: String| if quiet { String::new() } else { text };
    let done = enabled.and_then(|enabled| match command {
        Command::Enable { names } => change(&path, enabled, &names, true).map(said),
        Command::Disable { names } => change(&path, enabled, &names, false).map(said),
        Command::IsEnabled { names } => names
            .iter()
            .map(|name| setting_of(name).map(|_| format!("Plugin {name} is enabled\n")))
            .collect::<Result<_, _>>()
            .map(said),
        Command::List { pattern, minimal, enabled: is_narrowed, .. } => {
            let heading = said(format!("Listing plugins with pattern \"{pattern}\" ...\n"));
            Ok(heading + &list(&Pattern::new(&pattern)?, &enabled, is_narrowed, minimal))
        }
    });
    done.map_or_else(|problem| fail(UNAVAILABLE, &problem), |text| cli::print(&text))
}

/// The directory of `rabbitmq.conf`.
fn directory() -> PathBuf {
    let file = std::env::var_os("RABBITMQ_CONFIG_FILE").map(PathBuf::from);
    file.and_then(|file| Some(file.parent()?.to_owned())).unwrap_or_else(|| CONFIG_DIRECTORY.into())
}

fn setting_of(name: &str) -> Result<Option<&'static str>, String> {
    let found = BUILT_IN.iter().find(|(known, _)| *known == name).map(|(_, setting)| *setting);
    found.ok_or_else(|| format!("Plugin {name} is not built into Posthouse, which loads no plugins"))
}

fn change(path: &Path, mut enabled: Vec<String>, names: &[String], enables: bool) -> Result<String, String> {
    let (before, mut text) = (enabled.clone(), String::new());
    for name in names {
        // A plugin that does not exist here may still be in the file.
        let setting = if enables { setting_of(name)? } else { setting_of(name).unwrap_or_default() };
        let is_listed = enabled.contains(name);
        if !enables {
            enabled.retain(|known| known != name);
        } else if !is_listed && setting.is_some() {
            enabled.push(name.clone());
        }
        if let Some(setting) = setting.filter(|_| is_listed != enables) {
            text += &format!("{name} changes {setting} when the broker next starts with rabbitmq.conf.\n");
        }
    }
    if !path.exists() {
        text += "Plugins that are not in this new file no longer listen for other machines, whatever keys they have.\n";
    } else if enabled == before {
        return Ok("Plugin configuration unchanged.\n".to_owned());
    }
    let made = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    let written = made.and_then(|()| std::fs::write(path, plugins::text_of(&enabled)));
    written.map_err(|error| format!("cannot write {}: {error}", path.display()))?;
    Ok(format!("The following plugins have been configured:\n  {}\n{text}", enabled.join("\n  ")))
}

fn list(pattern: &Pattern, enabled: &[String], is_narrowed: bool, is_minimal: bool) -> String {
    let matching = BUILT_IN.iter().map(|(name, _)| *name).filter(|name| pattern.matches(name) == Ok(true));
    let marked =
        matching.map(|name| (name, if enabled.iter().any(|known| known == name) { 'E' } else { 'e' }));
    let line = |(name, mark): (&str, char)| match is_minimal {
        true => format!("{name}\n"),
        false => format!("[{mark}*] {name:33} {COMPATIBLE_VERSION}\n"),
    };
    marked.filter(|(_, mark)| !is_narrowed || *mark == 'E').map(line).collect()
}
