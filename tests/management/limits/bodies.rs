//! Large and deep bodies cost a few times their size, and a refusal names its limit.

use std::io::{Read, Write};
use std::net::TcpStream;

use posthouse_testkit::{Broker, Options, TIMEOUT};
use serde_json::json;

use crate::management::broker;

fn peak_bytes(broker: &mut Broker) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", broker.process().id())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim().trim_end_matches(" kB").parse::<usize>().unwrap() << 10
}

#[test]
fn many_small_objects_take_no_multiple_of_their_text() {
    let mut broker = Broker::start(Options::memory().http().standalone("it reads the memory of one process"));
    let http = broker.http();
    http.send("PUT", "queues/%2F/q", &json!({"durable": true}));
    let (before, list) = (peak_bytes(&mut broker), format!("[{}{{}}]", r#"{"a":1},"#.repeat(1 << 19)));
    for (method, path, body) in [
        ("PUT", "queues/%2F/q", format!(r#"{{"x":{list}}}"#)),
        ("POST", "exchanges/%2F/amq.default/publish", format!(r#"{{"x":{list}}}"#)),
        (
            "POST",
            "exchanges/%2F/amq.default/messages",
            format!(r#"{{"messages":[{{"properties":{list}}}]}}"#),
        ),
        ("POST", "queues/%2F/q/messages/import", format!(r#"{{"properties":{list}}}"#)),
        ("POST", "definitions", format!(r#"{{"queues":[{{"arguments":{list}}}]}}"#)),
    ] {
        let answer = http.call(method, path, Some(("application/json", &body)));
        assert!(
            answer.body["reason"].to_string().contains("at most 20000 objects and lists"),
            "{path}: {answer:?}"
        );
    }
    for (path, body) in [
        ("definitions", format!(r#"{{"unknown":{list}}}"#)),
        (
            "exchanges/%2F/amq.default/messages?routing_key=q",
            format!(r#"{{"messages":[{{"payload":{list}}}]}}"#),
        ),
    ] {
        assert!(http.call("POST", path, Some(("application/json", &body))).status < 300, "{path}");
    }
    let grown = peak_bytes(&mut broker) - before;
    assert!(grown < 25 * list.len(), "{grown} bytes for seven bodies of {}", list.len());
}

#[test]
fn body_is_refused_before_it_is_sent() {
    let broker = broker();
    broker.http().send("PUT", "users/ann", &json!({"password": "pw", "tags": "management"}));
    for (login, bytes, answer) in
        [("Z3Vlc3Q6Z3Vlc3Q=", 20 << 20, "at most 10485760 bytes"), ("YW5uOnB3", 1 << 20, " 404 ")]
    {
        let mut socket = TcpStream::connect(broker.http_address()).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        let head = format!(
            "Host: x\r\nConnection: close\r\nAuthorization: Basic {login}\r\nContent-Length: {bytes}"
        );
        write!(socket, "PUT /api/queues/%2F/q HTTP/1.1\r\n{head}\r\n\r\n").unwrap();
        let mut got = String::new();
        socket.read_to_string(&mut got).unwrap();
        assert!(got.contains(answer), "{got}");
    }
}

#[test]
fn refusals_of_headers_name_their_limit() {
    let broker = broker();
    broker.http().send("PUT", "queues/%2F/q", &json!({"durable": true}));
    let rest = r#""routing_key":"q","payload":"","payload_encoding":"string""#;
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    let large = format!("\"{}\"", "v".repeat(200_000));
    for (value, limit) in
        [(large, "131064 that amqp.frame_max"), (nested(70), "64 levels"), (nested(200), "100 levels")]
    {
        let message = format!(r#"{{{rest},"properties":{{"headers":{{"h":{value}}}}}}}"#);
        for (path, body) in [
            ("exchanges/%2F/amq.default/publish", &message),
            ("exchanges/%2F/amq.default/messages", &format!(r#"{{"messages":[{message}]}}"#)),
            ("queues/%2F/q/messages/import", &message),
        ] {
            let answer = broker.http().call("POST", path, Some(("application/json", body)));
            assert!(answer.status == 400 && answer.body.to_string().contains(limit), "{path}: {answer:?}");
        }
    }
}
