//! Prints tables as release 0.3 did if the broker expects that release's programs, because scripts parse them.

use posthouse_model::compatibility::{Compatibility, PARAMETER};

use super::Manner;
use super::client::Target;
use super::command_line::Request;
use super::commands::Answer;
use super::procedures::ask;

/// The columns of replicas that are shown by default since release 0.4.
const NEWER_COLUMNS: [&str; 2] = ["catching_up", "bytes_behind"];

/// Changes how the answer to a request is shown. The broker is asked only if the releases can differ.
pub(super) fn adapt_table(request: &mut Request, broker: &Target) {
    // No script for release 0.3 reaches a remote broker.
    if request.api.is_some() {
        return;
    }
    let has_newer_columns =
        request.has_default_columns && matches!(request.command.name, "list_replicas" | "quorum_status");
    let has_newer_cells =
        request.manner == Manner::RabbitMq && matches!(request.command.answer, Answer::Rows { .. });
    if (has_newer_columns || has_newer_cells) && choice_of(broker) == Some(Compatibility::V0_3) {
        request.manner = Manner::Own;
        if has_newer_columns {
            request.columns.retain(|column| !NEWER_COLUMNS.contains(&column.as_str()));
        }
    }
}

fn choice_of(broker: &Target) -> Option<Compatibility> {
    let rows = ask(broker, "list_global_parameters").ok()?;
    let row = rows.as_array()?.iter().find(|row| row["name"] == PARAMETER)?;
    Compatibility::read(&serde_json::from_str(row["value"].as_str()?).ok()?).ok()
}
