//! Spans of traced messages: one when the message arrives, and one for each delivery until it is settled.
//!
//! A publisher traces a message with the W3C headers `traceparent` and `tracestate`. Nothing is done for others, and
//! nothing at all before [`Broker::send_spans_to`](crate::broker::Broker::send_spans_to).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use posthouse_model::field::raw_table::RawValue;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::props::HeaderView;
use posthouse_queue::delivery::run::Run;
use posthouse_vhosts::clock::now_ns;
use posthouse_vhosts::queue::handle::QueueHandle;
use tokio::sync::mpsc::{Receiver, Sender, channel};

/// The header that names a message's trace.
pub(crate) const PARENT_HEADER: &[u8] = b"traceparent";
const STATE_HEADER: &[u8] = b"tracestate";

/// Longer states are left out, as the standard allows.
const STATE_BYTES_MAX: usize = 512;
/// Limit of spans pending export; more are dropped.
const WAITING_MAX: usize = 65_536;
/// Spans of outstanding deliveries that a session remembers; more deliveries have none.
const OPEN_MAX: usize = 10_000;

/// The trace of a message, and the span of it that published the message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trace {
    /// The trace.
    pub id: u128,
    /// The publisher's span.
    pub parent: u64,
    /// The `tracestate` of tracing systems.
    pub state: String,
}

/// A step of a message through the broker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Span {
    /// The message's trace.
    pub trace: Trace,
    /// Exchange that the message was published to.
    pub exchange: String,
    /// Its routing key.
    pub routing_key: String,
    /// The queue that it was delivered from; none for its arrival.
    pub queue: Option<String>,
    /// Its `message_id`.
    pub message_id: Option<String>,
    /// Size of its body.
    pub body_bytes: usize,
    /// The client's connection.
    pub connection: String,
    /// How the delivery ended, in a word.
    pub outcome: &'static str,
    /// Why the publish was refused.
    pub refusal: Option<String>,
    /// When the step began, in nanoseconds since the Unix epoch.
    pub began_ns: u64,
    /// When it ended.
    pub ended_ns: u64,
}

/// Takes spans without waiting.
#[derive(Clone, Debug)]
pub struct SpanSink {
    sender: Sender<Span>,
    lost: Arc<AtomicU64>,
}

impl SpanSink {
    /// Creates a sink and the receiver of its spans.
    pub fn new() -> (Self, Receiver<Span>) {
        let (sender, receiver) = channel(WAITING_MAX);
        (Self { sender, lost: Arc::default() }, receiver)
    }

    /// How many spans were lost since the last call, because too many were open or waited for export.
    pub fn take_lost(&self) -> u64 {
        self.lost.swap(0, Ordering::Relaxed)
    }

    /// Begins the span of a message, if it is traced.
    pub(crate) fn begin(
        &self,
        connection: &str,
        (exchange, routing_key): (&str, &str),
        header: HeaderView<'_>,
        body: &[u8],
    ) -> Option<Span> {
        let trace = Trace::of(header)?;
        let message_id = header.message_id().map(|id| String::from_utf8_lossy(id).into_owned());
        let now_ns = now_ns();
        Some(Span {
            trace,
            exchange: exchange.to_owned(),
            routing_key: routing_key.to_owned(),
            queue: None,
            message_id,
            body_bytes: body.len(),
            connection: connection.to_owned(),
            outcome: "",
            refusal: None,
            began_ns: now_ns,
            ended_ns: now_ns,
        })
    }

