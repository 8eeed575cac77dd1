//! Shows and resets the consumer offsets and publisher sequence numbers that streams track.

use std::ops::Range;
use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::queues::on_leader::forget_offset;
use posthouse_node::cluster::requests::queue_command::{QueueCommand, on_leader};
use posthouse_queue::stream::offsets::StoredOffset;
use posthouse_queue::stream::publishers::KnownPublisher;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::all::VirtualHosts;
use serde::{Deserialize, Serialize};

use crate::{AdminError, Result, find_vhost};

/// A consumer's stored offset, or a publisher's last number.
#[derive(Debug, Serialize)]
pub struct TrackingRow {
    /// `offset` or `writer`
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// The consumer's or publisher's name.
    pub name: String,
    /// The number of the next message to be read, or the last publishing id.
    pub tracking_value: u64,
}

/// Which of a stream's rows to list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tracked {
    /// Stored offsets and publishers.
    All,
    /// Stored offsets.
    Offsets,
    /// Publishers.
    Writers,
}

/// Lists the stored offsets and known publishers of a stream, by name.
///
/// # Errors
/// When there is no such stream.
pub fn stream_tracking(broker: &Broker, vhost: &str, name: &str, which: Tracked) -> Result<Vec<TrackingRow>> {
    let Tracking { offsets, publishers, .. } = tracking(broker, vhost, name)?;
    let rows = |kind, rows: Vec<(String, u64)>| {
        rows.into_iter().map(move |(name, tracking_value)| TrackingRow { kind, name, tracking_value })
    };
    let (offsets, publishers) = (rows("offset", offsets), rows("writer", publishers));
    Ok(match which {
        Tracked::All => offsets.chain(publishers).collect(),
        Tracked::Offsets => offsets.collect(),
        Tracked::Writers => publishers.collect(),
    })
}

/// Returns the numbers of a stream's messages: from its oldest one to the next that arrives.
///
/// # Errors
/// When there is no such stream.
pub fn offsets(broker: &Broker, vhost: &str, name: &str) -> Result<Range<Seq>> {
    Ok(tracking(broker, vhost, name)?.numbers)
}

/// Removes the offset that is stored for a name: its next consumer begins where its arguments say.
///
/// # Errors
/// When there is no such stream, or no offset is stored.
pub fn reset_offset(broker: &Broker, vhost: &str, name: &str, reference: &str) -> Result<()> {
    let (host, queue) = find_stream(broker.vhosts(), vhost, name)?;
    if forget_offset(broker, &host, &queue, reference)? {
        return Ok(());
    }
    let (stream, vhost) = (name.to_owned(), vhost.to_owned());
    Err(AdminError::NoStoredOffset { reference: reference.to_owned(), stream, vhost })
}

/// A stream, and its virtual host.
fn find_stream(
    vhosts: &VirtualHosts,
    vhost: &str,
    name: &str,
) -> Result<(Arc<VirtualHost>, Arc<QueueHandle>)> {
    let host = find_vhost(vhosts, vhost)?;
    let queue = host.find_queue(name).filter(|queue| queue.is_stream);
    let no_stream = || AdminError::NoSuchStream { stream: name.to_owned(), vhost: vhost.to_owned() };
    Ok((host, queue.ok_or_else(no_stream)?))
}

/// Reads what a stream tracks from its leader, or without one from this node's replica, which may be behind.
fn tracking(broker: &Broker, vhost: &str, name: &str) -> Result<Tracking> {
    let (host, queue) = find_stream(broker.vhosts(), vhost, name)?;
    let has_replica = queue.has_stream_here && !broker.lacks_replica(&queue);
    let is_led = broker.leader_elsewhere(&host, &queue).is_some_and(|leader| broker.is_online(&leader));
    match (is_led || !has_replica).then(|| on_leader(broker, vhost, name, &ListTracking)) {
        Some(answer) if answer.is_ok() || !has_replica => answer,
        _ => ListTracking.run(broker, &host, &queue),
    }
}

#[derive(Serialize, Deserialize)]
struct ListTracking;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Tracking {
    numbers: Range<Seq>,
    offsets: Vec<(String, u64)>,
    publishers: Vec<(String, u64)>,
}

impl QueueCommand for ListTracking {
    const NAME: &str = "list_tracking";
    type Output = Tracking;

    fn run(&self, _: &Broker, _: &VirtualHost, queue: &Arc<QueueHandle>) -> Result<Tracking> {
        let mut state = queue.lock();
        let Some(stream) = state.machine.stream() else { return Ok(Tracking::default()) };
        let numbers = stream.floor()..stream.next_seq();
        let (offsets, publishers) = (stream.stored_offsets(), stream.known_publishers());
        drop(state);
        let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        Ok(Tracking {
            numbers,
            offsets: offsets.iter().map(|StoredOffset { name, next }| (text(name), *next)).collect(),
            publishers: publishers
                .iter()
                .map(|KnownPublisher { name, last_id }| (text(name), *last_id))
                .collect(),
        })
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    ListTracking::serve(broker);
}
