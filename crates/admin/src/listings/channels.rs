//! Listings of channels, which are collected from their sessions.

use posthouse_node::session::connections::Connections;
use posthouse_vhosts::connection::channel_counts::ChannelCounts;
use posthouse_vhosts::connection::info::ConnectionInfo;
use posthouse_vhosts::connection::reports::{ChannelReport, SessionReport};
use serde::Serialize;

use crate::AdminError;
use crate::listings::{Result, survey};

/// A channel.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ChannelRow {
    /// `CONNECTION.NUMBER`, unique while the broker runs.
    pub pid: String,
    /// The `pid` of its connection.
    pub connection: u64,
    /// `PEER -> LOCAL (NUMBER)`
    pub name: String,
    /// Its number on the connection.
    pub number: u16,
    /// The user who logged in.
    pub user: String,
    /// Its virtual host.
    pub vhost: String,
    /// In transactional mode.
    pub transactional: bool,
    /// In confirm mode.
    pub confirm: bool,
    /// Consumers.
    pub consumer_count: u32,
    /// Deliveries neither acknowledged nor held by a transaction.
    pub messages_unacknowledged: u64,
    /// Publishes that a transaction holds.
    pub messages_uncommitted: u64,
    /// Acknowledgements that a transaction holds, one for each delivery.
    pub acks_uncommitted: u64,
    /// Publishes not yet confirmed.
    pub messages_unconfirmed: u64,
    /// Prefetch limit of new consumers; 0 for no limit.
    pub prefetch_count: u16,
    /// Prefetch limit of all its consumers together; 0 for no limit.
    pub global_prefetch_count: u16,
    /// The client's own name.
    #[serde(skip)]
    pub client: Option<String>,
    /// The protocol of its connection.
    pub protocol: &'static str,
    /// Its messages.
    #[serde(skip)]
    pub counts: ChannelCounts,
}

/// The channels of these connections, those of the oldest one first. Blocks until their sessions have answered.
pub fn channels(connections: &Connections, of: impl Fn(&ConnectionInfo) -> bool) -> Result<Vec<ChannelRow>> {
    let mut rows = Vec::new();
    for SessionReport { info, channels, .. } in ask(connections, of)? {
        rows.extend(channels.into_iter().map(|channel| channel_row(&info, channel)));
    }
    Ok(rows)
}

fn channel_row(info: &ConnectionInfo, channel: ChannelReport) -> ChannelRow {
    ChannelRow {
        pid: channel_pid(info, channel.number),
        connection: info.id,
        name: format!("{} ({})", info.name, channel.number),
        number: channel.number,
        user: info.user.clone(),
        vhost: info.vhost.clone(),
        transactional: channel.transactional,
        confirm: channel.confirm,
        consumer_count: channel.consumers,
        messages_unacknowledged: channel.unacknowledged,
        messages_uncommitted: channel.uncommitted,
        acks_uncommitted: channel.acks_uncommitted,
        messages_unconfirmed: channel.unconfirmed,
        prefetch_count: channel.prefetch,
        global_prefetch_count: channel.prefetch_global,
        client: info.client_name(),
        protocol: info.protocol.name(),
        counts: channel.counts,
    }
}

pub(super) fn ask(
    connections: &Connections,
    which: impl Fn(&ConnectionInfo) -> bool,
) -> Result<Vec<SessionReport>> {
    survey::ask(connections, which, None).map_err(AdminError::NoAnswer)
}

pub(super) fn channel_pid(info: &ConnectionInfo, number: u16) -> String {
    format!("{}.{number}", info.id)
}
