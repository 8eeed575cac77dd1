//! Entry points for `crates/fuzz`. Each takes any input, and panics only if a parser breaks a rule.

use std::hint::black_box;

use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::props::HeaderView;
use posthouse_node::actions::messages::filter::MessageFilter;
use posthouse_node::fuzzing as node;
use posthouse_schema::catalog::Catalog;
use posthouse_schema::definition::Format;
use posthouse_schema::registry::records::Content;
use posthouse_schema::registry::registering::Wanted;

pub use crate::definitions::fuzz as definitions;
use crate::messages::lines::{self, Message};
use crate::messages::scheduled;

/// Reads a `traceparent`, the times and the identifier of a scheduled message, an operator's time and a cursor.
pub fn identifiers(text: &str) {
    node::traceparent(text);
    node::recurrence(text);
    black_box(crate::topics::offsets::Position::parse(text, 1 << 40).is_ok());
    black_box(crate::moments::parse(text, 0).is_ok());
    #[cfg(feature = "kafka")]
    black_box(crate::records::cursor::parse(text));
    black_box(scheduled::parse_id(text).is_ok());
}

/// Registers the first line as a schema of each format, and compares it with itself. The rest is a payload for it.
pub fn registered_schema(input: &[u8]) {
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    let (source, payload) =
        (String::from_utf8_lossy(parts.next().unwrap_or_default()), parts.next().unwrap_or_default());
    for format in [Format::Avro, Format::Json, Format::Protobuf] {
        let (mut catalog, content) =
            (Catalog::default(), Content { format, source: source.to_string(), references: Vec::new() });
        let Ok(schema) = catalog.registry().candidate(content, false) else { continue };
        let Ok(((id, _), writes)) = catalog.registry().register("s", &schema, Wanted::default(), 1) else {
            continue;
        };
        writes.iter().for_each(|(name, value)| catalog.change_registry(name, value.as_ref()));
        black_box(catalog.registry().incompatibility("s", &schema, None).is_ok());
        black_box(catalog.registry().show(id, payload).is_ok());
        black_box(catalog.registry().encode(id, &String::from_utf8_lossy(payload)).is_ok());
        black_box(catalog.registry().differences(Some(id), id).is_ok());
    }
}

/// Reads a filter, and tries it on the message in the second line.
pub fn filter(text: &str) {
    let (filter, line) = text.split_once('\n').unwrap_or((text, ""));
    if let (Ok(filter), Ok(message)) = (MessageFilter::parse(filter), lines::read(line.as_bytes())) {
        black_box(stored(&message).records().any(|record| filter.matches(&record)));
    }
}

/// Reads a line of messages. Each has a valid header, and is the same after an export and an import.
pub fn message_line(input: &[u8]) {
    for mut message in lines::split(input).filter_map(|line| lines::read(line).ok()) {
        assert!(HeaderView::parse(&message.header).is_ok_and(|header| header.check_headers().is_ok()));
        let mut line = Vec::new();
        stored(&message).records().for_each(|record| lines::write(&record, &mut line));
        message.routing_key.get_or_insert_default();
        assert_eq!(lines::read(&line), Ok(message));
    }
}

fn stored(Message { exchange, routing_key, header, body }: &Message) -> std::sync::Arc<Chunk> {
    node::stored(exchange, routing_key.as_deref().unwrap_or_default(), header, body)
}
