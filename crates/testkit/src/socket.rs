//! The connections of peers.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::TIMEOUT;

/// A connection, with or without TLS.
pub trait Socket: Read + Write + Send + 'static {}

impl<T: Read + Write + Send + 'static> Socket for T {}

/// Connects without TLS. A read waits for at most [`TIMEOUT`].
#[track_caller]
pub fn tcp(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect_timeout(&address, TIMEOUT).expect("the broker accepts connections");
    stream.set_nodelay(true).and(stream.set_read_timeout(Some(TIMEOUT))).expect("socket options");
    stream
}
