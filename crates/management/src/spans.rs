//! Sends spans of messages to an OpenTelemetry collector: OTLP by HTTP or HTTPS, in JSON.
//!
//! Spans are batched for a second, or until a request is full. If the collector is unreachable or busy, the request is
//! retried twice, when the collector says; then the spans are dropped. Lost spans are logged once a minute, and so
//! is what a collector says with a partial success.

use std::error::Error;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, RETRY_AFTER};
use hyper::{Request, StatusCode, Uri};
use posthouse_model::lasting;
use posthouse_model::uri::without_secrets;
use posthouse_node::broker::Broker;
use posthouse_node::monitoring::spans::{Span, SpanSink};
use posthouse_outbound::http::{HttpClient, Limits};
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

/// How long spans are batched.
const GATHERING: Duration = Duration::from_secs(1);
/// Maximum number of spans in a request.
const REQUEST_MAX: usize = 512;
/// How long a request may take, and the bytes of its answer.
const LIMITS: Limits = Limits { time: Duration::from_secs(10), bytes: 64 << 10 };
/// Pauses before retries.
const PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];

/// Limit of a pause that the collector asks for.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Time between two log lines about lost spans.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// Where a collector listens, and the login that it may need. The login is never shown.
#[derive(Clone, PartialEq, Eq)]
pub struct Collector(Uri);

impl FromStr for Collector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let uri = text.parse::<Uri>().ok().filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
        let uri = uri.filter(|uri| uri.host().is_some_and(|host| !host.is_empty()) && uri.query().is_none());
        uri.map(Self)
            .ok_or_else(|| "http://HOST:PORT or https://HOST:PORT of an OpenTelemetry collector".to_owned())
    }
}

impl fmt::Display for Collector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(without_secrets(&self.0.to_string()).trim_end_matches('/'))
    }
}

impl fmt::Debug for Collector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Sends the spans of a broker until it is stopped.
#[derive(Debug)]
pub struct Exporter {
    task: JoinHandle<()>,
    stop: watch::Sender<bool>,
}

impl Exporter {
    /// Starts exporting spans for clients that connect from now on.
    pub fn start(broker: &Broker, (collector, client): (Collector, HttpClient), version: &str) -> Self {
        let (sink, spans) = SpanSink::new();
        broker.send_spans_to(sink.clone());
        let stop = watch::Sender::new(false);
        let attributes = [
            ("service.name", json!("posthouse")),
            ("service.version", json!(version)),
            ("service.instance.id", json!(broker.settings().node_name)),
        ];
        let resource = json!({ "attributes": attributes.map(|(key, value)| attribute(key, value)) });
        let sending = Sending {
            collector,
            client,
            resource,
            stop: stop.subscribe(),
            has_failed: false,
            objected: None,
        };
        Self { task: tokio::spawn(lasting::task("spans", send_all(sending, sink, spans))), stop }
    }

    /// Flushes the pending spans and stops.
    pub async fn stop(self, patience: Duration) {
        self.stop.send_replace(true);
        if timeout(patience, self.task).await.is_err() {
            warn!("timed out flushing spans at shutdown");
        }
    }
}

struct Sending {
    collector: Collector,
    client: HttpClient,
    resource: Value,
    stop: watch::Receiver<bool>,
    /// Whether the last request failed.
    has_failed: bool,
    /// When a partial success was last logged.
    objected: Option<Instant>,
}

