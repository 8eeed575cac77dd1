//! A client of the stream protocol that makes one request at a time.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use posthouse_stream::chunk::Delivered;
pub use posthouse_stream::wire::Writer;
use posthouse_stream::wire::{Frame, Reader};
pub use posthouse_stream::{Code, key};

use crate::tcp;

/// A connection to the virtual host `/`.
#[derive(Debug)]
pub struct StreamPeer(TcpStream);

impl StreamPeer {
    /// Opens a connection.
    #[track_caller]
    pub fn log_in(address: SocketAddr, user: &str, password: &str) -> Self {
        let mut peer = Self(tcp(address));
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
        assert_eq!([self.declare_publisher(stream), self.subscribe(stream, 0)], [Code::Ok as u16; 2]);
    }

    /// Declares the publisher 0, and returns the code of the response.
    pub fn declare_publisher(&mut self, stream: &str) -> u16 {
        self.call(key::DECLARE_PUBLISHER, |fields| _ = fields.u8(0).string("").string(stream))
    }

    /// Begins the subscription 0 at the first message, and returns the code of the response.
    pub fn subscribe(&mut self, stream: &str, credit: u16) -> u16 {
        self.call(key::SUBSCRIBE, |fields| _ = fields.u8(0).string(stream).u16(1).u16(credit))
    }

    /// Returns the messages of the next frame, which must be a delivery.
    #[track_caller]
    pub fn chunk(&mut self) -> Vec<Vec<u8>> {
        let content = &self.expect(key::DELIVER);
        let mut chunk = Delivered::read(Frame { key: key::DELIVER, version: 1, content }).expect("a chunk");
        (0..chunk.count).map(|_| chunk.messages.bytes().expect("a message").to_vec()).collect()
    }

    /// Like [`Self::publish`], and returns the code of the outcome, which must be the next frame.
    #[track_caller]
    pub fn try_publish(&mut self, message: &[u8]) -> u16 {
        self.publish(message);
        match self.frame() {
            (key::PUBLISH_CONFIRM, _) => Code::Ok as u16,
            (key::PUBLISH_ERROR, content) => u16::from_be_bytes(*content.last_chunk().expect("a code")),
            (other, _) => panic!("expected the outcome of a publish, got the key {other}"),
        }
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
        let (found, content) = self.frame();
        assert_eq!(found, key, "the key of {}", content.escape_ascii());
        content
    }

    /// Returns the key and the content of the next frame.
    #[track_caller]
    pub fn frame(&mut self) -> (u16, Vec<u8>) {
        let mut head = [0; 8];
        self.0.read_exact(&mut head).expect("a frame");
        let mut fields = Reader(&head);
        let mut content = vec![0; fields.u32().expect("a size") as usize - 4];
        self.0.read_exact(&mut content).expect("a whole frame");
        (fields.u16().expect("a key"), content)
    }

    /// Waits until the broker ends the connection without another frame.
    #[track_caller]
    pub fn ended(mut self) {
        assert_eq!(self.0.read(&mut [0]).expect("an orderly end"), 0);
    }
}
