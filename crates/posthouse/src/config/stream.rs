//! `[stream]`

use std::time::Duration;

use posthouse_sockets::Address;

use super::NamedListener;

/// The settings of RabbitMQ's stream protocol, which is off without a listener.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Stream {
    pub(crate) listeners: Vec<Address>,
    pub(crate) tls_listeners: Vec<Address>,
    /// Further listeners, each with its own advertised address and way of logging in.
    pub(crate) named_listeners: Vec<NamedListener>,
    /// The host that clients are told to connect to, in place of the address at which they have arrived.
    pub(crate) advertised_host: Option<String>,
    /// The same for the port of `listeners`; 0 for its own.
    pub(crate) advertised_port: u16,
    /// Replaces `advertised_host` for clients with TLS.
    pub(crate) advertised_tls_host: Option<String>,
    /// The port that they are told; 0 for that of `tls_listeners`.
    pub(crate) advertised_tls_port: u16,
    /// Bytes of the largest frame that is offered.
    pub(crate) frame_max: u32,
    /// The interval of heartbeats that is offered.
    pub(crate) heartbeat: Duration,
    /// How long a single active consumer may take to answer that its turn begins or ends.
    pub(crate) request_timeout: Duration,
    /// Whether a filtered subscription gets only the messages that match, unless it says otherwise.
    pub(crate) exact_filters: bool,
    /// Whether sub-entries are decompressed for a subscription, unless it says otherwise.
    pub(crate) unpack_sub_entries: bool,
    /// Whether connections begin with a header of the PROXY protocol.
    pub(crate) proxy_protocol: bool,
}

impl Default for Stream {
    fn default() -> Self {
        Self {
            listeners: Vec::new(),
            tls_listeners: Vec::new(),
            named_listeners: Vec::new(),
            advertised_host: None,
            advertised_port: 0,
            advertised_tls_host: None,
            advertised_tls_port: 0,
            frame_max: 1 << 20,
            heartbeat: Duration::from_secs(60),
            request_timeout: Duration::from_secs(60),
            exact_filters: true,
            unpack_sub_entries: true,
            proxy_protocol: false,
        }
    }
}
