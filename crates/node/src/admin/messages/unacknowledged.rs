//! Shows operators a queue's unacknowledged messages, with their holders and delivery times. Nothing about them
//! changes.
//!
//! The queue knows which messages are unacknowledged, but only the sessions know their holders, so the sessions are
//! queried for the messages that are shown.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_queue::queue::browse::Which;
use serde::Serialize;

use crate::admin::messages::browse::{self, MessageRow, Request};
use crate::admin::{AdminError, find_queue};
use crate::broker::Broker;
use crate::clock::{now_ms, uptime_ms};
use crate::queue::handle::QueueHandle;
use crate::session::connections::Connections;
use crate::session::survey::{self, HeldRun, Wanted};

/// An unacknowledged message.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct UnacknowledgedRow {
    /// The message.
    #[serde(flatten)]
    pub message: MessageRow,
    /// How many earlier deliveries failed; none in queues that do not count them.
    pub attempts: Option<u32>,
    /// The holder of the message.
    #[serde(flatten)]
    pub holder: Holder,
    /// When it was delivered, milliseconds since the Unix epoch, to the second.
    pub delivered_at: u64,
    /// Seconds since then.
    pub seconds_ago: u64,
}

/// The holder of an unacknowledged message.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Holder {
    /// The consumer; none if the message was fetched without a consumer, or the consumer has ended.
    pub consumer_tag: Option<Arc<str>>,
    /// The channel's name; none for a leased message.
    pub channel: Option<Arc<str>>,
    /// The connection's name; none for a leased message.
    pub connection: Option<Arc<str>>,
    /// The client's own name; none if it gave none, or for a leased message.
    pub client: Option<Arc<str>>,
    /// The user.
    pub user: Arc<str>,
    /// When the message returns to its queue, if it is leased over HTTP; milliseconds since the Unix epoch.
    pub leased_until: Option<u64>,
}

/// Shows unacknowledged messages of a queue in order. One that is settled meanwhile is left out. A stream has none.
///
/// # Errors
/// There is no such virtual host or queue, a segment cannot be read, or connections did not answer.
pub fn list(
    broker: &Broker,
    vhost: &str,
    queue: &str,
    request: &Request,
) -> Result<Vec<UnacknowledgedRow>, AdminError> {
    let (_, queue) = find_queue(broker.vhosts(), vhost, queue)?;
    let messages = browse::look(broker.services(), &queue, Which::Unacknowledged, request)?;
    if messages.is_empty() {
        return Ok(Vec::new());
    }
    let mut numbers: Vec<Seq> = messages.iter().map(|message| message.number).collect();
    // Messages of high priority come first, and have higher numbers.
    numbers.sort_unstable();
    let held = holders(broker.connections(), vhost, Wanted { queue: queue.id, numbers })?;
    let attempts = attempts(&queue, &messages);
    // Both clocks are read once, so that messages delivered together show the same time.
    let (now_ms, uptime_ms) = (now_ms(), uptime_ms());
    let rows = messages.into_iter().zip(attempts).filter_map(|(mut message, attempts)| {
        let (_, (run, holder)) = held.range(..=message.number).next_back()?;
        if run.last < message.number {
            return None;
        }
        message.redelivered |= run.redelivered;
        let age_ms = uptime_ms.saturating_sub(run.delivered_ms);
        let delivered_at = now_ms.saturating_sub(age_ms);
        let holder = Holder { consumer_tag: run.consumer_tag.clone(), ..holder.clone() };
        Some(UnacknowledgedRow { message, attempts, holder, delivered_at, seconds_ago: age_ms / 1000 })
    });
    Ok(rows.collect())
}

/// How often deliveries of these messages have failed.
fn attempts(queue: &QueueHandle, messages: &[MessageRow]) -> Vec<Option<u32>> {
    let state = queue.lock();
    let is_counted = state.machine.settings().delivery_limit().is_some();
    let failed = |message: &MessageRow| {
        let mut attempts = Vec::new();
        state.machine.note_attempts(message.number, message.number, &mut attempts);
        is_counted.then(|| attempts.first().map_or(0, |range| range.attempts.failed))
    };
    messages.iter().map(failed).collect()
}

/// Finds the holders of these messages, keyed by the first message number of each delivered run.
fn holders(
    connections: &Connections,
    vhost: &str,
    wanted: Wanted,
) -> Result<BTreeMap<Seq, (HeldRun, Holder)>, AdminError> {
    let wanted = Arc::new(wanted);
    let mut held = BTreeMap::new();
    let mut add = |runs: Vec<HeldRun>, holder: &Holder| {
        held.extend(runs.into_iter().map(|run| (run.first, (run, holder.clone()))));
    };

    let reports = survey::ask(connections, |info| info.vhost == vhost, Some(wanted.clone()));
    for report in reports.map_err(AdminError::NoAnswer)? {
        for channel in report.channels {
            let name = format!("{} ({})", report.info.name, channel.number);
            let holder = Holder {
                channel: Some(name.into()),
                connection: Some(report.info.name.as_str().into()),
                client: report.info.client_name().map(Into::into),
                user: report.info.user.as_str().into(),
                ..Holder::default()
            };
            add(channel.held, &holder);
        }
    }
    for lent in connections.lenders().iter().flat_map(|lender| lender.lent(&wanted)) {
        let until_ms = now_ms() + lent.left.as_millis() as u64;
        let holder =
            Holder { user: lent.user.as_str().into(), leased_until: Some(until_ms), ..Holder::default() };
        add(lent.runs, &holder);
    }
    Ok(held)
}
