//! The types of answers, from `answers.txt`, `schemas.txt` and the tables that write counts.
//!
//! A build without the console leaves both files out, and its document names no fields of answers.

use crate::api::status::nodes::MEMORY_KINDS;
use crate::http::route::{Content, Route};
use crate::measures::{self, Measure};
use crate::process;

/// Whether this build has the schemas.
pub(super) const ARE_INCLUDED: bool = cfg!(feature = "console");

const ANSWERS: &str = if ARE_INCLUDED { include_str!("answers.txt") } else { "" };
const SCHEMAS: &str = if ARE_INCLUDED { include_str!("schemas.txt") } else { "" };

/// A named type of object.
pub(super) struct Schema {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    pub(super) fields: Vec<Property>,
}

/// A field of a schema.
#[derive(Clone)]
pub(super) struct Property {
    pub(super) name: String,
    /// Its type, as `schemas.txt` writes it.
    pub(super) holds: &'static str,
    pub(super) about: &'static str,
}

/// The outermost part of a type.
pub(super) enum Shape<'a> {
    Nullable(&'a str),
    List(&'a str),
    Map(&'a str),
    /// The name of a schema.
    Named(&'a str),
    /// A type of JSON Schema.
    Plain(&'a str),
    Any,
}

impl<'a> Shape<'a> {
    pub(super) fn of(holds: &'a str) -> Self {
        let within = |open, close| holds.strip_prefix(open)?.strip_suffix(close);
        let outer = holds.strip_suffix('?').map(Self::Nullable);
        let outer = outer.or(within('[', ']').map(Self::List)).or(within('{', '}').map(Self::Map));
        outer.unwrap_or(match holds {
            "any" => Self::Any,
            "string" | "integer" | "number" | "boolean" | "object" => Self::Plain(holds),
            name => Self::Named(name),
        })
    }
}

fn lines(text: &'static str) -> impl Iterator<Item = &'static str> {
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Returns the type, the method and the path of each entry of `answers.txt`.
fn answers() -> impl Iterator<Item = [&'static str; 3]> {
    lines(ANSWERS).flat_map(|line| {
        let mut words = line.split_whitespace();
        let [holds, method] = [(); 2].map(|()| words.next().unwrap_or_default());
        words.map(move |path| [holds, method, path])
    })
}

fn is_for(route: &Route, [_, method, path]: [&str; 3]) -> bool {
    let is_json = matches!(route.gives, Content::Document | Content::Object | Content::List);
    let has_path = path.strip_suffix('*').map_or(route.path == path, |start| route.path.starts_with(start));
    is_json && has_path && route.verb.method() == method
}

/// Returns the type of a route's JSON answer, or of its rows if it is a [`Content::List`].
pub(super) fn answer_of(route: &Route) -> Option<&'static str> {
    answers().find(|answer| is_for(route, *answer)).map(|[holds, ..]| holds)
}

/// Returns all schemas.
pub(super) fn all() -> Vec<Schema> {
    let mut schemas: Vec<Schema> = Vec::new();
    for line in lines(SCHEMAS) {
        if !line.starts_with(' ') {
            let (name, about) = line.split_once(": ").unwrap_or((line, ""));
            schemas.push(Schema { name, about, fields: Vec::new() });
        } else if let Some((schema, earlier)) = schemas.split_last_mut() {
            schema.fields.extend(fields(line.trim_start(), earlier));
        }
    }
    schemas
}

/// Returns the fields that a line stands for.
fn fields(line: &'static str, earlier: &[Schema]) -> Vec<Property> {
    if let Some(name) = line.strip_prefix("+ ") {
        let schema = earlier.iter().find(|schema| schema.name == name);
        return schema.map_or_else(|| table(name), |schema| schema.fields.clone());
    }
    let mut columns = line.split("  ").map(str::trim).filter(|column| !column.is_empty());
    let [names, holds, about] = [(); 3].map(|()| columns.next().unwrap_or_default());
    names.split(", ").map(|name| Property { name: name.to_owned(), holds, about }).collect()
}

/// Returns the fields that are written from the table with this name.
fn table(name: &str) -> Vec<Property> {
    match name {
        "LENGTHS" => counts(measures::LENGTHS),
        "EVENTS" => counts(measures::EVENTS),
        "PUBLISHING" => counts(measures::PUBLISHING),
        "ROUTING" => counts(measures::ROUTING),
        "CHANNEL" => counts(measures::CHANNEL),
        "QUEUE_CHURN" => counts(measures::QUEUE_CHURN),
        "CHURN" => counts(measures::CHURN),
        "TRAFFIC" => counts(measures::TRAFFIC),
        "LOG" => counts(measures::LOG),
        "PROCESS" => counts(process::MEASURES),
        "MEMORY_KINDS" => MEMORY_KINDS.map(|kind| property(kind.to_owned(), "integer")).into(),
        _ => Vec::new(),
    }
}

/// Returns the fields that [`measures::put`] writes.
fn counts<C>(measures: &[Measure<C>]) -> Vec<Property> {
    let counts = measures.iter().map(|(name, _)| property((*name).to_owned(), "integer"));
    let details = measures.iter().map(|(name, _)| property(format!("{name}_details"), "Details"));
    counts.chain(details).collect()
}

fn property(name: String, holds: &'static str) -> Property {
    Property { name, holds, about: "" }
}

#[cfg(all(test, feature = "console"))]
mod tests {
    use super::super::subjects;
    use super::*;

    #[test]
    fn every_json_route_has_one_type_and_every_entry_a_route() {
        let routes = || subjects().flat_map(|((_, routes), _)| *routes);
        for route in routes().filter(|route| !matches!(route.gives, Content::Nothing | Content::Text(_))) {
            let entries = answers().filter(|answer| is_for(route, *answer)).count();
            assert_eq!(entries, 1, "{} {} in answers.txt", route.verb.method(), route.path);
        }
        for answer in answers() {
            assert!(routes().any(|route| is_for(route, answer)), "no route for {answer:?}");
        }
    }

    #[test]
    fn every_type_is_defined() {
        let schemas = all();
        let of_fields = schemas.iter().flat_map(|schema| &schema.fields).map(|field| field.holds);
        for holds in of_fields.chain(answers().map(|[holds, ..]| holds)) {
            if let Shape::Named(name) = Shape::of(holds.trim_matches(['[', ']', '{', '}', '?'])) {
                assert!(schemas.iter().any(|schema| schema.name == name), "no schema for {holds:?}");
            }
        }
    }
}
