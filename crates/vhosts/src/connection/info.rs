//! One connection as others see it.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};

use posthouse_auth::authorities::Identity;
use posthouse_auth::providers::Backend;
use posthouse_model::field::raw_table::RawValue;
use posthouse_model::field::{FieldTable, FieldValue, StoredTable};

use crate::clock::now_ms;
use crate::connection::protocol::Protocol;
use crate::connection::waker::SessionWaker;
use crate::quotas::account::UsedUp;

/// The client property with the identifier of an MQTT client.
const CLIENT_ID: &str = "client_id";

/// A connection as others see it.
#[derive(Debug)]
pub struct ConnectionInfo {
    /// Unique while the broker runs.
    pub id: u64,
    /// `PEER -> LOCAL`
    pub name: String,
    /// Its protocol.
    pub protocol: Protocol,
    /// User name.
    pub user: String,
    /// The user's backend.
    pub backend: Backend,
    /// Virtual host.
    pub vhost: String,
    /// The client's description of itself, which many share. [`Self::properties`] has all of it.
    pub client_properties: StoredTable,
    /// The identifier of an MQTT client; none for others.
    pub client_id: Option<Arc<str>>,
    /// Negotiated when it was opened.
    pub terms: Terms,
    /// Terms of its encryption, if it has any.
    pub tls: Option<Box<TlsTerms>>,
    /// When it was opened, in milliseconds since the Unix epoch.
    pub connected_at_ms: u64,
    /// Open channels.
    pub channels: AtomicU32,
    /// Consumers.
    pub consumers: AtomicU32,
    /// Until when its packets are logged, in milliseconds since the Unix epoch; 0 when they are not.
    pub traced_until_ms: AtomicU64,
    /// Whether it has published.
    pub publishes: AtomicBool,
    /// Publishes on its channels that are not confirmed yet.
    pub unconfirmed: AtomicU64,
    /// Bytes read from and written to its socket.
    pub traffic: Traffic,
    /// Whether the broker reads from it.
    pub state: StateCell,
    /// Which quotas are used up while it is throttled, as [`UsedUp::bits`].
    pub used_up: AtomicU8,
    /// Notifies its session.
    pub waker: Arc<SessionWaker>,
}

impl ConnectionInfo {
    /// Describes a connection that a stored user opens now.
    pub fn new(id: u64, mut name: String, protocol: Protocol, user: &str, vhost: &str) -> Self {
        name.shrink_to_fit();
        Self {
            id,
            name,
            protocol,
            user: user.to_owned(),
            backend: Backend::Internal,
            vhost: vhost.to_owned(),
            client_properties: StoredTable::default(),
            client_id: None,
            terms: Terms::default(),
            tls: None,
            connected_at_ms: now_ms(),
            channels: 0.into(),
            consumers: 0.into(),
            traced_until_ms: 0.into(),
            publishes: false.into(),
            unconfirmed: 0.into(),
            traffic: Traffic::default(),
            state: StateCell::default(),
            used_up: 0.into(),
            waker: Arc::default(),
        }
    }

    /// Describes a connection that a user of any backend opens now.
    pub fn of(identity: &Identity, id: u64, name: String, protocol: Protocol, vhost: &str) -> Self {
        Self { backend: identity.backend(), ..Self::new(id, name, protocol, &identity.user, vhost) }
    }

    /// Whether this user of this backend has opened it.
    pub fn is_of(&self, user: &str, backend: Backend) -> bool {
        self.user == user && self.backend == backend
    }

    /// The client's address, if it has a socket. A Unix socket counts as `127.0.0.1`.
    pub fn peer_address(&self) -> Option<IpAddr> {
        let [(host, _), _] = addresses(&self.name);
        if host.starts_with("unix:") {
            Some(Ipv4Addr::LOCALHOST.into())
        } else {
            host.trim_matches(['[', ']']).split('%').next()?.parse().ok()
        }
    }

    /// The origin of a further login on this connection.
    pub fn peer(&self) -> Peer {
        let address = self.peer_address().unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        Peer { protocol: self.protocol.label(), address, is_unlisted_page: false }
    }

    /// The client's own name: the name of the connection, its identifier in MQTT, STOMP or AMQP 1.0, or else the
    /// program or library.
    pub fn client_name(&self) -> Option<String> {
        let name = |property| match self.client_properties.get(property) {
            Some(RawValue::LongStr(name)) if !name.is_empty() => {
                Some(String::from_utf8_lossy(name).into_owned())
            }
            _ => None,
        };
        let client_id = || self.client_id().map(str::to_owned);
        let others = || [CLIENT_ID, "container_id", "product"].into_iter().find_map(name);
        name("connection_name").or_else(client_id).or_else(others)
    }

    /// The identifier of an MQTT client; none for others.
    pub fn client_id(&self) -> Option<&str> {
        self.client_id.as_deref()
    }

    /// The client's description of itself, with the identifier of an MQTT client.
    pub fn properties(&self) -> FieldTable {
        let mut properties = self.client_properties.read();
        let client_id = self.client_id().map(|id| (CLIENT_ID.to_owned(), FieldValue::string(id)));
        properties.0.extend(client_id);
        properties
    }