async fn send_all(mut sending: Sending, sink: SpanSink, mut spans: mpsc::Receiver<Span>) {
    let (mut lost, mut silent_until) = (0, Instant::now());
    loop {
        let mut gathered = Vec::new();
        let fill = async {
            while let missing @ 1.. = REQUEST_MAX - gathered.len() {
                // The sink here keeps the channel open.
                spans.recv_many(&mut gathered, missing).await;
            }
        };
        let mut stop = sending.stop.clone();
        let is_last = tokio::select! {
            biased;
            filled = timeout(GATHERING, fill) => filled.is_err() && *sending.stop.borrow(),
            _ = stop.wait_for(|stop| *stop) => true,
        };
        lost += sink.take_lost();
        if !gathered.is_empty() {
            lost += sending.send(&gathered).await;
        }
        if lost > 0 && (is_last || Instant::now() >= silent_until) {
            warn!(collector = %sending.collector, lost, "spans were lost");
            (lost, silent_until) = (0, Instant::now() + LOG_EVERY);
        }
        if is_last {
            return;
        }
    }
}

impl Sending {
    /// Sends spans, retrying transient failures. Returns how many the collector has not accepted.
    async fn send(&mut self, spans: &[Span]) -> u64 {
        let Some(body) = document(&self.resource, spans) else { return spans.len() as u64 };
        let mut pauses = PAUSES.into_iter();
        let problem = loop {
            let (problem, asked): (Box<dyn Error + Send + Sync>, _) =
                match post(&self.client, &self.collector, body.clone()).await {
                    Ok(Answer { status, rejected, reason, .. }) if status.is_success() => {
                        if std::mem::take(&mut self.has_failed) {
                            info!(collector = %self.collector, "span export resumed");
                        }
                        self.note_objection(rejected, &reason);
                        return rejected.min(spans.len() as u64);
                    }
                    Ok(Answer { status, .. }) if !is_transient(status) => {
                        break format!("HTTP status {status}").into();
                    }
                    Ok(Answer { status, pause, .. }) => (format!("HTTP status {status}").into(), pause),
                    Err(problem) => (problem, None),
                };
            let Some(pause) = pauses.next() else { break problem };
            tokio::select! {
                () = sleep(asked.unwrap_or(pause).min(PAUSE_MAX)) => {}
                _ = self.stop.wait_for(|stop| *stop) => break problem,
            }
        };
        if !std::mem::replace(&mut self.has_failed, true) {
            warn!(collector = %self.collector, %problem, "span export failed; spans are dropped");
        }
        spans.len() as u64
    }

    /// Logs a partial success. One that has a reason and rejects nothing is a warning of the collector.
    fn note_objection(&mut self, rejected: u64, reason: &str) {
        if (rejected > 0 || !reason.is_empty()) && self.objected.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            self.objected = Some(Instant::now());
            warn!(collector = %self.collector, rejected, reason, "span export succeeded partially");
        }
    }
}

/// Returns whether a status is transient, so that a retry may succeed.
fn is_transient(status: StatusCode) -> bool {
    matches!(status.as_u16(), 429 | 502 | 503 | 504)
}

/// A collector's answer.
struct Answer {
    status: StatusCode,
    /// From `Retry-After`.
    pause: Option<Duration>,
    /// Spans of a partial success that it has not accepted.
    rejected: u64,
    /// The beginning of its explanation.
    reason: String,
}

async fn post(
    client: &HttpClient,
    collector: &Collector,
    body: Bytes,
) -> Result<Answer, Box<dyn Error + Send + Sync>> {
    let url = collector.0.to_string();
    let base = url.trim_end_matches('/').trim_end_matches("/v1/traces");
    let request = Request::post(format!("{base}/v1/traces")).header(CONTENT_TYPE, "application/json");
    let (head, body) = client.send_repeatable(request.body(body)?, LIMITS).await?.into_parts();
    let pause =
        head.headers.get(RETRY_AFTER).and_then(|given| retry_after(given.to_str().ok()?, SystemTime::now()));
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    // Protobuf's JSON has two spellings of each field.
    let field = |of: &Value, names: [&str; 2]| {
        names.iter().find_map(|name| of.get(name)).cloned().unwrap_or_default()
    };
    let partial = field(&body, ["partialSuccess", "partial_success"]);
    let reason =
        format!("{:.300}", field(&partial, ["errorMessage", "error_message"]).as_str().unwrap_or_default());
    let rejected = field(&partial, ["rejectedSpans", "rejected_spans"]);
    let rejected = rejected.as_u64().or_else(|| rejected.as_str()?.parse().ok()).unwrap_or_default();
    Ok(Answer { status: head.status, pause, rejected, reason })
}

