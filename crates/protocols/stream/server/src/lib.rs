//! Connections of RabbitMQ's stream protocol.
//!
//! `opening.rs` is the handshake, `session/` an open connection; [`posthouse_net`] drives both. Publishers and
//! subscriptions are served by their stream's leader, so the groups of `turns.rs` need not be known to other nodes.

mod opening;
mod refusal;
mod session;
mod turns;

use std::sync::Arc;
use std::time::Duration;

use posthouse_net::listen::{AdvertisedListener, Server};

use opening::Opening;
use turns::Groups;

/// The settings of the stream protocol.
#[derive(Clone, Debug)]
pub struct StreamSettings {
    /// The peer property `product`.
    pub product: String,
    /// Bytes of the largest frame that is offered.
    pub frame_max: u32,
    /// Seconds between heartbeats that are offered; 0 for none.
    pub heartbeat_s: u16,
    /// How long a single active consumer may take to answer that its turn begins or ends.
    pub request_timeout: Duration,
    /// Whether a filtered subscription gets only the messages that match, unless it says otherwise.
    pub exact_filters: bool,
    /// Whether sub-entries are decompressed for a subscription, unless it says otherwise.
    pub unpack_sub_entries: bool,
}

/// What all connections of the protocol share.
#[derive(Debug)]
struct Shared {
    settings: StreamSettings,
    groups: Arc<Groups>,
}

/// Starts accepting stream clients on all of a broker's listeners for them.
pub fn accept(server: &mut Server, listeners: Vec<AdvertisedListener>, settings: StreamSettings) {
    let shared = Arc::new(Shared { settings, groups: Arc::default() });
    for AdvertisedListener { listener, kind, login } in listeners {
        let shared = shared.clone();
        server.accept(listener, move |broker| Opening::new(broker, shared.clone(), kind, login.clone()));
    }
}
