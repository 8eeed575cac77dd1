//! A client of the stream protocol that makes one request at a time.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use posthouse_stream::wire::{Reader, Writer};
pub use posthouse_stream::{Code, key};

use crate::TIMEOUT;

/// A connection to the virtual host `/`.
#[derive(Debug)]
pub struct StreamPeer(TcpStream);

impl StreamPeer {
    /// Opens a connection.
    #[track_caller]
    pub fn log_in(address: SocketAddr, user: &str, password: &str) -> Self {
        let mut peer = Self(TcpStream::connect(address).expect("a connection"));
        peer.0.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        assert_eq!(peer.authenticate(user, password), Code::Ok as u16);
        peer.expect(key::TUNE);
        peer.send(key::TUNE, |fields| _ = fields.u32(0).u32(0));
        assert_eq!(peer.call(key::OPEN, |fields| _ = fields.string("/")), Code::Ok as u16);
        peer
    }

    /// Sends credentials, and returns the code of the response.
    pub fn authenticate(&mut self, user: &str, password: &str) -> u16 {
        let response = format!("\0{user}\0{password}");
        self.call(key::SASL_AUTHENTICATE, |fields| _ = fields.string("PLAIN").bytes(response.as_bytes()))
    }

    /// Creates a stream, and returns the code of the response.
    pub fn create(&mut self, stream: &str) -> u16 {
        self.call(key::CREATE, |fields| _ = fields.string(stream).pairs(&[]))
    }

    /// Declares the publisher 0 and the subscription 0, which has no credit.
    #[track_caller]
    pub fn attach(&mut self, stream: &str) {
        let declared = self.call(key::DECLARE_PUBLISHER, |fields| _ = fields.u8(0).string("").string(stream));
        let subscribed = self.call(key::SUBSCRIBE, |fields| _ = fields.u8(0).string(stream).u16(1).u16(0));
        assert_eq!([declared, subscribed], [Code::Ok as u16; 2]);
    }

    /// Publishes a message by the publisher 0.
    pub fn publish(&mut self, message: &[u8]) {
        self.send(key::PUBLISH, |fields| _ = fields.u8(0).u32(1).u64(0).bytes(message));
    }

    /// Makes a request, and returns the code of its response, which must be the next frame.
    #[track_caller]
    pub fn call(&mut self, key: u16, fill: impl FnOnce(&mut Writer<'_>)) -> u16 {
        self.send(key, |fields| fill(fields.u32(1)));
        Reader(&self.expect(key | key::RESPONSE)[4..]).u16().expect("a code")
    }

    /// Sends a frame.
    pub fn send(&mut self, key: u16, fill: impl FnOnce(&mut Writer<'_>)) {
        let mut frame = Vec::new();
        fill(&mut Writer::new(&mut frame, key));
        self.0.write_all(&frame).expect("an open connection");
    }

    /// Returns the content of the next frame, which must have this key.
    #[track_caller]
    pub fn expect(&mut self, key: u16) -> Vec<u8> {
        let mut head = [0; 8];
        self.0.read_exact(&mut head).expect("a frame");
        let mut fields = Reader(&head);
        let mut content = vec![0; fields.u32().expect("a size") as usize - 4];
        self.0.read_exact(&mut content).expect("a whole frame");
        assert_eq!(fields.u16(), Ok(key), "the key of {}", content.escape_ascii());
        content
    }

    /// Waits until the broker ends the connection without another frame.
    #[track_caller]
    pub fn ended(mut self) {
        assert_eq!(self.0.read(&mut [0]).expect("an orderly end"), 0);
    }
}
