//! Slow clients and long calls do not block other calls.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use posthouse_testkit::{Broker, TIMEOUT};
use serde_json::json;

use crate::management::{broker, eventually};

const PUBLISH: &str = "exchanges/%2F/amq.default/messages?routing_key=work";

/// Sends the head of a `POST` as guest, with one more header.
fn begin(broker: &Broker, path: &str, header: &str) -> TcpStream {
    let mut socket = TcpStream::connect(broker.http_address()).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let login = "Authorization: Basic Z3Vlc3Q6Z3Vlc3Q=";
    write!(socket, "POST /api/{path} HTTP/1.1\r\nHost: x\r\n{login}\r\n{header}\r\n\r\n").unwrap();
    socket
}

#[track_caller]
fn expect(socket: &mut TcpStream, expected: &str) {
    let mut got = vec![0; expected.len()];
    socket.read_exact(&mut got).unwrap();
    assert_eq!(String::from_utf8_lossy(&got), expected);
}

#[test]
fn stalled_uploads_do_not_block_other_bodies() {
    let broker = broker();
    let http = broker.http();
    http.send("PUT", "queues/%2F/work", &json!({"durable": true}));
    let (chunked, largest) = ("Transfer-Encoding: chunked", "Content-Length: 67108864");
    let mut stalled = [chunked, chunked, largest, largest].map(|length| {
        let mut socket = begin(&broker, PUBLISH, &format!("{length}\r\nExpect: 100-continue"));
        // The broker sends this when it begins to read the body.
        expect(&mut socket, "HTTP/1.1 100 Continue\r\n\r\n");
        socket.write_all(b"1\r\nx\r\n").unwrap();
        socket
    });
    assert_eq!(http.call("POST", PUBLISH, Some(("text/plain", &"y".repeat(100_000)))).status, 200);
    stalled[0].write_all(b"1\r\nz\r\n0\r\n\r\n").unwrap();
    expect(&mut stalled[0], "HTTP/1.1 200");
    assert_eq!(http.get("queues/%2F/work/messages?skip=1")[0]["payload"], "xz");
}

#[test]
fn copies_with_a_rate_do_not_block_other_calls() {
    let broker = broker();
    let http = broker.http();
    let messages = vec![json!({"payload": "x"}); 30];
    for queue in ["work", "copies"] {
        http.send("PUT", &format!("queues/%2F/{queue}"), &json!({"durable": true}));
    }
    assert_eq!(http.send("POST", PUBLISH, &json!({"messages": messages})).0, 200);
    let body = json!({"to": "copies", "rate": 1}).to_string();
    // More than there are slots for handlers.
    let copies = [(); 20].map(|()| {
        let length = format!("Content-Length: {}", body.len());
        let mut socket = begin(&broker, "queues/%2F/work/messages/copy", &length);
        socket.write_all(body.as_bytes()).unwrap();
        socket
    });
    eventually(|| (http.get("queues/%2F/copies")["messages"].as_u64() >= Some(20)).then_some(()));
    for mut copy in copies {
        copy.set_nonblocking(true).unwrap();
        assert_eq!(copy.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock, "the copy is in progress");
    }
    let some = json!({"to": "copies", "rate": 19, "count": 3});
    let (_, report) = http.send("POST", "queues/%2F/work/messages/copy", &some);
    assert_eq!(report, json!({"messages": 3, "stayed": 0, "progress": null}));
}
