//! `rabbitmq-plugins`. What is built in always runs, so enabling a plugin only lets other machines reach it: the
//! command edits `enabled_plugins`, which the broker reads at its start together with `rabbitmq.conf`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::slice::from_ref;

use clap::{Parser, Subcommand};
use posthouse_model::compatibility::COMPATIBLE_VERSION;
use posthouse_model::text::pattern::Pattern;

use super::CONFIG_DIRECTORY;
use crate::cli;
use crate::config::rabbitmq::Image;
use crate::config::rabbitmq::plugins::{self, BUILT_IN};
use crate::ctl::rabbitmq::{UNAVAILABLE, USAGE, fail};
use crate::ctl::{self, Manner};

/// RabbitMQ's plugins that are built into Posthouse.
#[derive(Parser)]
#[command(name = "rabbitmq-plugins")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// No sentences
    #[arg(short, long, global = true, short_alias = 's', alias = "silent")]
    quiet: bool,
    /// Do not warn that a running broker needs a restart
    #[arg(long, global = true)]
    offline: bool,
    /// Fail unless the broker runs
    #[arg(long, global = true, conflicts_with = "offline")]
    online: bool,
    /// The node, which must be on this machine
    #[arg(short, long, global = true)]
    node: Option<String>,
}

#[derive(Subcommand)]
#[command(rename_all = "snake_case")]
enum Command {
    /// Let other machines reach built-in plugins, from the broker's next start on
    Enable(Chosen),
    /// Undo that
    Disable(Chosen),
    /// Enable these plugins, and disable all others
    Set { names: Vec<String> },
    /// Fail unless all of these plugins are enabled, or work without that
    IsEnabled {
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// List the built-in plugins: E for those in enabled_plugins, e for those that they enable
    List {
        #[arg(default_value = ".*")]
        pattern: String,
        /// Names only
        #[arg(short, long)]
        minimal: bool,
        /// Those in enabled_plugins only
        #[arg(short = 'E', long)]
        enabled: bool,
        /// Those, and the ones that they enable
        #[arg(short = 'e', long)]
        implicitly_enabled: bool,
    },
}

#[derive(clap::Args)]
struct Chosen {
    #[arg(required_unless_present = "all")]
    names: Vec<String>,
    /// All plugins
    #[arg(long, conflicts_with = "names")]
    all: bool,
}

pub(super) fn run(words: Vec<String>) -> ExitCode {
    let Arguments { command, quiet, offline, online, node, .. } =
        match Arguments::try_parse_from([String::new()].into_iter().chain(words)) {
            Ok(arguments) => arguments,
            Err(error) => {
                let _ = error.print();
                return ExitCode::from(if error.use_stderr() { USAGE } else { 0 });
            }
        };
    if let Some(node) = node.filter(|node| !ctl::is_local(node)) {
        return fail(USAGE, &format!("--node: expected a node on this machine, got {node:?}"));
    }
    if online && ctl::run(vec!["--silent".into(), "ping".into()], Manner::RabbitMq) != ExitCode::SUCCESS {
        return ExitCode::from(UNAVAILABLE);
    }
    let path = plugins::path(&directory(), std::env::var(plugins::VARIABLE).ok().as_deref());
    let before = plugins::read(&path).unwrap_or_default();
    let code = carry_out(command, &path, quiet)
        .map_or_else(|problem| fail(UNAVAILABLE, &problem), |text| cli::print(&text));
    if !offline && let Ok(Some(after)) = plugins::read(&path) {
        warn_of_restart(before.as_deref(), &after);
    }
    code
}

/// RabbitMQ applies a change at once, so even a quiet command says that this has not happened. It succeeds, because
/// Ansible passes `--online` by default.
fn warn_of_restart(before: Option<&[String]>, after: &[String]) {
    // Without the file, the keys of `rabbitmq.conf` have decided.
    let changes = |name| {
        before.is_none_or(|before| plugins::is_enabled(before, name) != plugins::is_enabled(after, name))
    };
    if BUILT_IN.iter().any(|(name, setting)| setting.is_some() && changes(name)) {
        cli::warn(format_args!(
            "warning: restart the broker to apply this change; until then it opens and closes no port for it"
        ));
    }
}

fn carry_out(command: Command, path: &Path, quiet: bool) -> Result<String, String> {
    let listed = plugins::read(path).map_err(|error| error.to_string())?;
    let file = File { path, exists: listed.is_some(), listed: listed.unwrap_or_default() };
    let (listed, built_in) = (file.listed.iter().cloned(), BUILT_IN.iter().map(|(name, _)| *name));
    if let Command::Enable(Chosen { names, .. }) | Command::Set { names } | Command::IsEnabled { names } =
        &command
        && let Some(name) = names.iter().find(|name| built_in.clone().all(|known| known != name.as_str()))
    {
        return Err(format!("Plugin {name} is not in this build of Posthouse, which loads no plugins"));
    }
    let said = |text: String| if quiet { String::new() } else { text };
    let sentences = match command {
        Command::Enable(Chosen { all: true, .. }) => {
            file.write(listed.chain(built_in.map(str::to_owned)).collect())
        }
        Command::Enable(Chosen { names, .. }) => file.write(listed.chain(names).collect()),
        Command::Disable(Chosen { names, all }) => {
            // As in RabbitMQ, a plugin goes with the one that it needs.
            let goes =
                |plugin: &String| all || names.iter().any(|name| plugins::is_enabled(from_ref(plugin), name));
            file.write(listed.filter(|plugin| !goes(plugin)).collect())
        }
        Command::Set { names } => file.write(names.into_iter().collect()),
        Command::IsEnabled { names } => match names.iter().find(|name| !file.lets_run(name)) {
            Some(name) => Err(format!("Plugin {name} is not enabled")),
            None => Ok(names.iter().map(|name| format!("Plugin {name} is enabled\n")).collect()),
        },
        Command::List { pattern, minimal, enabled, implicitly_enabled } => {
            let heading = said(format!("Listing plugins with pattern \"{pattern}\" ...\n"));
            let marks = match (implicitly_enabled, enabled) {
                (true, _) => "Ee",
                (false, true) => "E",
                (false, false) => "Ee ",
            };
            return Ok(heading + &file.list(&Pattern::new(&pattern)?, marks, minimal));
        }
    };
    sentences.map(said)
}

/// The directory in which the broker looks for `enabled_plugins`.
fn directory() -> PathBuf {
    if let Some(image) = Image::detect() {
        return image.config_directory();
    }
    let file = std::env::var_os("RABBITMQ_CONFIG_FILE").map(PathBuf::from);
    file.and_then(|file| Some(file.parent()?.to_owned())).unwrap_or_else(|| CONFIG_DIRECTORY.into())
}

/// `enabled_plugins`, as it was read.
struct File<'a> {
    path: &'a Path,
    exists: bool,
    /// It may have plugins that do not exist here.
    listed: Vec<String>,
}

