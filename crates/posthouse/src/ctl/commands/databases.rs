//! Databases for queues and outboxes.

use posthouse_database::schema::Dialect;
use serde_json::{Value, json};

use super::{Answer, Command, DONE, Rest};
use crate::ctl::client::{self, CtlError, Target};
use crate::ctl::command_line::Request;

/// In the order of `help`.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "list_databases",
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "Listing databases ...",
            shown: &["name", "type", "state", "owner", "queues", "outbox_lag_ms", "problem"],
            columns: &[
                "name",
                "type",
                "url",
                "vhost",
                "state",
                "owner",
                "problem",
                "down_since",
                "queues",
                "commit_lag_ms",
                "outbox_lag_ms",
                "outbox_held_keys",
                "outbox_published",
                "outbox_rejected",
                "rejected_at",
                "commits",
            ],
        },
        about: "databases, with their state, their owner and the lag of their outbox",
        ..DONE
    },
    Command {
        name: "database_schema",
        rest: Rest::List("database"),
        answer: Answer::Text,
        about: "print the SQL that creates the broker's tables in a database",
        details: "Name postgres, which is the default, or sqlite, or a database of the running broker. The broker \
                  creates the tables itself if it may.",
        by_ctl: Some(schema),
        ..DONE
    },
];

fn schema(request: &Request, broker: &Target) -> Result<Value, CtlError> {
    let words = request.args.get("database").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let name = match words {
        [] => Dialect::Postgres.name(),
        [name] => name.as_str().unwrap_or_default(),
        _ => return Err(CtlError::Usage(format!("database_schema: expected one name, got {}", words.len()))),
    };
    let dialect = match Dialect::named(name) {
        Some(dialect) => Some(dialect),
        None if name == posthouse_vhosts::database::DEFAULT => Some(Dialect::Sqlite),
        None => {
            let rows = client::ask(broker, "list_databases", json!({}), &[])?;
            let row = rows.as_array().into_iter().flatten().find(|row| row["name"] == name);
            row.and_then(|row| Dialect::named(row["type"].as_str()?))
        }
    };
    let unknown =
        || CtlError::Usage(format!("database_schema: expected postgres, sqlite or a database, got {name:?}"));
    Ok(dialect.ok_or_else(unknown)?.schema().trim_end().into())
}
