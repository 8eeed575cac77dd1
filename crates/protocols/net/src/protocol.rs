//! The interface of protocols to the loop that drives their connections.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use posthouse_auth::authorities::{Identity, Refusal};
use posthouse_auth::providers::Device;
use posthouse_model::errors::BrokerError;
use posthouse_model::field::FieldTable;
use posthouse_node::publish::lazy::LazyPublishing;
use posthouse_node::session::client::Client;
use posthouse_node::session::connections::Place;
use posthouse_node::session::logins::Proof;
use posthouse_node::session::logins::admission::Admitted;
use posthouse_tls::peer::PeerNames;
use posthouse_vhosts::connection::info::Terms;
use posthouse_vhosts::connection::protocol::Protocol;
use posthouse_vhosts::connection::waker::Inbox;

use super::outbox::Outbox;
use super::sasl::Mechanisms;

/// A connection that is being opened. Bytes in, bytes out.
pub trait Opening: Send {
    /// The session that it becomes.
    type Session: Session;

    /// Set if its frames are text. Over WebSocket each frame is then a message of its own, as browsers expect.
    const TEXT_FRAMES: Option<FrameBytes> = None;

    /// Called first, with the address that a client by TCP has connected to. Behind a proxy it is the proxy's.
    fn called(&mut self, _local: SocketAddr) {}

    /// Returns the IP address at which the protocol would tell the client to reach this node, if it tells one.
    fn advertised_ip(&self) -> Option<IpAddr> {
        None
    }

    /// Called before [`Self::admitted`] with the host name in the client's TLS handshake, if that name resolves to
    /// [`Self::advertised_ip`].
    fn called_by_name(&mut self, _name: &str) {}

    /// Called after the TLS handshake with the names in the client's certificate: [`Proof::Certificate`] logs in as the
    /// user.
    fn certified(&mut self, names: PeerNames);

    /// Returns the mechanisms, if its protocol lists them to the client.
    fn mechanisms(&mut self) -> Option<&mut Mechanisms> {
        None
    }

    /// Processes input. Returns the bytes consumed and the next step. Replies are appended to `out`.
    fn input(&mut self, input: &[u8], out: &mut Vec<u8>) -> (usize, Step<Agreed<Self>>);

    /// Returns what an MQTT client has said of itself with its login.
    fn device(&self) -> Option<Device> {
        None
    }

    /// Whether the client has come to a point where its protocol lets it stay idle before it shows whether it has
    /// credentials. The handshake may then take ten minutes longer.
    fn may_idle(&self) -> bool {
        false
    }

    /// Called after a successful login. The protocol must then name a virtual host with [`Step::Admit`].
    fn logged_in(&mut self, identity: Arc<Identity>, out: &mut Vec<u8>);

    /// Called with the result of [`Step::Admit`]. Returns [`Step::Open`] or [`Step::Close`].
    fn admitted(&mut self, admitted: Result<Admitted, BrokerError>, out: &mut Vec<u8>) -> Step<Agreed<Self>>;

    /// Called after a refused login.
    fn refused(&mut self, refusal: &Refusal, out: &mut Vec<u8>) -> Step<Agreed<Self>>;
}

/// Returns the length of the frame at the start of a session's output. Only its body may follow by reference.
pub type FrameBytes = fn(&[u8]) -> Option<usize>;

/// The terms that were agreed on with the peer of an opening.
pub type Agreed<O> = <<O as Opening>::Session as Session>::Agreed;

/// The result of a step of an opening.
pub enum Step<A> {
    /// More input is needed.
    More,
    /// Check a login, then call [`Opening::logged_in`] or [`Opening::refused`].
    Login(Proof),
    /// Admit the user to the virtual host, which may involve other nodes, then call [`Opening::admitted`].
    Admit {
        /// The virtual host that the client has named.
        vhost: String,
        /// The user who has logged in.
        identity: Arc<Identity>,
    },
    /// The client speaks another protocol of the same listener, which gets the input that was not consumed.
    Switch(super::listen::Successor),
    /// The connection is open.
    Open(Box<Opened<A>>),
    /// Write what is pending, wait `after_error` if there was one, and close the socket.
    Close {
        /// Why, for the log.
        reason: String,
        /// Whether to wait before closing, so that a peer cannot try again at once.
        after_error: bool,
    },
}

