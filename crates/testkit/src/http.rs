//! A client for the HTTP API: one connection for each request.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::{EventStream, TIMEOUT};

/// A user of the HTTP API of a broker.
#[derive(Clone, Debug)]
pub struct HttpClient {
    address: SocketAddr,
    /// Lines of every request's head.
    headers: String,
    /// The PROXY header sent before every request.
    preface: String,
}

/// A response.
#[derive(Clone, PartialEq, Debug)]
pub struct HttpAnswer {
    /// The status.
    pub status: u16,
    /// The head, from the status line on.
    pub head: String,
    /// The body; null when there is none.
    pub body: Value,
}

impl HttpClient {
    /// Creates a client without credentials.
    pub fn stranger(address: SocketAddr) -> Self {
        Self { address, headers: String::new(), preface: String::new() }
    }

    /// Creates a client that logs in as this user.
    pub fn new(address: SocketAddr, user: &str, password: &str) -> Self {
        let login = STANDARD.encode(format!("{user}:{password}"));
        Self { headers: format!("Authorization: Basic {login}\r\n"), ..Self::stranger(address) }
    }

    /// Adds a header line to every request.
    #[must_use]
    pub fn with_header(mut self, line: &str) -> Self {
        self.headers += &format!("{line}\r\n");
        self
    }

    /// Sends this PROXY header before every request.
    #[must_use]
    pub fn behind(mut self, preface: &str) -> Self {
        preface.clone_into(&mut self.preface);
        self
    }

    /// Gets a path below `/api/`, which must exist.
    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        let answer = self.call("GET", path, None);
        assert_eq!(answer.status, 200, "GET {path}: {answer:?}");
        answer.body
    }

    /// The status and the body of a call with a JSON body.
    pub fn send(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let answer = self.call(method, path, Some(("application/json", &body.to_string())));
        (answer.status, answer.body)
    }

    /// The status and the body of a call without a body.
    pub fn ask(&self, method: &str, path: &str) -> (u16, Value) {
        let answer = self.call(method, path, None);
        (answer.status, answer.body)
    }

    /// Any call below `/api/`. A body comes with its type.
    pub fn call(&self, method: &str, path: &str, body: Option<(&str, &str)>) -> HttpAnswer {
        parse(&self.exchange(method, &format!("/api/{path}"), body))
    }

    /// The status and the text at a path below `/`.
    pub fn text(&self, path: &str) -> (u16, String) {
        let (status, _, text) = self.page(path);
        (status, text)
    }

    /// The status, the head and the text at a path below `/`.
    pub fn page(&self, path: &str) -> (u16, String, String) {
        split(&self.exchange("GET", &format!("/{path}"), None))
    }

    /// A stream of events at a path below `/api/`.
    #[track_caller]
    pub fn stream(&self, path: &str) -> EventStream {
        EventStream::begin(self.ask_for("GET", &format!("/api/{path}"), None))
    }

    fn exchange(&self, method: &str, path: &str, body: Option<(&str, &str)>) -> Vec<u8> {
        let mut answer = Vec::new();
        self.ask_for(method, path, body).read_to_end(&mut answer).expect("the answer comes");
        answer
    }

    /// Sends a request and returns the socket to read the response from.
    fn ask_for(&self, method: &str, path: &str, body: Option<(&str, &str)>) -> TcpStream {
        let Self { preface, headers, .. } = self;
        let mut head =
            format!("{preface}{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{headers}");
        if let Some((kind, body)) = body {
            head += &format!("Content-Type: {kind}\r\nContent-Length: {}\r\n", body.len());
        }
        let request = format!("{head}\r\n{}", body.map_or("", |(_, body)| body));
        let mut socket = TcpStream::connect_timeout(&self.address, TIMEOUT).expect("the broker listens");
        socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        socket.write_all(request.as_bytes()).expect("the request is taken");
        socket
    }
}

fn parse(answer: &[u8]) -> HttpAnswer {
    let (status, head, body) = split(answer);
    let body = if body.is_empty() { Value::Null } else { serde_json::from_str(&body).expect("JSON") };
    HttpAnswer { status, head, body }
}

/// The status, the head and the body.
fn split(answer: &[u8]) -> (u16, String, String) {
    let text = String::from_utf8_lossy(answer);
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("not HTTP: {text}"));
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    let is_chunked = head.to_lowercase().contains("transfer-encoding: chunked");
    let body = if is_chunked { joined(body) } else { body.to_owned() };
    (status, head.to_owned(), body)
}

/// A body that came in chunks.
fn joined(mut chunks: &str) -> String {
    let mut body = String::new();
    loop {
        let (bytes, rest) = chunks.split_once("\r\n").expect("a chunk's length");
        let bytes = usize::from_str_radix(bytes, 16).expect("a length");
        if bytes == 0 {
            return body;
        }
        body += &rest[..bytes];
        chunks = &rest[bytes + 2..];
    }
}