    /// Whether its packets are logged.
    #[inline]
    pub fn is_traced(&self) -> bool {
        let until_ms = self.traced_until_ms.load(Ordering::Relaxed);
        until_ms != 0 && now_ms() < until_ms
    }

    /// Which quotas are used up while it is throttled.
    pub fn throttled_by(&self) -> UsedUp {
        UsedUp::from_bits(self.used_up.load(Ordering::Relaxed))
    }
}

/// The two addresses in a connection's name, the client's first: host and port, which is 0 for the path of a Unix
/// socket.
pub fn addresses(name: &str) -> [(&str, u16); 2] {
    let (peer, local) = name.split_once(" -> ").unwrap_or((name, ""));
    [peer, local].map(|address| {
        let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
        parts.unwrap_or((address, 0))
    })
}

/// Terms of a connection's encryption.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TlsTerms {
    /// `TLSv1.2` or `TLSv1.3`.
    pub protocol: &'static str,
    /// Cipher suite.
    pub cipher: String,
    /// Key exchange.
    pub key_exchange: String,
    /// The client's certificate: subject, issuer, validity and serial number.
    pub certificate: Option<[String; 4]>,
    /// The user name in that certificate.
    pub login_name: Option<String>,
}

/// Terms that client and broker negotiated for a connection.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Terms {
    /// The mechanism of the login, such as `PLAIN`.
    pub mechanism: String,
    /// Highest number of open channels.
    pub channel_max: u16,
    /// Bytes of the largest frame.
    pub frame_max: u32,
    /// Seconds between heartbeats; 0 for none.
    pub heartbeat_s: u16,
}

/// Bytes that went through a connection, which its own task counts.
#[derive(Debug, Default)]
pub struct Traffic {
    received_bytes: AtomicU64,
    reads: AtomicU64,
    sent_bytes: AtomicU64,
    writes: AtomicU64,
    unsent_bytes: AtomicU64,
}

/// Counts of [`Traffic`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TrafficCounts {
    /// Bytes that were read.
    pub received_bytes: u64,
    /// How often something was read.
    pub reads: u64,
    /// Bytes that were written.
    pub sent_bytes: u64,
    /// How often something was written.
    pub writes: u64,
}

impl TrafficCounts {
    /// Adds other counts to these.
    pub fn add(&mut self, more: Self) {
        self.received_bytes += more.received_bytes;
        self.reads += more.reads;
        self.sent_bytes += more.sent_bytes;
        self.writes += more.writes;
    }
}

impl Traffic {
    /// Counts a read.
    pub fn received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.reads.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a write.
    pub fn sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.writes.fetch_add(1, Ordering::Relaxed);
    }

    /// Notes how many bytes wait to be written.
    #[inline]
    pub fn set_unsent(&self, bytes: usize) {
        self.unsent_bytes.store(bytes as u64, Ordering::Relaxed);
    }

    /// Returns how many bytes wait to be written.
    pub fn unsent_bytes(&self) -> u64 {
        self.unsent_bytes.load(Ordering::Relaxed)
    }

    /// Returns the counts.
    pub fn counts(&self) -> TrafficCounts {
        let [received_bytes, reads, sent_bytes, writes] =
            [&self.received_bytes, &self.reads, &self.sent_bytes, &self.writes]
                .map(|count| count.load(Ordering::Relaxed));
        TrafficCounts { received_bytes, reads, sent_bytes, writes }
    }
}

/// Whether the broker reads from a connection, and if not, why.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ConnectionState {
    /// The broker reads from the connection.
    #[default]
    Running,
    /// Reading is paused because queues or the disk are slower than its publishers.
    Flow,
    /// Reading is paused because the client publishes while an alarm is on.
    Blocked,
    /// Reading is paused because the client has published more than a quota allows.
    Throttled,
}

impl ConnectionState {
    const ALL: [Self; 4] = [Self::Running, Self::Flow, Self::Blocked, Self::Throttled];

    /// Its name in listings.
    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Flow => "flow",
            Self::Blocked => "blocked",
            Self::Throttled => "throttled",
        }
    }
}

/// A state that one thread changes and others read.
#[derive(Debug, Default)]
pub struct StateCell(AtomicU8);

impl StateCell {
    /// Sets the state.
    pub fn set(&self, state: ConnectionState) {
        self.0.store(state as u8, Ordering::Relaxed);
    }

    /// Returns the state.
    pub fn get(&self) -> ConnectionState {
        ConnectionState::ALL.get(usize::from(self.0.load(Ordering::Relaxed))).copied().unwrap_or_default()
    }
}

/// The origin of a login.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Peer {
    /// The protocol, as metrics name it: `amqp091`, `http`.
    pub protocol: &'static str,
    /// The client's address.
    pub address: IpAddr,
    /// Whether it may be any web page in a browser, which must not pass as a client of this machine.
    pub is_unlisted_page: bool,
}
