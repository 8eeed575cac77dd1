//! The texts of `posthouse ctl help`, and the errors for unknown commands.

use std::fmt::Write;

use super::commands::{self, Answer, Command, SUBJECTS};
use posthouse_control::remote::table::{self, Reach};
use posthouse_model::text::nearest::nearest;

/// Commands of rabbitmqctl, 3.10 to 4.3, that this broker does not have.
const NOT_YET: &[&str] = &[
    "activate_free_disk_space_monitoring",
    "autocomplete",
    "cancel_sync_queue",
    "change_cluster_node_type",
    "check_if_any_deprecated_features_are_used",
    "deactivate_free_disk_space_monitoring",
    "decode",
    "decrypt_conf_value",
    "encode",
    "encrypt_conf_value",
    "environment",
    "eval_file",
    "exec",
    "force_boot",
    "force_gc",
    "force_reset",
    "has_reached_target_cluster_size",
    "hipe_compile",
    "list_channel_interceptors",
    "list_ciphers",
    "list_deprecated_features",
    "list_hashes",
    "list_node_auth_attempt_stats",
    "list_unresponsive_queues",
    "reconcile_vhosts",
    "remove_classic_queue_mirroring_from_policies",
    "rename_cluster_node",
    "reset_stats_db",
    "restart_vhost",
    "resume_listeners",
    "rotate_logs",
    "schema_info",
    "set_channel_interceptor_priorities",
    "suspend_listeners",
    "sync_queue",
    "update_cluster_nodes",
];

/// The options of all commands: their names, their value, and what they are for.
pub(super) const OPTIONS: [(&str, &str, &str); 14] = [
    ("--data-dir", "DIR", "data directory of the broker (default: as for serve)"),
    ("--config", "FILE", "configuration file of the broker, which says where both are"),
    ("--control-socket", "PATH", "control socket of the broker, when it is elsewhere"),
    ("--context", "NAME", "a remote broker that \"posthouse context add\" has saved"),
    ("--url", "URL", "the HTTP API of a remote broker: https://USER@HOST:PORT"),
    ("--ca-file", "FILE", "authorities that may have signed the remote broker's certificate"),
    ("--cert-file", "FILE", "client certificate for the remote broker"),
    ("--key-file", "FILE", "private key of --cert-file"),
    ("--columns", "A,B,..", "columns of a table, instead of naming them as arguments"),
    ("--formatter", "NAME", "table, json or csv"),
    ("-q, --quiet", "", "no sentences, tables and errors only"),
    ("-s, --silent", "", "as --quiet, and no column names"),
    ("-t, --timeout", "SECONDS", "how long the broker may take"),
    ("-n, --node", "NODE", "the node of the cluster that runs the command"),
];

/// The width of the names of commands in the overview. The few longer ones push their texts aside.
const NAME_WIDTH: usize = 33;

/// Lists all commands, one line each, and the common options.
pub(super) fn overview() -> String {
    let mut text =
        String::from("posthouse ctl [OPTIONS] COMMAND [ARGUMENTS]\nposthouse ctl help COMMAND\n\n");
    for (title, commands) in SUBJECTS {
        text += &format!("{title}:\n");
        for Command { name, about, .. } in *commands {
            text += &format!("  {name:NAME_WIDTH$}  {about}\n");
        }
        text.push('\n');
    }
    text += "Options, before or after the command:\n";
    text.extend(OPTIONS.map(|(names, value, about)| format!("  {:24}{about}\n", format!("{names} {value}"))));
    text
}

/// Returns the help page of one command.
pub(super) fn of(command: &Command) -> String {
    let mut text = format!("{}\n\n  {}\n", usage(command), command.about);
    if !command.details.is_empty() {
        text += &format!("  {}\n", command.details);
    }
    if command.counts_losses() {
        text += "  --dry-run lists what would be lost, and changes nothing.\n";
    }
    for option in command.options {
        if let Some(default) = option.default {
            text += &format!("  {} is {default} when it is not given.\n", option.flag());
        }
    }
    match table::reach(command.name) {
        Some(Reach::Remote { tag, .. }) => text += &format!("  A remote user needs the tag {tag}.\n"),
        Some(Reach::Local) | None => text += "  Not available with --context or --url.\n",
        Some(Reach::Composed) => {}
    }
    let examples = crate::examples::of(&format!("ctl {}", command.name));
    if !examples.is_empty() {
        text += &format!("\n{examples}");
    }
    if let Answer::Rows { shown, columns, .. } = command.answer {
        let (shown, columns) = (shown.join(", "), columns.join(", "));
        // Writing to a string cannot fail.
        let _ = write!(text, "\nColumns: {columns}\nShown unless others are named: {shown}\n");
    }
    text
}

/// Returns the usage line of a command.
pub(super) fn usage(command: &Command) -> String {
    format!("usage: posthouse ctl {}", command.usage())
}

/// Returns the error for an unknown command.
pub(super) fn unknown(name: &str) -> String {
    if NOT_YET.contains(&name) {
        return format!("command {name:?} is not supported yet, \"posthouse ctl help\" lists those that are");
    }
    match nearest(name, commands::all().map(|command| command.name)) {
        // Up to a third of the letters may be misspelt.
        Some((meant, slips)) if slips <= name.len() / 3 => {
            format!("there is no command {name:?}, the nearest is {meant}")
        }
        _ => format!("there is no command {name:?}, \"posthouse ctl help\" lists all"),
    }
}
