//! Limits of requests, and what attempts to guess a password cost and reveal.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use posthouse_testkit::{Broker, Handshake, HttpClient, Options, TIMEOUT};
use serde_json::json;

use crate::management::broker;

/// Sends the beginning of a request, and returns the status of the answer.
fn status_after(broker: &Broker, request: &str) -> String {
    let mut socket = TcpStream::connect(broker.http_address()).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.write_all(request.as_bytes()).unwrap();
    let mut line = [0; 12];
    socket.read_exact(&mut line).unwrap();
    String::from_utf8_lossy(&line[9..]).into_owned()
}

#[test]
fn body_over_the_limit_is_refused_before_it_is_sent() {
    let login = "Authorization: Basic Z3Vlc3Q6Z3Vlc3Q=";
    let length = format!("Content-Length: {}", (64 << 20) + 1);
    let request = format!("PUT /api/queues/%2F/work HTTP/1.1\r\nHost: x\r\n{login}\r\n{length}\r\n\r\n");
    assert_eq!(status_after(&broker(), &request), "413");
}

#[test]
fn head_over_the_limit_is_refused_before_it_ends() {
    let mut request = "GET /api/overview HTTP/1.1\r\nHost: x\r\nX-Long: ".to_owned();
    request.push_str(&"x".repeat((64 << 10) - request.len()));
    assert_eq!(status_after(&broker(), &request), "431");
}

#[test]
fn repeated_wrong_passwords_are_answered_later() {
    let broker = Broker::start(Options::memory().http());
    let guesser = HttpClient::new(broker.http_address(), "guest", "wrong");
    let took = [(); 7].map(|()| {
        let began = Instant::now();
        assert_eq!(guesser.ask("GET", "whoami").0, 401);
        began.elapsed()
    });
    assert!(took[6] >= Duration::from_millis(800), "{took:?}");
    assert_eq!(broker.http().ask("GET", "whoami").0, 200);
}

#[test]
fn passwords_are_in_no_log_line_and_no_event() {
    const RIGHT: &str = "correct-horse";
    const WRONG: &str = "battery-staple";
    let mut broker = Broker::start(Options::memory().http().flag("--log", "trace"));
    let http = broker.http();
    let mut events = http.stream("events");
    assert_eq!(http.send("PUT", "users/app", &json!({"password": RIGHT, "tags": "management"})).0, 201);
    for (password, status) in [(RIGHT, 200), (WRONG, 401)] {
        assert_eq!(HttpClient::new(broker.http_address(), "app", password).ask("GET", "whoami").0, status);
    }
    let mut peer = broker.socket();
    peer.log_in(&Handshake::plain("app", WRONG));
    assert_eq!(peer.connection_closed().reply_code, 403);
    drop(peer);
    http.send("PUT", "queues/%2F/last", &json!({"durable": true}));
    let mut shown = String::new();
    while !shown.contains("queue.created") {
        shown += &events.data().to_string();
    }
    assert!(shown.contains("user.created") && shown.contains("user.authentication.failure"), "{shown}");
    drop(events);
    let log = broker.stop_for_log();
    assert!(log.contains("app"), "{log}");
    for text in [shown, log] {
        assert!(!text.contains(RIGHT) && !text.contains(WRONG), "{text}");
    }
}
