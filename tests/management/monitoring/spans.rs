//! Spans of traced messages reach an OpenTelemetry collector.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use posthouse_testkit::{
    Broker, Consume, FieldTable, Options, Properties, Publish, Queue, TIMEOUT, table, text,
};
use serde_json::Value;

use crate::management::eventually;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const PARENT: &str = "00f067aa0ba902b7";

/// Starts an OTLP collector, whose first response asks the client to retry.
fn collector() -> (SocketAddr, Receiver<Value>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, spans) = channel();
    std::thread::spawn(move || {
        let mut answers = ["503 Service Unavailable"].into_iter();
        for socket in listener.incoming() {
            let (head, body) = request(socket.as_ref().unwrap());
            assert!(head.starts_with("POST /v1/traces HTTP/1.1\r\n"), "{head}");
            let answer = answers.next();
            if answer.is_none() {
                pass_on(&body, &sender);
            }
            let answer = answer.unwrap_or("200 OK");
            write!(socket.unwrap(), "HTTP/1.1 {answer}\r\ncontent-length: 2\r\n\r\n{{}}").unwrap();
        }
    });
    (address, spans)
}

fn request(socket: impl Read) -> (String, Value) {
    let (mut reader, mut head) = (BufReader::new(socket), String::new());
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(reader.read_line(&mut head).unwrap(), 0, "{head}");
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    let mut body = vec![0; length.parse().unwrap()];
    reader.read_exact(&mut body).unwrap();
    (head, serde_json::from_slice(&body).unwrap())
}

fn pass_on(document: &Value, to: &Sender<Value>) {
    let resource = &document["resourceSpans"][0];
    assert_eq!(attribute(&resource["resource"], "service.name"), "posthouse");
    for span in resource["scopeSpans"][0]["spans"].as_array().unwrap() {
        // The test may have ended.
        let _ = to.send(span.clone());
    }
}

fn attribute(of: &Value, key: &str) -> String {
    let attributes = of["attributes"].as_array().unwrap();
    let found = attributes.iter().find(|attribute| attribute["key"] == key);
    found.map_or(String::new(), |found| found["value"]["stringValue"].as_str().unwrap().to_owned())
}

fn traced(flags: &str) -> Option<FieldTable> {
    Some(table([("traceparent", text(&format!("00-{TRACE}-{PARENT}-{flags}"))), ("tracestate", text("a=b"))]))
}

#[test]
fn a_traced_message_has_a_span_from_publish_to_acknowledgement() {
    let (address, spans) = collector();
    let options = Options::memory().set("POSTHOUSE__TELEMETRY__COLLECTOR", format!("http://{address}"));
    let mut broker = Broker::start(options);
    let mut peer = broker.peer();
    peer.declare(1, &Queue::named("work"));
    for headers in [traced("01"), None, traced("00")] {
        let properties = Properties { headers, ..Properties::default() };
        peer.publish_with(1, &Publish { properties, ..Publish::to("", "work") });
    }
    peer.consume(1, &Consume::from("work"));
    let tags: Vec<u64> = (0..3).map(|_| peer.message(1).tag).collect();
    peer.ack(1, tags[0]);
    peer.close();
    let next = || spans.recv_timeout(TIMEOUT).expect("a span");
    let (arrival, delivery) = (next(), next());
    for (span, name, kind, outcome) in
        [(&arrival, "publish work", 2, "accepted"), (&delivery, "deliver work", 4, "acknowledged")]
    {
        assert_eq!((span["name"].as_str().unwrap(), span["kind"].as_u64().unwrap()), (name, kind));
        assert_eq!((&span["traceId"], &span["parentSpanId"]), (&TRACE.into(), &PARENT.into()));
        assert_eq!(span["traceState"], "a=b");
        assert_eq!(attribute(span, "posthouse.outcome"), outcome);
        let time = |name: &str| span[name].as_str().unwrap().parse::<u64>().unwrap();
        assert!(time("startTimeUnixNano") <= time("endTimeUnixNano"));
    }
    assert_ne!(arrival["spanId"], delivery["spanId"]);
    broker.stop();
    assert!(spans.try_recv().is_err(), "only traced messages have spans");
}

