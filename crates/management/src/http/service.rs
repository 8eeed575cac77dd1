//! The kinds of HTTP listeners.

/// The service that a listener provides.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Service {
    /// Everything, to users who log in.
    Api,
    /// The schema registry of one virtual host at the root, to users who log in.
    Registry,
    /// Metrics, without a login.
    Metrics,
    /// WebSocket only. Clients log in through the tunnelled protocol.
    WebSocket,
    /// STOMP by WebSocket only.
    WebStomp,
}
