//! Entry points for `crates/fuzz`. Each takes any input, and panics only if a parser breaks a rule.

use std::hint::black_box;

use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::props::HeaderView;
use posthouse_node::actions::messages::filter::MessageFilter;
use posthouse_node::fuzzing as node;

pub use crate::definitions::fuzz as definitions;
use crate::messages::lines::{self, Message};
use crate::messages::scheduled;

/// Reads a `traceparent`, and the identifier of a scheduled message.
pub fn identifiers(text: &str) {
    node::traceparent(text);
    black_box(scheduled::parse_id(text).is_ok());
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
