//! The subjects of the schema registry.

use serde_json::Value;

use super::{Answer, Command, DONE, Rest, text};
use crate::ctl::client::{self, CtlError, Target};
use crate::ctl::command_line::{Formatter, Request};
use crate::output::one_line::escaped;

const VERSION_COLUMNS: &[&str] = &["version", "id", "type", "deleted", "bytes", "references"];

/// In the order of `help`.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "list_subjects",
        vhost: true,
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing subjects for vhost \"{vhost}\" ...",
            shown: &["name", "type", "versions", "latest_version", "latest_id", "compatibility"],
            columns: &[
                "vhost",
                "name",
                "type",
                "topic",
                "versions",
                "latest_version",
                "latest_id",
                "compatibility",
                "mode",
                "deleted",
                "rule",
            ],
        },
        about: "subjects of the schema registry, with their latest versions",
        ..DONE
    },
    Command {
        name: "list_subject_versions",
        positional: &["name"],
        vhost: true,
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing versions of subject \"{name}\" ...",
            shown: VERSION_COLUMNS,
            columns: VERSION_COLUMNS,
        },
        about: "the versions of a subject, including soft-deleted ones",
        ..DONE
    },
    Command {
        name: "show_subject",
        positional: &["name"],
        vhost: true,
        options: &[text("version")],
        answer: Answer::Text,
        about: "print the schema of a subject's latest version, or of --version",
        by_ctl: Some(|request, broker| ask(request, broker, schema_lines)),
        ..DONE
    },
    Command {
        name: "diff_subject",
        positional: &["name"],
        vhost: true,
        options: &[text("from"), text("to")],
        answer: Answer::Text,
        about: "compare two versions of a subject",
        details: "--to is the latest version unless given, and --from the version before --to.",
        by_ctl: Some(|request, broker| ask(request, broker, difference_lines)),
        ..DONE
    },
];

/// Producers write the schemas, so control characters are escaped for the terminal. Tabs stay.
fn ask(request: &Request, broker: &Target, lines: fn(&Value) -> Vec<String>) -> Result<Value, CtlError> {
    let answer = client::ask(broker, request.command.name, request.args.clone().into(), &[])?;
    let harmless = |line: &String| Vec::from_iter(line.split('\t').map(escaped)).join("\t");
    let is_table = matches!(request.formatter, Formatter::Table);
    Ok(if is_table { Vec::from_iter(lines(&answer).iter().map(harmless)).join("\n").into() } else { answer })
}

fn schema_lines(version: &Value) -> Vec<String> {
    version["schema"].as_str().unwrap_or_default().lines().map(str::to_owned).collect()
}

fn difference_lines(answer: &Value) -> Vec<String> {
    let (from, to) = (&answer["from"], &answer["to"]);
    let mut lines = Vec::from_iter(from.as_u64().map(|from| format!("--- version {from}")));
    lines.push(format!("+++ version {to}"));
    for line in answer["lines"].as_array().into_iter().flatten() {
        let mark = match line["change"].as_str() {
            Some("added") => '+',
            Some("removed") => '-',
            _ => ' ',
        };
        lines.push(format!("{mark}{}", line["text"].as_str().unwrap_or_default()));
    }
    for (problem, reader, writer) in [("backward_problem", to, from), ("forward_problem", from, to)] {
        lines.extend(from.is_number().then(|| match answer[problem].as_str() {
            Some(why) => format!("Version {reader} cannot read the data of version {writer}: {why}"),
            None => format!("Version {reader} can read the data of version {writer}."),
        }));
    }
    lines
}
