//! Content headers that are modified for a delivery: without the record's section, extended by the broker's headers,
//! and limited to one frame.
//!
//! A content header cannot be split over frames. When one is too long for the client, headers that the broker has added
//! are left out, the least important first, as few as possible; those of the publisher never. A header that is too long
//! by itself came from a client with larger frames: it is sent whole, as RabbitMQ does, and most clients take it.

use std::borrow::Cow;

use posthouse_amqp::frame::SLACK_BYTES;
use posthouse_amqp::messages::content;
use posthouse_model::message::headers::entries;
use posthouse_model::message::record::Record;
use posthouse_model::message::section;
use posthouse_model::queue_record::attempts::Attempts;
use posthouse_node::publish::firehose;
use posthouse_vhosts::monitoring::events;

/// The headers that dead-lettering adds, in the order in which they are left out. The first six repeat what is in
/// `x-death`, whose oldest deaths go first.
const OF_DEATHS: [&str; 7] = [
    "x-last-death-reason",
    "x-last-death-exchange",
    "x-last-death-queue",
    "x-first-death-reason",
    "x-first-death-exchange",
    "x-first-death-queue",
    "x-death",
];

/// Likewise for the broker's own messages, whose headers may hold all properties of another message.
const OF_TRACES: [&str; 3] = ["properties", "routed_queues", "routing_keys"];
const OF_EVENTS: [&str; 1] = ["arguments"];

/// The content header of a message with these earlier attempts.
#[cold]
pub(crate) fn with_attempts<'a>(record: &Record<'a>, attempts: Attempts, frame_max: u32) -> Cow<'a, [u8]> {
    let (counts, known) = attempts.headers();
    with(record, &counts[..known], frame_max)
}

/// The content header of a message of a stream.
#[cold]
pub(crate) fn with_offset<'a>(record: &Record<'a>, offset: u64, frame_max: u32) -> Cow<'a, [u8]> {
    with(record, &[("x-stream-offset", offset)], frame_max)
}

fn with<'a>(record: &Record<'a>, entries: &[(&str, u64)], frame_max: u32) -> Cow<'a, [u8]> {
    let stored = section::without(record.header());
    let whole = match entries {
        [] => stored,
        _ => entries::with_integers(&stored, entries).map_or(stored, Cow::Owned),
    };
    let most = content::max_payload(frame_max);
    if whole.len() <= most {
        return whole;
    }
    let own = match record.exchange_and_key().0 {
        exchange if exchange == firehose::EXCHANGE.as_bytes() => &OF_TRACES[..],
        exchange if exchange == events::EXCHANGE.as_bytes() => &OF_EVENTS,
        _ if record.has_deaths() => &OF_DEATHS,
        _ => &[],
    };
    let names: Vec<&str> = own.iter().copied().chain(entries.iter().map(|&(name, _)| name)).collect();
    // Publishers may send headers that are too long by as much.
    let shortened =
        [most, most + SLACK_BYTES].into_iter().find_map(|most| entries::shortened(&whole, &names, most));
    shortened.map_or(whole, Cow::Owned)
}

#[cfg(test)]
mod tests {
    use posthouse_model::field::{FieldTable, FieldValue};
    use posthouse_model::message::chunk::{Chunk, ChunkBuilder};
    use posthouse_model::message::headers::deaths::{Death, after_death};
    use posthouse_model::message::props::{HeaderView, Properties};
    use posthouse_model::message::record::FLAG_DEATHS;

    use super::*;

    const FRAME_MAX: u32 = 4096;

    /// A message whose publisher's content header has so many bytes, dead in queues of these names one after the other.
    fn message(header_bytes: usize, queues: &[&str]) -> Chunk {
        let sized = |text: usize| {
            let headers = FieldTable(vec![("mine".to_owned(), FieldValue::string(&"x".repeat(text)))]);
            let mut header = Vec::new();
            Properties { headers: Some(headers), ..Properties::default() }.encode(0, &mut header);
            header
        };
        let mut header = sized(header_bytes - sized(0).len());
        assert_eq!(header.len(), header_bytes);
        for (earlier, &queue) in queues.iter().enumerate() {
            let (reason, exchange, routing_key) = ("expired", &b""[..], &b"k"[..]);
            let death = Death { queue, reason, exchange, routing_key, one_key: false, seconds: 1 };
            header = after_death(HeaderView::parse(&header).unwrap(), earlier > 0, &death);
        }
        let mut builder = ChunkBuilder::default();
        let flags = if queues.is_empty() { 0 } else { FLAG_DEATHS };
        builder.push(flags, 0, b"\0\x01q", &header, b"");
        builder.finish()
    }

    fn names(header: &[u8]) -> Vec<String> {
        let header = HeaderView::parse(header).unwrap();
        let headers = Properties::from_header(header).unwrap().headers.unwrap_or_default();
        headers.0.into_iter().map(|(name, _)| name).collect()
    }

    #[test]
    fn publishers_header_survives_added_headers() {
        let attempts = Attempts { failed: 2, acquired: 3 };
        let most = FRAME_MAX as usize - 8;
        for bytes in (most - 700..=most + SLACK_BYTES).rev() {
            for queues in [&[][..], &["a"], &["a", "b", "c"]] {
                let chunk = message(bytes, queues);
                let record = chunk.records().next().unwrap();
                let limit = if bytes <= most { most } else { most + SLACK_BYTES };
                for header in
                    [with_attempts(&record, attempts, FRAME_MAX), with_offset(&record, 7, FRAME_MAX)]
                {
                    assert!(header.len() <= limit, "{bytes} became {}", header.len());
                    assert!(names(&header).contains(&"mine".to_owned()));
                }
            }
        }
    }

    #[test]
    fn least_important_header_is_omitted_first() {
        let attempts = Attempts { failed: 2, acquired: 3 };
        let left = |header_bytes: usize| {
            let chunk = message(header_bytes, &["a", "b"]);
            let header = with_attempts(&chunk.records().next().unwrap(), attempts, FRAME_MAX);
            let headers =
                Properties::from_header(HeaderView::parse(&header).unwrap()).unwrap().headers.unwrap();
            let deaths = match headers.get("x-death") {
                Some(FieldValue::Array(deaths)) => deaths.len(),
                _ => 0,
            };
            (headers.0.len(), deaths)
        };
        let steps: Vec<(usize, usize)> = (3_400..=4_088).map(left).collect();
        assert!(steps.is_sorted_by(|a, b| a >= b), "{steps:?}");
        let mut steps = steps;
        steps.dedup();
        let expected =
            [(10, 2), (9, 2), (8, 2), (7, 2), (6, 2), (5, 2), (4, 2), (4, 1), (3, 0), (2, 0), (1, 0)];
        assert_eq!(steps, expected);
    }

    #[test]
    fn oversized_publisher_header_is_sent_whole() {
        let chunk = message(9_000, &["a"]);
        let record = chunk.records().next().unwrap();
        assert_eq!(with_attempts(&record, Attempts::default(), FRAME_MAX), record.header());
        let counted = with_attempts(&record, Attempts { failed: 1, acquired: 1 }, FRAME_MAX);
        assert_eq!(names(&counted)[..2], ["x-acquired-count", "x-delivery-count"]);
        assert_eq!(names(&counted).len(), names(record.header()).len() + 2);
    }
}
