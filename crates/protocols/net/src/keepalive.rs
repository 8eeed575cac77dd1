//! TCP keepalive for connections without heartbeats: otherwise a vanished host is never detected, and its
//! unacknowledged messages are never requeued.

use std::io;
use std::time::Duration;

use posthouse_sockets::Stream;
use socket2::{SockRef, TcpKeepalive};

/// Silence before the first probe, and between two.
const IDLE: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_secs(15);

/// Probes without an answer that end the connection: two minutes after the last sign of life.
const PROBES: u32 = 4;

/// Enables TCP keepalive. Unix sockets need none: the exit of a local process is detected anyway.
pub(super) fn enable(socket: &Stream) -> io::Result<()> {
    let Stream::Tcp(socket) = socket else { return Ok(()) };
    let keepalive = TcpKeepalive::new().with_time(IDLE).with_interval(INTERVAL).with_retries(PROBES);
    SockRef::from(socket).set_tcp_keepalive(&keepalive)
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn a_vanished_host_is_noticed_within_minutes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = Stream::from(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        assert!(!SockRef::from(&socket).keepalive().unwrap());
        enable(&socket).unwrap();
        let socket = SockRef::from(&socket);
        assert!(socket.keepalive().unwrap());
        let (idle, interval) =
            (socket.tcp_keepalive_time().unwrap(), socket.tcp_keepalive_interval().unwrap());
        assert_eq!(idle + interval * socket.tcp_keepalive_retries().unwrap(), Duration::from_secs(120));
    }
}
