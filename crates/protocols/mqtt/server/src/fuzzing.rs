//! Entry points for `crates/fuzz` to what the broker reads in MQTT's topics and properties.

use std::hint::black_box;

use posthouse_model::message::props::HeaderView;
use posthouse_mqtt::packet::Kind;
use posthouse_mqtt::property::Properties;

use super::headers::received::Reader;
use super::headers::{About, Headers};
use super::session::named_queues::NamedQueue;
use super::session::publish::read_delay;

/// Reads the prefixes of a topic that mean something to the broker.
pub fn topic(text: &str) {
    assert!(read_delay(text).ok().is_none_or(|(topic, _)| text.ends_with(topic)));
    black_box(NamedQueue::read(text).is_ok());
}

/// Reads the input as the properties of a PUBLISH, and as a content header. Each gives a valid one of the other kind.
pub fn properties(input: &[u8]) {
    let deliver = |header: &[u8]| {
        let mut reader = Reader::default();
        let delivered = Properties::parse(&reader.read(header, "client").properties, Kind::Publish);
        assert!(delivered.is_ok(), "{delivered:?}");
    };
    deliver(input);
    if let Ok(properties) = Properties::parse(input, Kind::Publish) {
        let mut headers = Headers::new("client".into());
        let header = headers.encode("topic", About::default(), properties, 0);
        assert!(HeaderView::parse(header).is_ok_and(|header| header.check_headers().is_ok()));
        deliver(header);
    }
}
