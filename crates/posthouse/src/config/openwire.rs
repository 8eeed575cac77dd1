//! `[openwire]`

use posthouse_sockets::Address;

/// The settings of OpenWire, which is off without a listener.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct OpenWire {
    pub(crate) listeners: Vec<Address>,
    pub(crate) tls_listeners: Vec<Address>,
    /// The virtual host of clients that name none.
    pub(crate) vhost: String,
    /// Whether connections begin with a header of the PROXY protocol.
    pub(crate) proxy_protocol: bool,
}

impl OpenWire {
    /// Whether it has a listener.
    pub(crate) fn is_on(&self) -> bool {
        !self.listeners.is_empty() || !self.tls_listeners.is_empty()
    }
}

impl Default for OpenWire {
    fn default() -> Self {
        Self {
            listeners: Vec::new(),
            tls_listeners: Vec::new(),
            vhost: "/".to_owned(),
            proxy_protocol: false,
        }
    }
}
