//! The PROXY protocol, versions 1 and 2: a proxy sends the client's address at the start of a connection.
//!
//! ```text
//! 1   PROXY TCP4 203.0.113.7 192.0.2.1 40000 5672\r\n           or TCP6, or UNKNOWN and anything
//! 2   signature (12)  version and command (1)  family (1)  length (2)  addresses and more (length)
//!     family 0x11: source (4) destination (4) source port (2) destination port (2); 0x21: the same with 16 for 4
//! ```

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::io::{AsyncRead, AsyncReadExt};

/// Bytes of a line of version 1 at most.
const LINE_BYTES_MAX: usize = 107;

/// How version 1 begins.
const WORD: &[u8] = b"PROXY ";

const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";

/// Addresses of a client, and of the server as the client sees it.
pub type Ends = (SocketAddr, SocketAddr);

/// Reads a header, and nothing after it. Returns none for the proxy's own connections and for unknown addresses.
///
/// # Errors
/// The connection fails, or begins with something else.
pub async fn read_header(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Ends>> {
    let mut start = [0; SIGNATURE.len()];
    // No more at first: a client that speaks another protocol may send less than a whole header, and wait.
    let (first, more) = start.split_at_mut(WORD.len());
    stream.read_exact(first).await?;
    if first != WORD && !SIGNATURE.starts_with(first) {
        return Err(invalid("expected a header of the PROXY protocol"));
    }
    stream.read_exact(more).await?;
    if start == SIGNATURE {
        let mut rest = [0; 4];
        stream.read_exact(&mut rest).await?;
        let [command, family, high, low] = rest;
        let mut addresses = vec![0; usize::from(u16::from_be_bytes([high, low]))];
        stream.read_exact(&mut addresses).await?;
        return binary(command, family, &addresses);
    }
    if !start.starts_with(WORD) {
        return Err(invalid("expected a header of the PROXY protocol"));
    }
    let mut line = start.to_vec();
    while !line.ends_with(b"\r\n") {
        if line.len() == LINE_BYTES_MAX {
            return Err(invalid("the PROXY header is too long"));
        }
        line.push(stream.read_u8().await?);
    }
    text(&line)
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}

/// Reads the line of version 1.
fn text(line: &[u8]) -> io::Result<Option<Ends>> {
    const EXPECTED: &str = "expected two addresses and two ports in the PROXY header";
    // Anything may follow UNKNOWN.
    let line = String::from_utf8_lossy(line);
    let words: Vec<&str> = line.trim_end().split(' ').skip(1).collect();
    match words[..] {
        ["UNKNOWN", ..] => Ok(None),
        [family @ ("TCP4" | "TCP6"), client, server, client_port, server_port] => {
            let end = |address: &str, port: &str| {
                let (address, number): (IpAddr, u16) = (address.parse().ok()?, port.parse().ok()?);
                // A port has no sign and no leading zeros.
                let is_valid = address.is_ipv4() == (family == "TCP4") && number.to_string() == port;
                is_valid.then(|| SocketAddr::new(address.to_canonical(), number))
            };
            let ends = end(client, client_port).zip(end(server, server_port));
            ends.map(Some).ok_or_else(|| invalid(EXPECTED))
        }
        _ => Err(invalid(EXPECTED)),
    }
}

/// Reads what follows the signature of version 2.
fn binary(command: u8, family: u8, addresses: &[u8]) -> io::Result<Option<Ends>> {
    const SHORT: &str = "the PROXY header is too short for its addresses";
    match (command, family) {
        // LOCAL: the proxy's health check.
        (0x20, _) => Ok(None),
        (0x21, 0x11) => {
            let ([client, server], ports) = split::<4>(addresses).ok_or_else(|| invalid(SHORT))?;
            Ok(Some(ends([client, server].map(|ip| IpAddr::V4(Ipv4Addr::from(ip))), ports)))
        }
        (0x21, 0x21) => {
            let ([client, server], ports) = split::<16>(addresses).ok_or_else(|| invalid(SHORT))?;
            Ok(Some(ends([client, server].map(|ip| Ipv6Addr::from(ip).to_canonical()), ports)))
        }
        // Unix sockets, and unspecified addresses.
        (0x21, _) if family >> 4 <= 3 && family & 0xf <= 2 => Ok(None),
        (0x21, _) => Err(invalid("expected a known address family and protocol in the PROXY header")),
        _ => Err(invalid("expected version 2 of the PROXY protocol")),
    }
}

fn ends([client, server]: [IpAddr; 2], [client_port, server_port]: [u16; 2]) -> Ends {
    (SocketAddr::new(client, client_port), SocketAddr::new(server, server_port))
}

/// Two addresses of `N` bytes and two ports; more may follow.
fn split<const N: usize>(bytes: &[u8]) -> Option<([[u8; N]; 2], [u16; 2])> {
    let (client, rest) = bytes.split_first_chunk()?;
    let (server, rest) = rest.split_first_chunk()?;
    let (ports, _) = rest.split_first_chunk::<4>()?;
    let [a, b, c, d] = *ports;
    Some(([*client, *server], [u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d])]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The result for these bytes, and how many of them were not read.
    fn read(mut bytes: &[u8]) -> (io::Result<Option<Ends>>, usize) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let result = runtime.block_on(read_header(&mut bytes));
        (result, bytes.len())
    }

    fn told(bytes: &[u8]) -> Option<String> {
        let (ends, left) = read(&[bytes, b"AMQP"].concat());
        assert_eq!(left, 4, "what follows is not read");
        ends.unwrap().map(|(client, server)| format!("{client} {server}"))
    }

    fn version_2(command: u8, family: u8, addresses: &[u8]) -> Vec<u8> {
        let length = (addresses.len() as u16).to_be_bytes();
        [&SIGNATURE[..], &[command, family], &length, addresses].concat()
    }

    #[test]
    fn both_versions_yield_the_client_address() {
        let line = b"PROXY TCP4 203.0.113.7 192.0.2.1 40000 5672\r\n";
        assert_eq!(told(line).unwrap(), "203.0.113.7:40000 192.0.2.1:5672");
        assert_eq!(told(b"PROXY TCP6 ::1 ::2 1 2\r\n").unwrap(), "[::1]:1 [::2]:2");
        assert_eq!(told(b"PROXY UNKNOWN\r\n"), None);
        let addresses = [203, 0, 113, 7, 192, 0, 2, 1, 0x9c, 0x40, 0x16, 0x28, b'm', b'o', b'r', b'e'];
        assert_eq!(told(&version_2(0x21, 0x11, &addresses)).unwrap(), "203.0.113.7:40000 192.0.2.1:5672");
        assert_eq!(told(&version_2(0x21, 0x21, &[0; 36])).unwrap(), "[::]:0 [::]:0");
        assert_eq!(told(&version_2(0x20, 0, &[])), None);
        assert_eq!(told(&version_2(0x21, 0x31, &[0; 216])), None);
    }

    #[test]
    fn anything_else_is_refused() {
        let long = format!("PROXY TCP4 {}\r\n", "1".repeat(200));
        for (bytes, expected) in [
            (&b"AMQP\0\0\x09\x01"[..], "expected a header of the PROXY protocol"),
            (b"PROXY TCP4 ::1 ::2 1 2\r\n", "expected two addresses and two ports in the PROXY header"),
            (
                b"PROXY TCP4 1.2.3.4 1.2.3.4 1 65536\r\n",
                "expected two addresses and two ports in the PROXY header",
            ),
            (long.as_bytes(), "the PROXY header is too long"),
            (&version_2(0x11, 0x11, &[0; 12]), "expected version 2 of the PROXY protocol"),
            (&version_2(0x21, 0x21, &[0; 35]), "the PROXY header is too short for its addresses"),
        ] {
            assert_eq!(read(bytes).0.unwrap_err().to_string(), expected);
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(
            command in prop::sample::select(vec![0x20, 0x21, 0x22]),
            family: u8,
            rest in prop::collection::vec(any::<u8>(), 0..300),
        ) {
            prop_assert!(read(&version_2(command, family, &rest)).1 == 0);
            let line = [b"PROXY TCP4 ", &rest[..], b"\r\n"].concat();
            let _ = read(&line);
            let _ = read(&rest);
        }
    }

    #[test]
    fn details_of_the_specification_hold() {
        assert_eq!(text(b"PROXY UNKNOWN \xff\r\n").unwrap(), None);
        for port in ["+80", "080"] {
            assert!(
                text(format!("PROXY TCP4 192.0.2.1 192.0.2.2 {port} 1\r\n").as_bytes()).is_err(),
                "{port}"
            );
        }
        assert!(binary(0x21, 0x41, &[]).is_err() && binary(0x21, 0x13, &[]).is_err());
        assert_eq!(binary(0x20, 0x41, &[]).unwrap(), None);
    }
}
