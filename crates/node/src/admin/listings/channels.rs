//! Listings of channels and consumers, which are collected from their sessions.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_queue::delivery::single_active::Activity;
use serde::Serialize;
use serde_json::Value;

use crate::admin::listings::{Result, table_value};
use crate::admin::{self, AdminError};
use crate::queue::handle::QueueHandle;
use crate::session::channel_counts::ChannelCounts;
use crate::session::connections::ConnectionInfo;
use crate::session::connections::Connections;
use crate::session::survey::{self, ChannelReport, ConsumerReport, SessionReport};
use crate::vhost::all::VirtualHosts;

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
    /// Its messages.
    #[serde(skip)]
    pub counts: ChannelCounts,
}

/// A consumer.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct ConsumerRow {
    /// Its queue.
    pub queue_name: String,
    /// The `pid` of its channel.
    pub channel_pid: String,
    /// Name of its connection.
    pub connection: String,
    /// The number of its channel.
    pub channel: u16,
    /// Its tag.
    pub consumer_tag: String,
    /// Whether its deliveries must be acknowledged.
    pub ack_required: bool,
    /// Limit of unacknowledged deliveries; 0 for no limit.
    pub prefetch_count: u16,
    /// Whether its queue delivers to it: not while another one is the single active consumer.
    pub active: bool,
    /// `up`, `single_active` or `waiting`
    pub activity_status: &'static str,
    /// Whether it is the queue's exclusive consumer.
    pub exclusive: bool,
    /// `x-priority`
    pub priority: i64,
    /// Milliseconds it has to acknowledge a delivery; none for no limit.
    pub consumer_timeout: Option<u64>,
    /// As the client sent them.
    pub arguments: Value,
    /// Its number, unique while the broker runs.
    pub consumer: u64,
    /// Its virtual host.
    pub vhost: String,
    /// The number of the next message that it reads of a stream; none where that depends on a time, and in queues.
    #[serde(skip)]
    pub next_offset: Option<Seq>,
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
        counts: channel.counts,
    }
}

/// All consumers of a virtual host's queues; see [`consumers_of`].
pub fn consumers(vhosts: &VirtualHosts, connections: &Connections, vhost: &str) -> Result<Vec<ConsumerRow>> {
    consumers_of(connections, &admin::find_vhost(vhosts, vhost)?.queues())
}

/// All consumers of these queues. Blocks until the sessions that have them have answered; consumers that began or ended
/// meanwhile are omitted.
pub fn consumers_of(connections: &Connections, queues: &[Arc<QueueHandle>]) -> Result<Vec<ConsumerRow>> {
    let mut sessions = HashSet::new();
    for queue in queues {
        let state = queue.lock();
        sessions.extend(
            state.machine.consumers().iter().map(|(_, consumer)| Arc::as_ptr(consumer.waker.session())),
        );
    }
    let mut reports = HashMap::new();
    let is_asked = |info: &ConnectionInfo| sessions.contains(&Arc::as_ptr(&info.waker));
    for SessionReport { info, consumers, .. } in ask(connections, is_asked)? {
        reports.extend(consumers.into_iter().map(|consumer| (consumer.id, (info.clone(), consumer))));
    }
    let mut rows = Vec::new();
    for queue in queues {
        let state = queue.lock();
        let mut consumers: Vec<_> = state.machine.consumers().iter().collect();
        consumers.sort_unstable_by_key(|(id, _)| *id);
        for (id, consumer) in consumers {
            let Some((info, report)) = reports.remove(&id) else { continue };
            let activity = state.machine.activity(id);
            let ConsumerReport { channel, tag, ack_required, prefetch, timeout_ms, arguments, .. } = report;
            let timeout_ms = timeout_ms.or_else(|| state.machine.consumer_timeout_ms());
            rows.push(ConsumerRow {
                queue_name: queue.definition.name.to_string(),
                channel_pid: channel_pid(&info, channel),
                connection: info.name.clone(),
                channel,
                consumer_tag: tag,
                ack_required,
                prefetch_count: prefetch,
                active: activity != Activity::Waiting,
                activity_status: activity.name(),
                exclusive: consumer.exclusive,
                priority: consumer.priority,
                consumer_timeout: timeout_ms.filter(|_| ack_required),
                arguments: table_value(&arguments),
                consumer: id,
                vhost: queue.definition.vhost.to_string(),
                next_offset: state.machine.reads_from(id),
            });
        }
    }
    Ok(rows)
}

fn ask(connections: &Connections, which: impl Fn(&ConnectionInfo) -> bool) -> Result<Vec<SessionReport>> {
    survey::ask(connections, which, None).map_err(AdminError::NoAnswer)
}

pub(super) fn channel_pid(info: &ConnectionInfo, number: u16) -> String {
    format!("{}.{number}", info.id)
}