/// Reads seconds, or a date.
pub(crate) fn retry_after(given: &str, now: SystemTime) -> Option<Duration> {
    let until = || Some(httpdate::parse_http_date(given).ok()?.duration_since(now).unwrap_or_default());
    given.parse().map(Duration::from_secs).ok().or_else(until)
}

/// Builds the request body; `None` if random span ids cannot be generated.
fn document(resource: &Value, spans: &[Span]) -> Option<Bytes> {
    let mut ids = vec![[0; 8]; spans.len()];
    getrandom::fill(ids.as_flattened_mut()).ok()?;
    let spans: Vec<Value> =
        spans.iter().zip(ids).map(|(span, id)| value(span, u64::from_be_bytes(id))).collect();
    let scope = json!({ "scope": { "name": "posthouse" }, "spans": spans });
    let document = json!({ "resourceSpans": [{ "resource": resource, "scopeSpans": [scope] }] });
    Some(document.to_string().into())
}

/// Encodes a span by OpenTelemetry's conventions for messaging.
fn value(span: &Span, id: u64) -> Value {
    /// `SPAN_KIND_SERVER` and `SPAN_KIND_PRODUCER`.
    const KINDS: [u8; 2] = [2, 4];
    const ERROR: u8 = 2;
    let (operation, destination) = match &span.queue {
        None => ("publish", &span.exchange),
        Some(queue) => ("deliver", queue),
    };
    let target = if destination.is_empty() { &span.routing_key } else { destination };
    let mut attributes = vec![
        attribute("messaging.system", json!("rabbitmq")),
        attribute("messaging.operation.name", json!(operation)),
        attribute("messaging.destination.name", json!(destination)),
        attribute("messaging.rabbitmq.destination.routing_key", json!(span.routing_key)),
        attribute("messaging.message.body.size", json!(span.body_bytes)),
        attribute("posthouse.outcome", json!(span.outcome)),
        attribute("posthouse.connection", json!(span.connection)),
    ];
    attributes.extend(span.message_id.as_ref().map(|id| attribute("messaging.message.id", json!(id))));
    json!({
        "traceId": format!("{:032x}", span.trace.id),
        "spanId": format!("{id:016x}"),
        "parentSpanId": format!("{:016x}", span.trace.parent),
        "traceState": span.trace.state,
        "name": format!("{operation} {target}"),
        "kind": KINDS[usize::from(span.queue.is_some())],
        "startTimeUnixNano": span.began_ns.to_string(),
        "endTimeUnixNano": span.ended_ns.to_string(),
        "attributes": attributes,
        "status": match &span.refusal {
            Some(refusal) => json!({ "code": ERROR, "message": refusal }),
            None => json!({}),
        },
    })
}

/// Encodes an attribute for OTLP, where integers are strings.
fn attribute(key: &str, value: Value) -> Value {
    let value = match value {
        Value::Number(number) => json!({ "intValue": number.to_string() }),
        text => json!({ "stringValue": text }),
    };
    json!({ "key": key, "value": value })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collectors_are_addresses() {
        let shown = |text: &str| text.parse::<Collector>().map(|collector| collector.to_string());
        assert_eq!(shown("http://127.0.0.1:4318").unwrap(), "http://127.0.0.1:4318");
        assert_eq!(shown("https://[::1]:4318/otlp/").unwrap(), "https://[::1]:4318/otlp");
        for wrong in ["", "off", "localhost:4318", "ftp://collector", "http://", "http://a/?b"] {
            assert_eq!(
                shown(wrong).unwrap_err(),
                "http://HOST:PORT or https://HOST:PORT of an OpenTelemetry collector",
                "{wrong}"
            );
        }
    }
}
