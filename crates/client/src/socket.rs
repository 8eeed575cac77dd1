//! The socket of a connection, with TLS for addresses that ask for it.

use std::cell::RefCell;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use anyhow::Result;
use posthouse_tls::ClientConnection;
use posthouse_tls::client::{self, ClientSettings};
use posthouse_tls::pieces;

use super::uri::Uri;
use super::{PATIENCE, TICK};

/// Bytes of one read: less than the readers' free capacity, so that no decrypted byte stays behind.
const READ_BYTES: usize = 192 << 10;
/// Bytes that may wait to be encrypted and written.
const WRITE_BYTES: usize = 256 << 10;

/// Reads and writes as a [`TcpStream`] does.
pub struct Socket {
    tcp: TcpStream,
    tls: Option<RefCell<Tls>>,
}

struct Tls {
    connection: ClientConnection,
    encrypted: Box<[u8]>,
}

impl Socket {
    /// Connects. Reads and writes give up after a [`TICK`] with `WouldBlock`.
    pub fn connect(uri: &Uri, settings: &ClientSettings) -> Result<Self> {
        let tcp = TcpStream::connect((uri.host.as_str(), uri.port))?;
        tcp.set_nodelay(true)?;
        if !uri.is_secure {
            return Self { tcp, tls: None }.ticking();
        }
        let mut connection = client::connect(&uri.host, settings)?;
        connection.set_buffer_limit(Some(WRITE_BYTES));
        tcp.set_read_timeout(Some(PATIENCE))?;
        while connection.is_handshaking() {
            connection.complete_io(&mut &tcp).map_err(|error| match error.kind() {
                ErrorKind::WouldBlock => {
                    let text = format!("the broker has not answered in TLS for {} s", PATIENCE.as_secs());
                    io::Error::new(ErrorKind::TimedOut, text)
                }
                _ => posthouse_tls::cures::with_cure(error),
            })?;
        }
        let encrypted = vec![0; READ_BYTES].into();
        Self { tcp, tls: Some(RefCell::new(Tls { connection, encrypted })) }.ticking()
    }

    /// Connects without verifying the broker's certificate, for measurements.
    pub fn connect_to_anybody(uri: &Uri) -> Result<Self> {
        Self::connect(uri, &ClientSettings { accepts_any: true, ..ClientSettings::default() })
    }

    fn ticking(self) -> Result<Self> {
        self.tcp.set_read_timeout(Some(TICK))?;
        self.tcp.set_write_timeout(Some(TICK))?;
        Ok(self)
    }

    /// Writes everything, as long as the broker takes some of it within [`PATIENCE`].
    pub fn send(&self, mut bytes: &[u8]) -> io::Result<()> {
        let mut stream = self;
        let mut last_progress = Instant::now();
        while !bytes.is_empty() || self.has_unsent() {
            let written = if bytes.is_empty() { stream.flush().map(|()| 0) } else { stream.write(bytes) };
            let has_progressed = match written {
                Ok(n) => {
                    bytes = &bytes[n..];
                    n > 0 || !self.has_unsent()
                }
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => false,
                Err(e) => return Err(e),
            };
            if has_progressed {
                last_progress = Instant::now();
            } else if last_progress.elapsed() > PATIENCE {
                let text = format!("the broker has read no data for {} s", PATIENCE.as_secs());
                return Err(io::Error::new(ErrorKind::TimedOut, text));
            }
        }
        Ok(())
    }

    /// Writes as much as a non-blocking socket accepts now; 0 if it accepts nothing.
    pub fn write_now(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut stream = self;
        loop {
            match stream.write(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(0),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }

    /// Returns the socket without TLS.
    pub fn tcp(&self) -> &TcpStream {
        &self.tcp
    }

    /// Returns whether encrypted bytes wait for the socket.
    pub fn has_unsent(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.borrow().connection.wants_write())
    }
}

impl Tls {
    /// Writes pending output; returns whether all of it was written.
    fn flush(&mut self, mut socket: &TcpStream) -> io::Result<bool> {
        while self.connection.wants_write() {
            match self.connection.write_tls(&mut socket) {
                Ok(_) => {}
                Err(problem) if problem.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(problem) => return Err(problem),
            }
        }
        Ok(true)
    }

    /// Decrypts as much as there is in one read.
    fn read(&mut self, mut socket: &TcpStream, into: &mut [u8]) -> io::Result<usize> {
        self.flush(socket)?;
        let bytes = socket.read(&mut self.encrypted)?;
        let (mut rest, mut filled) = (&self.encrypted[..bytes], 0);
        while !rest.is_empty() {
            self.connection.read_tls(&mut rest)?;
            let state = self.connection.process_new_packets().map_err(io::Error::other)?;
            let end = filled + state.plaintext_bytes_to_read();
            self.connection.reader().read_exact(&mut into[filled..end])?;
            filled = end;
        }
        match (filled, bytes) {
            // A partial record, or only a TLS control message.
            (0, 1..) => Err(ErrorKind::WouldBlock.into()),
            _ => Ok(filled),
        }
    }

    fn write(&mut self, socket: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
        if !self.flush(socket)? {
            return Err(ErrorKind::WouldBlock.into());
        }
        let written = pieces::write(self.connection.writer(), &[IoSlice::new(bytes)])?;
        self.flush(socket)?;
        Ok(written)
    }
}

impl Read for &Socket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match &self.tls {
            Some(tls) => tls.borrow_mut().read(&self.tcp, into),
            None => (&self.tcp).read(into),
        }
    }
}

impl Write for &Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &self.tls {
            Some(tls) => tls.borrow_mut().write(&self.tcp, bytes),
            None => (&self.tcp).write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &self.tls {
            Some(tls) => tls.borrow_mut().flush(&self.tcp).map(drop),
            None => Ok(()),
        }
    }
}
