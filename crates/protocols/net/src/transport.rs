//! The bytes of a connection: a socket, with TLS between it and the session where the listener has that, and WebSocket
//! where the connection began as HTTP.

use std::future::Future;
use std::io::{self, BufRead, ErrorKind, IoSlice, Write};
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use posthouse_sockets::Stream;
use posthouse_tls::cures::with_cure;
use posthouse_tls::hello::Hello;
use posthouse_tls::peer::{PeerCertificate, PeerNames};
use posthouse_tls::server::{Facts, Tls};
use posthouse_tls::{ServerConnection, pieces};
use posthouse_vhosts::connection::info::TlsTerms;
use posthouse_vhosts::memory::SMALL_BYTES;
use tokio::io::AsyncReadExt;

use super::protocol::FrameBytes;
use super::web_socket::WebSocket;

/// Encrypted bytes that are written at a time: as much as a session encodes, and its records' frames. With fewer,
/// clients wake up more often for less.
const WRITE_BYTES_MAX: usize = 288 << 10;

/// Bytes of one encrypted record and its frame at most.
const RECORD_BYTES_MAX: usize = 18 << 10;

/// Encrypted bytes that are read from the socket at a time, so that they are still in the cache when decrypted.
const ENCRYPTED_BYTES_MAX: usize = 64 << 10;

/// Full reads that a connection makes before it yields: a few milliseconds at most, for which other connections wait
/// only if all threads are busy.
const READS_PER_TURN: u8 = 2;
const SECURED_READS_PER_TURN: u8 = 16;

#[derive(Debug)]
pub(crate) struct Transport {
    /// The socket.
    pub(super) socket: Stream,
    secured: Option<Box<Secured>>,
    web_socket: Option<Box<WebSocket>>,
    /// Full reads since the connection's task last yielded.
    reads: u8,
}

#[derive(Debug)]
struct Secured {
    /// The TLS state, which also buffers encrypted output.
    connection: ServerConnection,
    /// Encrypted bytes that were read.
    received: Vec<u8>,
    /// How the stream ended; reported after all earlier data.
    end: Option<io::Result<()>>,
}

/// The result of a read.
pub(super) struct Received {
    /// Bytes for the session; 0 at the end of the stream, none while there are none.
    pub(super) bytes: Option<usize>,
    /// Whether the socket may have more.
    pub(super) may_have_more: bool,
}

impl Transport {
    /// A plain connection.
    pub(super) fn plain(socket: Stream) -> Self {
        Self { socket, secured: None, web_socket: None, reads: 0 }
    }

    /// A connection that began as HTTP, whose client speaks WebSocket now; with the encryption that it may have.
    pub(super) fn upgraded(
        socket: Stream,
        tls: Option<ServerConnection>,
        text_frames: Option<FrameBytes>,
    ) -> Self {
        let secured = tls.map(|connection| Box::new(Secured::new(connection)));
        Self { socket, secured, web_socket: Some(Box::new(WebSocket::new(text_frames))), reads: 0 }
    }

