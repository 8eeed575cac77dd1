//! Listening and accepting.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering};

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, UnixListener};

use crate::{Address, Source, Stream, unix};

/// A bound address. Clients are refused until [`Self::listen`].
#[derive(Debug)]
pub struct Bound {
    socket: Socket,
    address: Address,
    file: Option<SocketFile>,
    mode: u32,
}

/// The file of a Unix socket, until it is dropped.
#[derive(Debug)]
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // A leftover socket file is replaced at the next start.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Binds an address. The file of a Unix socket has this mode.
///
/// # Errors
/// The address is in use, is none of this machine's, or may not be used. For Unix sockets see [`unix::bind`].
pub fn bind(address: &Address, mode: u32) -> io::Result<Bound> {
    let (socket, file) = match address {
        Address::Tcp(tcp) => {
            let socket = Socket::new(Domain::for_address(*tcp), Type::STREAM, Some(Protocol::TCP))?;
            socket.set_reuse_address(true)?;
            socket.bind(&(*tcp).into())?;
            (socket, None)
        }
        Address::Unix(path) => (unix::bind(path, mode)?, Some(SocketFile(path.clone()))),
    };
    Ok(Bound { socket, address: address.clone(), file, mode })
}

impl Bound {
    /// Returns the address that was asked for.
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Listens, with at most `backlog` connections waiting to be accepted.
    ///
    /// # Errors
    /// Another process took the address at the same time, and listens there.
    pub fn listen(self, backlog: i32) -> io::Result<Listener> {
        let Self { socket, address, file, mode } = self;
        socket.listen(backlog)?;
        socket.set_nonblocking(true)?;
        let (socket, address) = match address {
            Address::Tcp(_) => {
                let listener = TcpListener::from_std(socket.into())?;
                let address = listener.local_addr()?;
                (Accepting::Tcp(listener), address.into())
            }
            Address::Unix(_) => {
                (Accepting::Unix(UnixListener::from_std(socket.into())?, AtomicU16::new(0)), address)
            }
        };
        Ok(Listener { socket, address, _file: file, mode })
    }
}

/// A socket that listens. The file of a Unix socket is removed when it is dropped.
#[derive(Debug)]
pub struct Listener {
    socket: Accepting,
    address: Address,
    _file: Option<SocketFile>,
    mode: u32,
}

#[derive(Debug)]
enum Accepting {
    Tcp(TcpListener),
    /// With the number of the next connection.
    Unix(UnixListener, AtomicU16),
}

impl Listener {
    /// Returns its address, with the port that it got.
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Stops listening, so that clients are refused, and keeps the address if it can.
    pub fn suspend(self) -> Suspended {
        let (address, mode) = (self.address.clone(), self.mode);
        drop(self);
        Suspended { bound: bind(&address, mode).ok(), address, mode }
    }

    /// Waits for a client. Cancel-safe.
    ///
    /// # Errors
    /// The process has too many files open, or the system too little memory.
    pub async fn accept(&self) -> io::Result<(Stream, Source)> {
        match &self.socket {
            Accepting::Tcp(listener) => {
                let (socket, client): (_, SocketAddr) = listener.accept().await?;
                // Without it small messages wait for acknowledgements; the connection works all the same.
                let _ = socket.set_nodelay(true);
                // A listener on `[::]` sees clients of IPv4 as `::ffff:a.b.c.d`, which is no loopback address.
                let client = match client.ip().to_canonical() {
                    ip if ip.is_ipv4() => SocketAddr::new(ip, client.port()),
                    _ => client,
                };
                Ok((Stream::Tcp(socket), Source::Tcp(client)))
            }
            Accepting::Unix(listener, next) => {
                let (socket, _) = listener.accept().await?;
                let process = socket.peer_cred().ok().and_then(|client| client.pid()).unwrap_or(0);
                let number = next.fetch_add(1, Ordering::Relaxed);
                Ok((Stream::Unix(socket), Source::Unix { process, number }))
            }
        }
    }
}

/// A listener that refuses clients for now.
#[derive(Debug)]
pub struct Suspended {
    bound: Option<Bound>,
    address: Address,
    mode: u32,
}

impl Suspended {
    /// Listens again, as [`Bound::listen`] does.
    ///
    /// # Errors
    /// Another process has taken the address meanwhile; the call may be repeated.
    pub fn resume(&mut self, backlog: i32) -> io::Result<Listener> {
        self.bound.take().map_or_else(|| bind(&self.address, self.mode), Ok)?.listen(backlog)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn client_of_a_unix_socket_is_known_by_its_process() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s");
        let bound = bind(&Address::Unix(path.clone()), 0o600).unwrap();
        assert!(std::os::unix::net::UnixStream::connect(&path).is_err(), "it does not listen yet");
        let listener = bound.listen(1).unwrap();
        let mut client = tokio::net::UnixStream::connect(&path).await.unwrap();
        let (mut server, source) = listener.accept().await.unwrap();
        let process = std::process::id();
        assert_eq!(source.to_string(), format!("unix:{process}:0"));
        assert!(source.ip().is_loopback());
        client.write_all(b"ping").await.unwrap();
        let mut read = [0; 4];
        server.read_exact(&mut read).await.unwrap();
        server.write_all(&read).await.unwrap();
        client.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"ping");
        drop(listener);
        assert!(!path.exists());
    }
}
