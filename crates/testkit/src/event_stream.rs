//! Server-sent events of the HTTP API, read as they come.

use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;

use serde_json::Value;

/// A stream that has begun.
#[derive(Debug)]
pub struct EventStream {
    socket: BufReader<TcpStream>,
    /// The partly received next event.
    text: String,
    /// The id of the last event that had one.
    pub last_id: String,
}

impl EventStream {
    /// Reads the response head, which must start a stream, and the first keep-alive.
    #[track_caller]
    pub(crate) fn begin(socket: TcpStream) -> Self {
        let mut stream = Self { socket: BufReader::new(socket), text: String::new(), last_id: String::new() };
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(stream.socket.read_line(&mut head).expect("a head"), 0, "{head}");
        }
        assert!(head.starts_with("HTTP/1.1 200") && head.contains("text/event-stream"), "{head}");
        stream.read_part();
        assert!(stream.text.ends_with(": still here\n\n"), "{}", stream.text);
        stream
    }

    /// Returns the next event's name, usually empty, and its data; none at the end. Comments are skipped.
    #[track_caller]
    pub fn next_event(&mut self) -> Option<(String, Value)> {
        loop {
            if let Some((event, rest)) = self.text.split_once("\n\n") {
                let field =
                    |name: &str| event.lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
                let (name, data) = (field("event: ").unwrap_or_default(), field("data: "));
                self.last_id = field("id: ").unwrap_or_else(|| std::mem::take(&mut self.last_id));
                self.text = rest.to_owned();
                if let Some(data) = data {
                    return Some((name, serde_json::from_str(&data).expect("JSON")));
                }
            } else if !self.read_part() {
                return None;
            }
        }
    }

    /// The data of the next event, which has no name.
    #[track_caller]
    pub fn data(&mut self) -> Value {
        let (name, data) = self.next_event().expect("an event");
        assert_eq!(name, "", "{data}");
        data
    }

    /// Reads a part of a body of unknown length; false at its end.
    fn read_part(&mut self) -> bool {
        let mut length = String::new();
        self.socket.read_line(&mut length).expect("a part's length");
        let length = usize::from_str_radix(length.trim(), 16).expect("a number");
        let mut part = vec![0; length + 2];
        self.socket.read_exact(&mut part).expect("a part");
        self.text += str::from_utf8(&part[..length]).expect("text");
        length > 0
    }
}
