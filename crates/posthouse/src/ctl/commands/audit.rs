//! The audit log.

use posthouse_audit::search::{COUNT_DEFAULT, COUNT_MAX};
use posthouse_model::text::json::object_of;
use serde_json::Value;

use super::{Answer, Command, CtlOption, DONE, OptionKind, Rest, text};
use crate::ctl::client::{self, CtlError, Target};
use crate::ctl::command_line::Request;

/// In the order of `help`.
pub(super) const COMMANDS: &[Command] = &[Command {
    name: "list_audit",
    rest: Rest::Columns,
    options: &[
        text("user"),
        text("action"),
        text("in_vhost"),
        text("object"),
        text("outcome"),
        text("interface"),
        text("address"),
        text("of_node"),
        text("since"),
        text("until"),
        CtlOption { name: "count", kind: OptionKind::Number, default: None },
    ],
    answer: Answer::Rows {
        title: "Listing audit records ...",
        shown: &["time", "node", "user", "address", "action", "vhost", "object", "outcome", "count"],
        columns: &[
            "time",
            "node",
            "number",
            "interface",
            "user",
            "address",
            "action",
            "vhost",
            "object",
            "details",
            "outcome",
            "reason",
            "intent",
            "count",
        ],
    },
    about: "records of the audit logs of all nodes, the latest first",
    details: "--action and --object match a part of the text. --since and --until take a time in UTC, such as \
              2026-01-31 or 2026-01-31T14:30:00Z. Without --count, 100 records are listed.",
    by_ctl: Some(list),
    ..DONE
}];

/// Asks for pages until it has enough records: the broker examines only so many for one request.
fn list(request: &Request, broker: &Target) -> Result<Value, CtlError> {
    // `--vhost` and `--node` mean something else to every command.
    let field = |option: &str| option.trim_start_matches("in_").trim_start_matches("of_").to_owned();
    let mut query = object_of(request.args.iter().map(|(option, value)| (field(option), value.clone())));
    let wanted = match query.get("count") {
        None => COUNT_DEFAULT,
        Some(count) => {
            count.as_u64().filter(|count| *count > 0).map(|count| count as usize).ok_or_else(|| {
                CtlError::Usage(format!("--count: expected a whole number from 1, got {count}"))
            })?
        }
    };
    let mut records = Vec::new();
    while records.len() < wanted {
        query.insert("count".to_owned(), (wanted - records.len()).min(COUNT_MAX).into());
        let page = client::ask(broker, "list_audit", Value::Object(query.clone()), &[])?;
        records.extend(page["records"].as_array().into_iter().flatten().cloned());
        let Some(next) = page["next"].as_str() else { break };
        query.insert("after".to_owned(), next.into());
    }
    Ok(records.into())
}