/// An open connection, before it has a session.
pub struct Opened<A> {
    /// The protocol and its version.
    pub protocol: Protocol,
    /// The user and the virtual host.
    pub admitted: Admitted,
    /// The client's description of itself.
    pub client_properties: FieldTable,
    /// The identifier of an MQTT client; none for others.
    pub client_id: Option<Arc<str>>,
    /// Limits and the way of the login.
    pub terms: Terms,
    /// The terms of the protocol.
    pub agreed: A,
}

/// An open connection. Turns input bytes and the broker's notifications into output bytes.
pub trait Session: Sized + Send {
    /// Its name, before its version is known.
    const PROTOCOL: &'static str;

    /// The protocol's name in metrics.
    const METRICS_NAME: &'static str;

    /// Whether the client closes the socket after a normal close. Such a client may report an error if the end of the
    /// stream arrives together with the broker's last reply.
    const CLIENT_CLOSES_SOCKET: bool = false;

    /// The terms that were agreed on while the connection was opened.
    type Agreed: Send;

    /// Why the connection is closed with an error.
    type Failure: Display + Send;

    /// Begins a session.
    fn begin(client: Client, place: Place, agreed: Self::Agreed) -> Self;

    /// Half heartbeat intervals of silence after which the peer counts as dead; none if it sends no heartbeats.
    fn silence_max(&self) -> Option<u16>;

    /// Returns the connection's client.
    fn client(&self) -> &Client;

    /// Returns the publishing state and the client.
    fn publishing(&mut self) -> (&mut LazyPublishing, &Client);

    /// The bytes to be written.
    fn out(&mut self) -> &mut Outbox;

    /// Processes the complete frames at the start of `input`. Returns the bytes consumed.
    fn input(&mut self, input: &[u8], now_ms: u64) -> Result<usize, Self::Failure>;

    /// Ends a batch: enqueues messages, settles, confirms, and serves consumers while the outbox has capacity.
    fn end_batch(&mut self);

    /// Handles the broker's notifications.
    fn on_inbox(&mut self, inbox: &mut Inbox) -> Result<(), Self::Failure>;

    /// Whether one write may carry several deliveries, so that it pays to wait for more.
    fn takes_batches(&self) -> bool {
        true
    }

    /// Bytes of its open transactions, and of messages that it has taken from the input in part.
    fn unfinished_bytes(&self) -> usize {
        0
    }

    /// Bytes of its own buffers, if they can be large.
    fn buffer_bytes(&self) -> usize {
        0
    }

    /// Whether no input is to be processed now.
    fn refuses_input(&self) -> bool;

    /// Whether the client has closed the connection normally: flush the output, then close the socket.
    fn is_closed(&self) -> bool;

    /// Whether everything in [`Self::out`] may be written. If not, the session is woken when it may.
    fn may_write(&mut self) -> bool;

    /// Serves waiting consumers once the socket is writable again. Returns false if there are none.
    fn serve_waiting(&mut self) -> bool;

    /// Suspends consumers while the socket is full, so that other consumers get their messages.
    fn suspend_consumers(&mut self);

    /// Encodes a heartbeat.
    fn write_heartbeat(&mut self);

    /// Deletes what ends with a failed connection, and holds the output until all nodes know of that: the client may
    /// come back through another node as soon as it has the error.
    fn free_names(&mut self) {}

    /// Encodes the error that is sent to the client for a failure.
    fn farewell(&self, failure: &Self::Failure) -> FinalOutput;
}

/// The final output of a failed connection.
pub struct FinalOutput {
    /// The bytes that are written.
    pub bytes: Vec<u8>,
    /// Whether to shut down writing afterwards, because the client is expected to close rather than reply.
    pub is_last: bool,
    /// Looks for the client's answer.
    pub find_answer: FindAnswer,
}

/// Scans input for the client's reply. Returns the bytes consumed, and whether it was found.
pub type FindAnswer = Box<dyn FnMut(&[u8]) -> (usize, bool) + Send>;