    /// Ends a span now.
    pub(crate) fn end(&self, span: Span, outcome: &'static str) {
        let ended = Span { outcome, ended_ns: now_ns(), ..span };
        if self.sender.try_send(ended).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Trace {
    /// The trace that a message's headers name, if its publisher records it.
    fn of(header: HeaderView<'_>) -> Option<Self> {
        let headers = header.headers()?;
        let RawValue::LongStr(parent) = headers.get(PARENT_HEADER)? else { return None };
        let (id, parent) = parse(str::from_utf8(parent).ok()?)?;
        let state = match headers.get(STATE_HEADER) {
            Some(RawValue::LongStr(state)) if state.len() <= STATE_BYTES_MAX => str::from_utf8(state).ok(),
            _ => None,
        };
        Some(Self { id, parent, state: state.unwrap_or_default().to_owned() })
    }
}

/// Reads `VERSION-TRACE-SPAN-FLAGS`; none also if the publisher does not record the trace. Later versions may add more.
pub(crate) fn parse(parent: &str) -> Option<(u128, u64)> {
    let mut parts = parent.split('-');
    let version = hex(parts.next()?, 2)?;
    let (trace, span, flags) = (hex(parts.next()?, 32)?, hex(parts.next()?, 16)?, hex(parts.next()?, 2)?);
    let is_valid = version != 0xff && (version != 0 || parts.next().is_none()) && trace != 0 && span != 0;
    (is_valid && flags & 1 == 1).then_some((trace, span as u64))
}

fn hex(digits: &str, length: usize) -> Option<u128> {
    let are_hex = digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    if digits.len() == length && are_hex { u128::from_str_radix(digits, 16).ok() } else { None }
}

/// Spans of a session's outstanding deliveries.
#[derive(Debug, Default)]
pub(crate) struct OpenSpans(Option<Box<Open>>);

#[derive(Debug)]
struct Open {
    sink: SpanSink,
    by_message: BTreeMap<(QueueId, Seq), Span>,
}

impl OpenSpans {
    /// Begins the spans of deliveries. Those without acknowledgement end at once.
    pub(crate) fn begin(
        &mut self,
        sink: &SpanSink,
        connection: &str,
        queue: &QueueHandle,
        runs: &[Run],
        no_ack: bool,
    ) {
        for (seq, record) in runs.iter().flat_map(Run::records) {
            let (exchange, key) = record.exchange_and_key();
            let (Ok(exchange), Ok(key)) = (str::from_utf8(exchange), str::from_utf8(key)) else { continue };
            let Ok(header) = HeaderView::parse(record.header()) else { continue };
            let Some(span) = sink.begin(connection, (exchange, key), header, record.body()) else { continue };
            let span = Span { queue: Some(queue.definition.name.to_string()), ..span };
            if no_ack {
                sink.end(span, "sent");
                continue;
            }
            let first = || Box::new(Open { sink: sink.clone(), by_message: BTreeMap::new() });
            let open = self.0.get_or_insert_with(first);
            if open.by_message.len() < OPEN_MAX {
                open.by_message.insert((queue.id, seq), span);
            } else {
                sink.lost.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Ends the spans of the settled deliveries `first..=last`.
    #[inline(always)] // Called for every settlement, and few sessions have spans.
    pub(crate) fn end(&mut self, queue: QueueId, first: Seq, last: Seq, outcome: &'static str) {
        if self.0.is_some() {
            self.end_open(queue, first, last, outcome);
        }
    }

    #[cold]
    fn end_open(&mut self, queue: QueueId, first: Seq, last: Seq, outcome: &'static str) {
        let Some(Open { sink, by_message }) = self.0.as_deref_mut() else { return };
        for (_, span) in by_message.extract_if((queue, first)..=(queue, last), |_, _| true) {
            sink.end(span, outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

    #[test]
    fn only_recorded_traces_are_read() {
        let read = |text: String| parse(&text).map(|(trace, span)| format!("{trace:032x} {span:016x}"));
        let expected = Some(format!("{TRACE} 00f067aa0ba902b7"));
        assert_eq!(read(format!("00-{TRACE}-00f067aa0ba902b7-01")), expected);
        assert_eq!(read(format!("cc-{TRACE}-00f067aa0ba902b7-03-what-comes")), expected);
        for wrong in [
            format!("00-{TRACE}-00f067aa0ba902b7-00"),
            format!("00-{TRACE}-00f067aa0ba902b7-01-more"),
            format!("ff-{TRACE}-00f067aa0ba902b7-01"),
            format!("00-{}-00f067aa0ba902b7-01", TRACE.to_uppercase()),
            format!("00-{TRACE}-0000000000000000-01"),
            format!("00-{}-00f067aa0ba902b7-01", "0".repeat(32)),
            format!("00-{TRACE}-+0f067aa0ba902b7-01"),
            format!("00-{TRACE}-00f067aa0ba902b7"),
            "00".to_owned(),
            String::new(),
        ] {
            assert_eq!(read(wrong.clone()), None, "{wrong}");
        }
    }
}
