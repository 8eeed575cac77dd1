//! Shows operators a queue's unacknowledged messages, with their holders and delivery times. Nothing about them
//! changes.
//!
//! The queue knows which messages are unacknowledged, but only the sessions know their holders, so the sessions are
//! queried for the messages that are shown, on all nodes of a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_model::ids::{QueueId, Seq};
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::requests::queue_command::{QueueCommand, on_leader};
use posthouse_node::cluster::requests::relay::Command;
use posthouse_queue::queue::browse::Which;
use posthouse_vhosts::clock::{now_ms, uptime_ms};
use posthouse_vhosts::connection::reports::{HeldRun, Wanted};
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::vhost::VirtualHost;
use serde::{Deserialize, Serialize};

use crate::AdminError;
use crate::listings::survey;
use crate::messages::browse::{self, MessageRow, Request};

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
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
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
    let (queue, messages) = on_leader(broker, vhost, queue, &ListUnacknowledged(request.clone()))?;
    if messages.is_empty() {
        return Ok(Vec::new());
    }
    let mut numbers: Vec<Seq> = messages.iter().map(|(message, _)| message.number).collect();
    // Messages of high priority come first, and have higher numbers.
    numbers.sort_unstable();
    let query = ListHolders { vhost: vhost.to_owned(), queue, numbers };
    let mut held = query.run(broker)?;
    held.extend(Inquiry::of_others(broker, &query).rows());
    let held: BTreeMap<Seq, Held> = held.into_iter().map(|held| (held.first, held)).collect();
    // The clock is read once, so that messages delivered together show the same time.
    let now_ms = now_ms();
    let rows = messages.into_iter().filter_map(|(mut message, attempts)| {
        let (_, held) = held.range(..=message.number).next_back()?;
        if held.last < message.number {
            return None;
        }
        message.redelivered |= held.redelivered;
        let (holder, delivered_at) = (held.holder.clone(), now_ms.saturating_sub(held.age_ms));
        Some(UnacknowledgedRow { message, attempts, holder, delivered_at, seconds_ago: held.age_ms / 1000 })
    });
    Ok(rows.collect())
}

/// Shows a queue's id, and its unacknowledged messages with their failed deliveries.
#[derive(Serialize, Deserialize)]
struct ListUnacknowledged(Request);

impl QueueCommand for ListUnacknowledged {
    const NAME: &str = "list_unacknowledged";
    type Output = (u64, Vec<(MessageRow, Option<u32>)>);

    fn run(
        &self,
        broker: &Broker,
        _: &VirtualHost,
        queue: &Arc<QueueHandle>,
    ) -> Result<Self::Output, AdminError> {
        let messages = browse::look(broker.services(), queue, Which::Unacknowledged, &self.0)?;
        let attempts = attempts(queue, &messages);
        Ok((queue.id.0, messages.into_iter().zip(attempts).collect()))
    }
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

/// Finds the holders of some messages among a node's clients.
#[derive(Serialize, Deserialize)]
struct ListHolders {
    vhost: String,
    queue: u64,
    /// Ascending.
    numbers: Vec<Seq>,
}

/// Messages that were delivered together, with their holder.
#[derive(Serialize, Deserialize)]
pub(crate) struct Held {
    first: Seq,
    last: Seq,
    redelivered: bool,
    age_ms: u64,
    holder: Holder,
}

impl Command for ListHolders {
    const NAME: &str = "list_holders";
    type Output = Vec<Held>;
}

impl ListHolders {
    fn run(&self, broker: &Broker) -> Result<Vec<Held>, AdminError> {
        let wanted = Arc::new(Wanted { queue: QueueId(self.queue), numbers: self.numbers.clone() });
        let reports =
            survey::ask(broker.connections(), |info| info.vhost == self.vhost, Some(wanted.clone()));
        let (mut held, uptime_ms) = (Vec::new(), uptime_ms());
        let mut add = |runs: Vec<HeldRun>, holder: &Holder| {
            for HeldRun { first, last, consumer_tag, delivered_ms, redelivered } in runs {
                let holder = Holder { consumer_tag, ..holder.clone() };
                held.push(Held {
                    first,
                    last,
                    redelivered,
                    age_ms: uptime_ms.saturating_sub(delivered_ms),
                    holder,
                });
            }
        };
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
        for lent in broker.connections().lenders().iter().flat_map(|lender| lender.lent(&wanted)) {
            let until_ms = now_ms() + lent.left.as_millis() as u64;
            let holder =
                Holder { user: lent.user.as_str().into(), leased_until: Some(until_ms), ..Holder::default() };
            add(lent.runs, &holder);
        }
        Ok(held)
    }
}

/// Registers the handlers of this module's commands.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    ListUnacknowledged::serve(broker);
    broker.serve_command(|broker, command: ListHolders| command.run(broker));
}