impl File<'_> {
    /// Whether nothing in the file holds a built-in plugin back.
    fn lets_run(&self, name: &str) -> bool {
        !self.exists || BUILT_IN.contains(&(name, None)) || plugins::is_enabled(&self.listed, name)
    }

    /// Replaces its plugins, and says what that changes.
    fn write(&self, wanted: BTreeSet<String>) -> Result<String, String> {
        if self.exists && wanted == self.listed.iter().cloned().collect() {
            return Ok("Plugin configuration unchanged.\n".to_owned());
        }
        let wanted = Vec::from_iter(wanted);
        let made = self.path.parent().map_or(Ok(()), std::fs::create_dir_all);
        let written = made.and_then(|()| std::fs::write(self.path, plugins::text_of(&wanted)));
        written.map_err(|error| format!("cannot write {}: {error}", self.path.display()))?;
        let mut text = format!("The following plugins have been configured:\n  {}\n", wanted.join("\n  "));
        for (name, setting) in BUILT_IN {
            let changes = plugins::is_enabled(&self.listed, name) != plugins::is_enabled(&wanted, name);
            if let Some(setting) = setting.filter(|_| changes) {
                text +=
                    &format!("{name} changes {setting} when the broker next starts with rabbitmq.conf.\n");
            }
        }
        if !self.exists {
            text += "Plugins that are not in this new file no longer listen for other machines, whatever keys they \
                     have.\n";
        }
        Ok(text)
    }

    /// Lists the built-in plugins that match and have one of these marks.
    fn list(&self, pattern: &Pattern, marks: &str, is_minimal: bool) -> String {
        let mark = |name: &str| match self.listed.iter().any(|listed| listed == name) {
            true => 'E',
            false if plugins::is_enabled(&self.listed, name) => 'e',
            false => ' ',
        };
        let line = |name: &str| match is_minimal {
            true => format!("{name}\n"),
            false => {
                let state = if self.lets_run(name) { '*' } else { ' ' };
                format!("[{}{state}] {name:33} {COMPATIBLE_VERSION}\n", mark(name))
            }
        };
        let all = BUILT_IN.iter().map(|(name, _)| *name);
        all.filter(|name| pattern.matches(name) == Ok(true) && marks.contains(mark(name))).map(line).collect()
    }
}