#[test]
#[allow(deprecated, reason = "this collector needs no post-quantum key exchange")]
fn spans_reach_a_collector_with_tls_only_if_its_authority_is_trusted() {
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    let config = rustls::ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![own.cert.der().clone()], key).unwrap());
    let (listener, (sender, spans)) = (TcpListener::bind("127.0.0.1:0").unwrap(), channel());
    let url = format!("https://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let mut tls = rustls::ServerConnection::new(config.clone()).unwrap();
            if tls.complete_io(&mut socket).is_ok() {
                let mut stream = rustls::StreamOwned::new(tls, socket);
                pass_on(&request(&mut stream).1, &sender);
                stream
                    .write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}")
                    .unwrap();
            }
        }
    });
    let trace = |queue: &str, trusted: &rcgen::Certificate| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), trusted.pem()).unwrap();
        let options = Options::memory().set("POSTHOUSE__TELEMETRY__COLLECTOR", &url);
        let broker = Broker::start(options.set("POSTHOUSE__TELEMETRY__CACERTFILE", file.path().display()));
        let properties = Properties { headers: traced("01"), ..Properties::default() };
        let mut peer = broker.peer();
        peer.publish_with(1, &Publish { properties, ..Publish::to("", queue) });
        peer.close();
        broker
    };
    let other = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let doubting = trace("lost", &other.cert);
    let _trusting = trace("work", &own.cert);
    assert_eq!(spans.recv_timeout(TIMEOUT).unwrap()["name"], "publish work");
    eventually(|| doubting.log().contains("span export failed").then_some(()));
    assert!(spans.try_recv().is_err());
}

#[test]
fn burst_of_traced_messages_loses_no_span() {
    let (address, spans) = collector();
    let broker =
        Broker::start(Options::memory().set("POSTHOUSE__TELEMETRY__COLLECTOR", format!("http://{address}")));
    let mut peer = broker.peer();
    let properties = Properties { headers: traced("01"), ..Properties::default() };
    (0..10_000).for_each(|_| {
        peer.publish_with(1, &Publish { properties: properties.clone(), ..Publish::to("", "q") })
    });
    (0..10_000).for_each(|_| drop(spans.recv_timeout(TIMEOUT).expect("a span")));
}

#[test]
fn collector_gets_its_login_and_its_pause_and_losses_are_logged() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://ann:s3cr%40t@{}/v1/traces", listener.local_addr().unwrap());
    let broker = Broker::start(Options::memory().set("POSTHOUSE__TELEMETRY__COLLECTOR", url));
    let mut peer = broker.peer();
    let properties = Properties { headers: traced("01"), ..Properties::default() };
    peer.publish_with(1, &Publish { properties, ..Publish::to("", "q") });
    let partly = r#"{"partialSuccess":{"rejectedSpans":"1","errorMessage":"too old"}}"#;
    let times =
        [("429 Too Many Requests\r\nretry-after: 2", ""), ("200 OK", partly)].map(|(status, body)| {
            let (mut socket, _) = listener.accept().unwrap();
            let (head, _) = request(&socket);
            assert!(
                head.starts_with("POST /v1/traces ")
                    && head.contains("authorization: Basic YW5uOnMzY3JAdA=="),
                "{head}"
            );
            let asked = std::time::Instant::now();
            write!(socket, "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
            asked
        });
    assert!(times[1] - times[0] >= std::time::Duration::from_secs(2));
    crate::management::eventually(|| broker.log().contains("spans were lost").then_some(()));
    assert!(broker.log().contains(r#"rejected=1 reason="too old""#));
    assert!(broker.log().contains("lost=1") && !broker.log().contains("s3cr"), "{}", broker.log());
}
