//! Addresses of listeners and of their clients.

use std::fmt::{self, Display};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

/// How the address of a Unix socket begins.
const UNIX: &str = "unix:";

/// The address of a listener: `IP:PORT`, or `unix:/PATH`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Address {
    /// An address and a port.
    Tcp(SocketAddr),
    /// The absolute path of a Unix socket.
    Unix(PathBuf),
}

impl Address {
    /// Reads an address.
    pub fn parse(text: &str) -> Option<Self> {
        match text.strip_prefix(UNIX) {
            Some(path) => path.starts_with('/').then(|| Self::Unix(path.into())),
            None => text.parse().ok().map(Self::Tcp),
        }
    }

    /// Whether only programs on this machine can connect.
    pub fn is_local(&self) -> bool {
        match self {
            Self::Tcp(address) => address.ip().to_canonical().is_loopback(),
            Self::Unix(_) => true,
        }
    }

    /// Returns the IP address, or the path.
    pub fn host(&self) -> String {
        match self {
            Self::Tcp(address) => address.ip().to_string(),
            Self::Unix(path) => path.display().to_string(),
        }
    }

    /// Returns the port; 0 for a Unix socket.
    pub fn port(&self) -> u16 {
        match self {
            Self::Tcp(address) => address.port(),
            Self::Unix(_) => 0,
        }
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self::Tcp(address)
    }
}

impl Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "{UNIX}{}", path.display()),
        }
    }
}

/// The client's end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    /// An address and a port.
    Tcp(SocketAddr),
    /// A program on this machine that uses a Unix socket.
    Unix {
        /// Its process identifier; 0 if unknown.
        process: i32,
        /// Distinguishes the connections of one process.
        number: u16,
    },
}

impl Source {
    /// Returns the IP address. Clients of a Unix socket have that of this machine, whose rules hold for them.
    pub fn ip(&self) -> IpAddr {
        match self {
            Self::Tcp(address) => address.ip(),
            Self::Unix { .. } => Ipv4Addr::LOCALHOST.into(),
        }
    }
}

impl Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix { process, number } => write!(f, "{UNIX}{process}:{number}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_they_are_shown() {
        for (text, is_local, host, port) in [
            ("127.0.0.1:5672", true, "127.0.0.1", 5672),
            ("[::ffff:127.0.0.1]:1", true, "::ffff:127.0.0.1", 1),
            ("0.0.0.0:5672", false, "0.0.0.0", 5672),
            ("unix:/run/a b:1.sock", true, "/run/a b:1.sock", 0),
        ] {
            let address = Address::parse(text).unwrap();
            assert_eq!(address.to_string(), text);
            assert_eq!((address.is_local(), address.host().as_str(), address.port()), (is_local, host, port));
        }
        for wrong in ["", "5672", "localhost:5672", "unix:", "unix:run/x", "/run/x"] {
            assert_eq!(Address::parse(wrong), None, "{wrong}");
        }
    }
}
