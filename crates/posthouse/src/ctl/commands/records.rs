//! The records of topics.

use std::io::{ErrorKind, IsTerminal, Write};
use std::time::Duration;

use posthouse_admin::messages::browse::COUNT_MAX;
use posthouse_admin::records::COUNT_DEFAULT;
use serde_json::{Value, json};

use super::{Answer, Command, CtlOption, DONE, OptionKind, Rest, text};
use crate::ctl::client::{self, CtlError, Target};
use crate::ctl::command_line::{Formatter, Request};
use crate::ctl::{steps, table};
use crate::output::meter::Meter;
use crate::output::one_line::json_line;

/// The pause after a step that has found nothing new.
const PAUSE: Duration = Duration::from_millis(500);

const fn number(name: &'static str) -> CtlOption {
    CtlOption { name, kind: OptionKind::Number, default: None }
}

/// In the order of `help`.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "browse_topic",
        positional: &["name"],
        vhost: true,
        options: &[
            text("from"),
            number("partition"),
            number("count"),
            text("key"),
            text("value"),
            text("header"),
        ],
        flags: &["uncommitted", "follow"],
        rest: Rest::Columns,
        answer: Answer::Rows {
            title: "",
            shown: &["partition", "offset", "timestamp", "key", "value", "notes"],
            columns: &["partition", "offset", "timestamp", "key", "value", "headers", "notes"],
        },
        about: "show, search or follow the records of a topic, the newest first",
        details: "--from reads forwards from oldest, end, an offset, a time such as 2027-01-31T14:30:00Z, or an age \
                  such as 15m. --key is a whole key, --value a part of a value, and --header NAME or NAME=VALUE. \
                  Without --count or --follow, 50 records are shown.",
        ..DONE
    },
    Command {
        name: "send_record",
        positional: &["name", "value"],
        vhost: true,
        options: &[
            text("key"),
            number("partition"),
            CtlOption { name: "header", kind: OptionKind::Pairs, default: None },
            text("schema"),
            text("encoding"),
        ],
        flags: &["tombstone"],
        rest: Rest::File,
        answer: Answer::Done("Sent a record to partition {partition} of topic '{name}', at offset {offset}"),
        about: "send a record to a topic",
        details: "The key chooses the partition as in Kafka's Java client. --schema encodes VALUE with the schema of \
                  that id, or with the latest of the subject NAME-value. With --encoding base64, the key and VALUE \
                  are Base64. --tombstone takes the place of VALUE.",
        by_ctl: Some(send),
        ..DONE
    },
];

/// Returns the arguments for the broker, with all but the topic's in one object.
fn arguments(request: &Request, object: &str) -> Result<Value, CtlError> {
    let mut fields = request.args.clone();
    if let Some(partition) = fields.get("partition").filter(|partition| !partition.is_u64()) {
        return Err(CtlError::Usage(format!("--partition: expected a number from 0, got {partition}")));
    }
    if fields.get("header").is_some_and(Value::is_object) {
        let headers = fields.remove("header");
        fields.insert("headers".to_owned(), headers.into());
    }
    fields.remove("vhost");
    Ok(json!({"vhost": request.vhost(), "name": fields.remove("name"), object: fields}))
}

fn send(request: &Request, broker: &Target) -> Result<Value, CtlError> {
    client::ask(broker, "send_record", arguments(request, "record")?, &[])
}

/// Prints the records of each step at once, so that Ctrl-C loses none that were found.
pub(in crate::ctl) fn browse_topic(request: &Request, broker: &Target) -> Result<(), CtlError> {
    let unasked = if request.args.contains_key("follow") { u64::MAX } else { COUNT_DEFAULT as u64 };
    let wanted = steps::number(request, "count")?.unwrap_or(unasked);
    let (mut args, mut shown, mut examined) = (arguments(request, "query")?, 0, 0);
    loop {
        args["query"]["count"] = (wanted - shown).min(COUNT_MAX as u64).into();
        let step = client::ask(broker, "browse_topic", args.clone(), &[]);
        Meter::erase();
        let mut step = step?;
        let rows: Vec<_> = step["records"].as_array().into_iter().flatten().map(row).collect();
        let has_head = request.headers && shown == 0 && !rows.is_empty();
        shown += rows.len() as u64;
        match std::io::stdout().write_all(lines(request, &rows.into(), has_head).as_bytes()) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            written => written.map_err(|error| CtlError::State(format!("stdout: {error}")))?,
        }
        if shown >= wanted || step["cursor"].is_null() {
            return Ok(());
        }
        args["query"]["cursor"] = step["cursor"].take();
        if step["examined"] == 0 && step["remaining"] == 0 {
            std::thread::sleep(PAUSE);
        }
        examined += step["examined"].as_u64().unwrap_or(0);
        if let Some(remaining @ 1..) = step["remaining"].as_u64().filter(|_| std::io::stderr().is_terminal())
        {
            let all = examined + remaining;
            let _ = write!(std::io::stderr(), "{} % of {all} offsets; Ctrl-C cancels ", 100 * examined / all);
        }
    }
}

fn lines(request: &Request, rows: &Value, has_head: bool) -> String {
    let columns = &request.columns;
    match request.formatter {
        Formatter::Json => {
            let rows = table::selected(columns, rows);
            rows.as_array().into_iter().flatten().map(json_line).collect()
        }
        Formatter::Table if request.is_csv => table::csv(columns, rows, has_head),
        Formatter::Table => table::table(columns, rows, has_head, std::io::stdout().is_terminal()),
    }
}

/// Reduces the key, the value and the headers of a record to texts. The column `notes` has what those leave out.
fn row(record: &Value) -> Value {
    let mut notes =
        Vec::from_iter(record["state"].as_str().filter(|it| *it != "committed").map(str::to_owned));
    notes.extend(record["value"].is_null().then(|| "tombstone".to_owned()));
    let mut text_of = |part: &str, datum: &Value| {
        let is_decoded = datum["decoded"].is_string();
        notes.extend(datum["error"].as_str().map(|why| format!("{part} cannot be decoded: {why}")));
        notes.extend((!is_decoded && datum["encoding"] == "base64").then(|| format!("{part} in base64")));
        notes.extend((datum["truncated"] == true).then(|| format!("{part} truncated")));
        datum[if is_decoded { "decoded" } else { "text" }].clone()
    };
    let mut row = record.clone();
    (row["key"], row["value"]) = (text_of("key", &record["key"]), text_of("value", &record["value"]));
    for header in row["headers"].as_array_mut().into_iter().flatten() {
        *header = json!([header["name"], text_of(&format!("header {}", header["name"]), &header["value"])]);
    }
    row["notes"] = notes.join("; ").into();
    row
}