    /// Runs the TLS handshake. Returns the terms, and the user that the client's certificate names. Data that arrives
    /// with the end of the handshake is appended to `input`.
    pub(super) async fn secure(
        &mut self,
        tls: &Tls,
        input: &mut Vec<u8>,
    ) -> io::Result<(TlsTerms, Option<PeerNames>)> {
        let secured = match &mut self.secured {
            Some(secured) => secured,
            none => {
                let hello = Hello::read(&mut self.socket).await?;
                let connection = tls.accept(&hello).map_err(io::Error::other)?;
                let secured =
                    none.insert(Box::new(Secured { received: hello.0, ..Secured::new(connection) }));
                secured.decrypt(input).inspect_err(|_| drop(secured.flush(&self.socket)))?;
                secured.received.clear();
                secured
            }
        };
        loop {
            while !secured.flush(&self.socket)? {
                self.socket.writable().await?;
            }
            if !secured.connection.is_handshaking() {
                return Ok(secured.terms(tls));
            }
            self.socket.readable().await?;
            let received = secured.read(&mut self.socket, input, RECORD_BYTES_MAX);
            if received.inspect_err(|_| drop(secured.flush(&self.socket)))?.bytes == Some(0) {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Returns the host name in the client's TLS handshake.
    pub(super) fn server_name(&self) -> Option<&str> {
        self.secured.as_ref()?.connection.server_name()
    }

    /// Appends the available input to `input`, about `wanted` bytes at most.
    pub(super) fn read(&mut self, input: &mut Vec<u8>, wanted: usize) -> io::Result<Received> {
        if self.web_socket.as_ref().is_some_and(|web_socket| web_socket.has_ended()) {
            return Ok(Received { bytes: Some(0), may_have_more: false });
        }
        let start = input.len();
        let received = self.read_framed(input, wanted)?;
        match &mut self.web_socket {
            Some(web_socket) if received.bytes != Some(0) => {
                web_socket.decode(input, start)?;
                let bytes = Some(input.len() - start).filter(|bytes| *bytes > 0);
                Ok(Received { bytes, may_have_more: received.may_have_more || web_socket.has_ended() })
            }
            _ => Ok(received),
        }
    }

    /// Decodes the bytes that the client sent before the connection was handed over.
    pub(super) fn take_early(&mut self, input: &mut Vec<u8>) -> io::Result<()> {
        self.web_socket.as_mut().map_or(Ok(()), |web_socket| web_socket.decode(input, 0))
    }

    fn read_framed(&mut self, input: &mut Vec<u8>, wanted: usize) -> io::Result<Received> {
        if input.capacity() - input.len() < wanted {
            input.reserve(wanted);
        }
        match &mut self.secured {
            Some(secured) => secured.read(&mut self.socket, input, wanted),
            None => {
                let capacity = read_room(input);
                let bytes = poll_read(&mut self.socket, input)?;
                Ok(Received { bytes, may_have_more: bytes == Some(capacity) })
            }
        }
    }

    /// Writes slices in order. Returns how many bytes the connection accepted.
    pub(crate) fn write(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let Self { socket, secured, web_socket, .. } = self;
        match web_socket {
            Some(web_socket) => web_socket.write(parts, |parts| write(socket, secured, parts)),
            None => write(socket, secured, parts),
        }
    }

    /// Flushes buffered TLS records and WebSocket control frames. Returns whether nothing is left.
    pub(crate) fn flush(&mut self) -> io::Result<bool> {
        let Self { socket, secured, web_socket, .. } = self;
        if let Some(web_socket) = web_socket
            && !web_socket.flush(|parts| write(socket, secured, parts))?
        {
            return Ok(false);
        }
        match secured {
            Some(secured) => secured.flush(socket),
            None => Ok(true),
        }
    }

    /// See [`WebSocket::ping`].
    pub(super) fn ping(&mut self) {
        self.web_socket.iter_mut().for_each(|web_socket| web_socket.ping());
    }

    /// Returns whether a ping was answered since the last call.
    pub(super) fn take_pong(&mut self) -> bool {
        self.web_socket.as_mut().is_some_and(|web_socket| web_socket.take_pong())
    }

    /// Whether [`Self::flush`] has anything to write.
    #[inline]
    pub(super) fn has_pending(&self) -> bool {
        self.secured.as_ref().is_some_and(|secured| secured.connection.wants_write())
            || self.web_socket.as_ref().is_some_and(|web_socket| web_socket.has_pending())
    }

    /// Whether a connection with more input reads again without yielding. Processing a full read takes long enough
    /// for another thread to deliver the previous one meanwhile.
    #[inline]
    pub(super) fn keeps_turn(&mut self) -> bool {
        let most = if self.secured.is_some() { SECURED_READS_PER_TURN } else { READS_PER_TURN };
        self.reads = (self.reads + 1) % most;
        self.reads != 0
    }

    /// Tells the client that nothing more comes. Its input can still be read.
    pub(super) fn end_writing(&mut self) {
        self.send_closings();
        if !self.has_pending() {
            let _ = self.socket.end_writing();
        }
    }

    /// Closes WebSocket and TLS, once and without waiting.
    fn send_closings(&mut self) {
        if let Some(web_socket) = &mut self.web_socket {
            web_socket.queue_close();
            let _ = self.flush();
        }
        // Without it the client cannot tell the end from a connection that was cut.
        if let Some(secured) = &mut self.secured {
            secured.connection.send_close_notify();
            let _ = secured.flush(&self.socket);
        }
    }

    /// Shrinks the buffers after a burst.
    pub(super) fn shrink(&mut self) {
        if let Some(secured) = &mut self.secured {
            secured.received = Vec::new();
        }
    }
}

/// Writes slices in order, encrypted if TLS is on. Returns how many bytes were accepted.
fn write(socket: &Stream, secured: &mut Option<Box<Secured>>, parts: &[IoSlice<'_>]) -> io::Result<usize> {
    match secured {
        None if parts.len() == 1 => socket.try_write(&parts[0]),
        None => socket.try_write_vectored(parts),
        Some(secured) => secured.write(socket, parts),
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.send_closings();
    }
}

/// A non-blocking [`Write`] adapter for a socket.
struct NonBlocking<'a>(&'a Stream);

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads without blocking; none if there is no input.
fn poll_read(socket: &mut Stream, into: &mut Vec<u8>) -> io::Result<Option<usize>> {
    // Polled rather than tried: a short read then clears readiness, which saves another system call.
    let mut context = Context::from_waker(Waker::noop());
    let mut socket = socket.take(read_room(into) as u64);
    match pin!(socket.read_buf(into)).poll(&mut context) {
        Poll::Ready(bytes) => bytes.map(Some),
        Poll::Pending => Ok(None),
    }
}

/// Returns the most bytes of a read. The buffer of a large frame has room for far more than memory is checked for.
fn read_room(buffer: &Vec<u8>) -> usize {
    let room = buffer.capacity() - buffer.len();
    if buffer.capacity() > 4 * SMALL_BYTES { room.min(SMALL_BYTES) } else { room }
}

impl Secured {
    fn new(mut connection: ServerConnection) -> Self {
        connection.set_buffer_limit(Some(WRITE_BYTES_MAX));
        Self { connection, received: Vec::new(), end: None }
    }

    fn terms(&self, tls: &Tls) -> (TlsTerms, Option<PeerNames>) {
        let Facts { protocol, cipher, key_exchange } = Facts::of(&self.connection);
        let terms = TlsTerms { protocol, cipher, key_exchange, certificate: None, login_name: None };
        match tls.peer(&self.connection) {
            None => (terms, None),
            Some(PeerCertificate { subject, issuer, validity, serial_number, names }) => {
                let certificate = Some([subject, issuer, validity, serial_number]);
                (TlsTerms { certificate, login_name: names.user.clone(), ..terms }, Some(names))
            }
        }
    }

    fn read(&mut self, socket: &mut Stream, input: &mut Vec<u8>, wanted: usize) -> io::Result<Received> {
        let (before, mut left, mut may_have_more) = (input.len(), wanted, true);
        while self.end.is_none() && may_have_more && left > 0 {
            self.received.reserve_exact(wanted.clamp(RECORD_BYTES_MAX, ENCRYPTED_BYTES_MAX));
            let capacity = self.received.capacity();
            left = left.saturating_sub(capacity);
            let read = poll_read(socket, &mut self.received);
            may_have_more = matches!(read, Ok(Some(bytes)) if bytes == capacity);
            self.end = match read {
                Ok(Some(0)) => Some(Ok(())),
                Ok(_) => self.decrypt(input).transpose(),
                Err(problem) => Some(Err(problem)),
            };
            self.received.clear();
        }
        let bytes = Some(input.len() - before).filter(|bytes| *bytes > 0);
        match self.end.take_if(|_| bytes.is_none()) {
            None => Ok(Received { bytes, may_have_more: may_have_more || self.end.is_some() }),
            Some(end) => end.map(|()| Received { bytes: Some(0), may_have_more: false }),
        }
    }

    /// Appends decrypted bytes to `input`. Returns `Some` if the client has sent close_notify.
    fn decrypt(&mut self, input: &mut Vec<u8>) -> io::Result<Option<()>> {
        let mut encrypted = &self.received[..];
        while !encrypted.is_empty() {
            self.connection.read_tls(&mut encrypted)?;
            let state = self.connection.process_new_packets();
            let state =
                state.map_err(|problem| with_cure(io::Error::new(ErrorKind::InvalidData, problem)))?;
            let end = input.len() + state.plaintext_bytes_to_read();
            let mut reader = self.connection.reader();
            while input.len() < end {
                let part = reader.fill_buf()?;
                pieces::append(input, part);
                let bytes = part.len();
                reader.consume(bytes);
            }
            if state.peer_has_closed() {
                return Ok(Some(()));
            }
        }
        Ok(None)
    }

    fn write(&mut self, socket: &Stream, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match self.flush(socket)? {
            true => pieces::write(self.connection.writer(), parts),
            false => Err(ErrorKind::WouldBlock.into()),
        }
    }

    /// Writes buffered records. Returns whether nothing is left.
    fn flush(&mut self, socket: &Stream) -> io::Result<bool> {
        while self.connection.wants_write() {
            match self.connection.write_tls(&mut NonBlocking(socket)) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(_) => {}
                Err(problem) if problem.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(problem) => return Err(problem),
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use posthouse_tls::ClientConnection;
    use posthouse_tls::client::connect_to_anybody;
    use posthouse_tls::generate::make_certificates;
    use posthouse_tls::peer::LoginFrom;
    use posthouse_tls::server::{ClientCertificates, TlsSettings};
    use socket2::SockRef;
    use tokio::net::TcpListener;

    use super::*;

    /// Returns TLS with a newly generated certificate.
    fn tls() -> Tls {
        let directory = tempfile::tempdir().unwrap();
        make_certificates(directory.path(), vec!["localhost".to_owned()], "guest").unwrap();
        let settings = TlsSettings {
            cert_files: vec![directory.path().join("server_certificate.pem")],
            key_files: vec![directory.path().join("server_key.pem")],
            ca_file: None,
            crl_file: None,
            client_certificates: ClientCertificates::Ignored,
            speaks_tls12: false,
            restrictions: Default::default(),
            login_from: LoginFrom::default(),
            client_id_from: None,
        };
        Tls::load(settings).unwrap()
    }

    /// The server's side of a connection, and what `client` returns for its own.
    async fn connected<T: Send + 'static>(
        client: impl FnOnce(ClientConnection, std::net::TcpStream) -> T + Send + 'static,
    ) -> (Transport, Vec<u8>, std::thread::JoinHandle<T>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let client = std::thread::spawn(move || {
            let socket = std::net::TcpStream::connect(address).unwrap();
            client(connect_to_anybody("localhost").unwrap(), socket)
        });
        let (mut transport, mut input) =
            (Transport::plain(listener.accept().await.unwrap().0.into()), Vec::new());
        transport.secure(&tls(), &mut input).await.unwrap();
        (transport, input, client)
    }

    #[tokio::test]
    async fn data_sent_with_the_end_of_the_tls_handshake_is_kept() {
        let (mut transport, mut input, client) = connected(|mut client, mut socket| {
            client.writer().write_all(b"hello").unwrap();
            // Written at once with the end of the handshake.
            client.complete_io(&mut socket).unwrap();
            socket
        })
        .await;
        while input.is_empty() {
            transport.socket.readable().await.unwrap();
            transport.read(&mut input, RECORD_BYTES_MAX).unwrap();
        }
        assert_eq!(input, b"hello");
        drop(client.join().unwrap());
    }

    #[tokio::test]
    async fn every_byte_arrives_once_both_ways_and_then_the_end() {
        let sent: Vec<u8> = (0..2_000_000_u32).flat_map(u32::to_le_bytes).collect();
        let expected = sent.clone();
        let (mut transport, mut input, client) = connected(move |mut client, mut socket| {
            client.set_buffer_limit(None);
            client.complete_io(&mut socket).unwrap();
            for part in sent.chunks(1_000_003) {
                client.refresh_traffic_keys().unwrap();
                client.writer().write_all(part).unwrap();
                client.write_tls(&mut socket).unwrap();
            }
            client.send_close_notify();
            while client.wants_write() {
                client.write_tls(&mut socket).unwrap();
            }
            let (mut back, mut piece) = (Vec::new(), [0; 5_000]);
            loop {
                match client.reader().read(&mut piece) {
                    Ok(0) => return back,
                    Ok(bytes) => back.extend_from_slice(&piece[..bytes]),
                    Err(problem) => {
                        assert_eq!(problem.kind(), ErrorKind::WouldBlock, "no close_notify was sent");
                        client.read_tls(&mut socket).unwrap();
                        client.process_new_packets().unwrap();
                    }
                }
            }
        })
        .await;
        loop {
            match transport.read(&mut input, 256 << 10).unwrap().bytes {
                Some(0) => break,
                Some(_) => {}
                None => transport.socket.readable().await.unwrap(),
            }
        }
        assert!(input == expected, "{} bytes came", input.len());
        SockRef::from(&transport.socket).set_send_buffer_size(10_000).unwrap();
        let (mut rest, mut blocked) = (&input[..], 0);
        while !rest.is_empty() {
            let (first, second) = rest.split_at(rest.len().min(1_000));
            match transport.write(&[IoSlice::new(first), IoSlice::new(second)]) {
                Ok(bytes) => rest = &rest[bytes..],
                Err(problem) => {
                    assert_eq!(problem.kind(), ErrorKind::WouldBlock);
                    blocked += 1;
                    transport.socket.writable().await.unwrap();
                }
            }
        }
        while !transport.flush().unwrap() {
            transport.socket.writable().await.unwrap();
        }
        // close_notify is sent only if the socket has capacity for it.
        SockRef::from(&transport.socket).set_send_buffer_size(1 << 20).unwrap();
        drop(transport);
        assert!(client.join().unwrap() == expected);
        assert!(blocked > 0, "the socket took everything at once");
    }
}
