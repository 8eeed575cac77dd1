//! A STOMP client at the level of frames. It shares no code with the broker, and neither writes nor reads escapes.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;

use crate::{Socket, tcp};

/// A STOMP client at the level of frames.
pub struct StompPeer {
    stream: BufReader<Box<dyn Socket>>,
    /// Messages that arrived while another frame was awaited.
    messages: VecDeque<Frame>,
    receipts: u64,
}

/// A frame of the broker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    /// Its command.
    pub command: String,
    /// Its headers as they were written, in order.
    pub headers: Vec<(String, String)>,
    /// Its body.
    pub body: Vec<u8>,
}

impl Frame {
    /// Returns the value of a header; empty if it has none.
    pub fn header(&self, name: &str) -> &str {
        self.headers.iter().find(|(other, _)| other == name).map_or("", |(_, value)| value)
    }

    /// Returns its body as a text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

impl StompPeer {
    /// Connects, and sends nothing.
    #[track_caller]
    pub fn connect(address: SocketAddr) -> Self {
        Self::over(tcp(address))
    }

    /// Takes a connection, and sends nothing.
    pub fn over(socket: impl Socket) -> Self {
        Self { stream: BufReader::new(Box::new(socket)), messages: VecDeque::new(), receipts: 0 }
    }

    /// Logs in as guest, with version 1.2.
    #[track_caller]
    pub fn guest(address: SocketAddr) -> Self {
        Self::log_in(address, &[("login", "guest"), ("passcode", "guest")])
    }

    /// Logs in with version 1.2 and these headers, and must be accepted.
    #[track_caller]
    pub fn log_in(address: SocketAddr, headers: &[(&str, &str)]) -> Self {
        let mut peer = Self::connect(address);
        let lines: String = headers.iter().flat_map(|(name, value)| [name, ":", value, "\n"]).collect();
        peer.send_bytes(format!("CONNECT\n{lines}accept-version:1.2\n\n\0").as_bytes());
        let answer = peer.frame().expect("an answer");
        assert_eq!(answer.command, "CONNECTED", "{}", answer.text());
        peer
    }

    /// Sends bytes.
    #[track_caller]
    pub fn send_bytes(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).expect("the broker reads");
    }

    /// Encodes a frame. `head` has the command and the headers with spaces between them, and `~` for a space in one.
    pub fn encode(head: &str, body: impl AsRef<[u8]>) -> Vec<u8> {
        let (head, body) = (head.replace(' ', "\n").replace('~', " "), body.as_ref());
        [format!("{head}\ncontent-length:{}\n\n", body.len()).as_bytes(), body, b"\0"].concat()
    }

    /// Sends a frame, as in [`Self::encode`].
    #[track_caller]
    pub fn send(&mut self, head: &str, body: impl AsRef<[u8]>) {
        self.send_bytes(&Self::encode(head, body));
    }

    /// Sends a frame, and waits for its receipt.
    #[track_caller]
    pub fn call(&mut self, head: &str, body: impl AsRef<[u8]>) {
        let answer = self.ask(head, body);
        assert_eq!(answer.command, "RECEIPT", "{head}: {}", answer.text());
    }

    /// Sends a frame that must end the connection. Returns the header `message` and the body of the ERROR.
    #[track_caller]
    pub fn refused(&mut self, head: &str, body: impl AsRef<[u8]>) -> (String, String) {
        let answer = self.ask(head, body);
        assert_eq!((&*answer.command, self.frame()), ("ERROR", None), "{head}");
        (answer.header("message").to_owned(), answer.text())
    }

    #[track_caller]
    fn ask(&mut self, head: &str, body: impl AsRef<[u8]>) -> Frame {
        self.receipts += 1;
        self.send(&format!("{head} receipt:{}", self.receipts), body);
        let answer = self.answer().expect("an answer");
        assert_eq!(answer.header("receipt-id"), self.receipts.to_string(), "{head}: {}", answer.text());
        answer
    }

    /// Returns the next frame that is no message; none when the connection has ended.
    #[track_caller]
    pub fn answer(&mut self) -> Option<Frame> {
        loop {
            match self.frame()? {
                message if message.command == "MESSAGE" => self.messages.push_back(message),
                other => return Some(other),
            }
        }
    }

    /// Returns the next message.
    #[track_caller]
    pub fn message(&mut self) -> Frame {
        let message = self.messages.pop_front().or_else(|| self.frame()).expect("a message");
        assert_eq!(message.command, "MESSAGE", "{}", message.text());
        message
    }

    /// Returns the bodies of the next messages.
    #[track_caller]
    pub fn texts(&mut self, count: usize) -> Vec<String> {
        (0..count).map(|_| self.message().text()).collect()
    }

    /// Acknowledges a message, and waits for the receipt.
    #[track_caller]
    pub fn ack(&mut self, message: &Frame) {
        self.call(&format!("ACK id:{}", message.header("ack")), "");
    }

    /// Disconnects, and waits for the receipt and the end.
    #[track_caller]
    pub fn disconnect(mut self) {
        self.call("DISCONNECT", "");
        assert_eq!(self.frame(), None);
    }

    /// Reads a line, which may be a heartbeat; none when the connection has ended.
    #[track_caller]
    pub fn line(&mut self) -> Option<String> {
        let mut line = String::new();
        match self.stream.read_line(&mut line) {
            Err(problem) if problem.kind() != std::io::ErrorKind::ConnectionReset => panic!("{problem}"),
            _ => line.strip_suffix('\n').map(str::to_owned),
        }
    }

    #[track_caller]
    fn frame(&mut self) -> Option<Frame> {
        let command = std::iter::from_fn(|| self.line()).find(|line| !line.is_empty())?;
        let lines = std::iter::from_fn(|| self.line())
            .map_while(|line| line.split_once(':').map(|(name, value)| (name.to_owned(), value.to_owned())));
        let mut frame = Frame { command, headers: lines.collect(), body: Vec::new() };
        frame.body.resize(frame.header("content-length").parse().unwrap_or(0) + 1, 1);
        self.stream.read_exact(&mut frame.body).ok()?;
        assert_eq!(frame.body.pop(), Some(0), "{frame:?}");
        Some(frame)
    }
}
