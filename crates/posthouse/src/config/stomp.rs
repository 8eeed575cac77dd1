//! `[stomp]`

use posthouse_sockets::Address;

/// The settings of STOMP, which is off without a listener.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Stomp {
    pub(crate) listeners: Vec<Address>,
    pub(crate) tls_listeners: Vec<Address>,
    /// Listeners for STOMP over WebSocket, in addition to those of the HTTP API.
    pub(crate) web_listeners: Vec<Address>,
    /// The user of clients without a login; none for the anonymous user.
    pub(crate) default_login: Option<String>,
    pub(crate) default_passcode: String,
    /// Whether a NACK without the header `requeue` requeues its messages.
    pub(crate) default_nack_requeue: bool,
    /// The exchange that `/topic/` stands for.
    pub(crate) default_topic_exchange: String,
    /// The virtual host of clients that name none.
    pub(crate) vhost: String,
    /// Further names of the broker, which stand for that virtual host in the header `host`.
    pub(crate) host_names: Vec<String>,
    /// Whether connections begin with a header of the PROXY protocol.
    pub(crate) proxy_protocol: bool,
    /// The same for `web_listeners`.
    pub(crate) web_proxy_protocol: bool,
}

impl Default for Stomp {
    fn default() -> Self {
        Self {
            listeners: Vec::new(),
            tls_listeners: Vec::new(),
            web_listeners: Vec::new(),
            default_login: None,
            default_passcode: "guest".to_owned(),
            default_nack_requeue: true,
            default_topic_exchange: "amq.topic".to_owned(),
            vhost: "/".to_owned(),
            host_names: Vec::new(),
            proxy_protocol: false,
            web_proxy_protocol: false,
        }
    }
}
