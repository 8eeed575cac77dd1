//! Tables: a tab between columns and no other white space, for scripts; padded with spaces on a terminal.

use posthouse_model::text::json::object_of;
use serde_json::Value;

use crate::output::one_line::escaped;

/// Returns the value in a column.
fn in_column<'a>(row: &'a Value, column: &str) -> &'a Value {
    debug_assert!(row.get(column).is_some(), "the broker's rows have no {column}: {row}");
    &row[column]
}

/// Returns the rows with these columns only.
pub(crate) fn selected(columns: &[String], rows: &Value) -> Value {
    let select = |row: &Value| {
        let fields = columns.iter().map(|column| (column.clone(), in_column(row, column).clone()));
        Value::Object(object_of(fields))
    };
    rows.as_array().into_iter().flatten().map(select).collect()
}

/// Formats a table of these columns. `aligned` pads every column but the last to its widest cell.
pub(crate) fn table(columns: &[String], rows: &Value, headers: bool, aligned: bool) -> String {
    let rows = rows.as_array().map(Vec::as_slice).unwrap_or_default();
    let cells = |row: &Value| columns.iter().map(|column| cell(in_column(row, column))).collect::<Vec<_>>();
    // Without rows there are no column names, as in rabbitmqctl.
    let head = (headers && !rows.is_empty()).then(|| columns.to_vec());
    let lines: Vec<Vec<String>> = head.into_iter().chain(rows.iter().map(cells)).collect();
    let mut widths = vec![0; columns.len()];
    if aligned {
        for line in &lines {
            for (width, cell) in widths.iter_mut().zip(line) {
                *width = cell.chars().count().max(*width);
            }
        }
        widths.pop();
        widths.push(0);
    }
    let mut text = String::new();
    for line in &lines {
        let padded: Vec<String> =
            line.iter().zip(&widths).map(|(cell, &width)| format!("{cell:width$}")).collect();
        text += &padded.join("\t");
        text.push('\n');
    }
    text
}

/// Formats one `name: value` per line, for the names that the answer has.
pub(crate) fn facts(names: &[&str], of: &Value) -> String {
    let lines = names.iter().filter_map(|name| Some(format!("{name}: {}\n", cell(of.get(*name)?))));
    lines.collect()
}

/// Returns the text of a cell, with control characters escaped, so that a name cannot forge rows.
pub(crate) fn cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => escaped(text),
        Value::Array(values) => {
            let inner: Vec<String> = values.iter().map(cell).collect();
            format!("[{}]", inner.join(", "))
        }
        Value::Object(fields) => {
            let inner: Vec<String> =
                fields.iter().map(|(name, value)| format!("{{{},{}}}", escaped(name), cell(value))).collect();
            format!("[{}]", inner.join(","))
        }
        other => other.to_string(),
    }
}

/// Formats a table as CSV (RFC 4180), with every cell in quotes.
pub(crate) fn csv(columns: &[String], rows: &Value, headers: bool) -> String {
    let quote = |value: &Value| {
        let text = cell(value);
        // A spreadsheet would run a name such as `=1+1` as a formula. The apostrophe is its mark for text.
        let is_formula = !value.is_number() && text.trim_start().starts_with(['=', '+', '-', '@']);
        format!("\"{}{}\"", if is_formula { "'" } else { "" }, text.replace('"', "\"\""))
    };
    let head = headers.then(|| columns.iter().map(|column| format!("\"{column}\"")).collect::<Vec<_>>());
    let cells = |row| columns.iter().map(|column| quote(in_column(row, column))).collect();
    let lines = head.into_iter().chain(rows.as_array().into_iter().flatten().map(cells));
    lines.map(|cells| cells.join(",") + "\r\n").collect()
}
