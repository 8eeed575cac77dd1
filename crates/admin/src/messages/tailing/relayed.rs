//! Tails of queues in a cluster. The buffer is at the queue's leader, and a thread of the operator's node empties it.
//! After a change of leader, the next poll begins a buffer at the new one.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use posthouse_model::sync::Mutex;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::requests::queue_command::{QueueCommand, on_leader};
use posthouse_vhosts::clock::uptime_ms;
use posthouse_vhosts::monitoring::tail::Watcher;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::role::QueueRole;
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::workers::Workers;
use serde::{Deserialize, Serialize};

use super::{BODY_BYTES_MAX, Passed, RATE_MAX, Request};
use crate::AdminError;

/// The pause between two polls.
const PAUSE: Duration = Duration::from_millis(100);

/// Messages that were fetched from the leader and not shown yet.
pub(super) type Fetched = Mutex<Passed>;

/// Empties a watcher's buffer, or begins one.
#[derive(Serialize, Deserialize)]
struct Catch {
    watcher: Watcher,
    request: Request,
    /// The buffer is removed afterwards.
    is_last: bool,
}

impl QueueCommand for Catch {
    const NAME: &str = "catch";
    type Output = Passed;

    fn run(&self, _: &Broker, _: &VirtualHost, queue: &Arc<QueueHandle>) -> Result<Passed, AdminError> {
        let Request { filters, body_bytes, rate } = &self.request;
        let tail = queue.lock().tails.of_watcher(self.watcher, BODY_BYTES_MAX.min(*body_bytes), uptime_ms());
        if self.is_last {
            queue.lock().tails.remove(&tail);
        }
        Ok(Passed::of(&tail, filters, RATE_MAX.min(*rate) as usize))
    }
}

/// Begins a buffer at the leader, and fetches its messages until the result is dropped.
pub(super) fn start(
    broker: &Arc<Broker>,
    (vhost, queue): (&str, &str),
    request: Request,
) -> Result<Arc<Fetched>, AdminError> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let watcher = (broker.nodes().own.0, NEXT.fetch_add(1, Ordering::Relaxed));
    let catch = Catch { watcher, request, is_last: false };
    // What the first poll finds was caught for an earlier start of this node.
    on_leader(broker, vhost, queue, &catch)?;
    let fetched = Arc::default();
    let (node, broker) = (broker.settings().node_name.clone(), Arc::downgrade(broker));
    let (vhost, queue, into) = (vhost.to_owned(), queue.to_owned(), Arc::downgrade(&fetched));
    let started = Workers::spawn_unmanaged("tail", move || fetch(&broker, (&vhost, &queue), catch, &into));
    started.map(|_| fetched).map_err(|error| AdminError::OnNode { node, reason: error.to_string() })
}

fn fetch(broker: &Weak<Broker>, (vhost, queue): (&str, &str), mut catch: Catch, into: &Weak<Fetched>) {
    while !catch.is_last {
        thread::sleep(PAUSE);
        let Some(broker) = broker.upgrade() else { return };
        catch.is_last = into.strong_count() == 0;
        // Without a leader no message enters the queue.
        let passed = on_leader(&broker, vhost, queue, &catch);
        // A queue that only its own node knows has no other leader.
        catch.is_last |= passed.is_err() && QueueRole::of(queue).is_local();
        if let (Ok(Passed { messages, dropped }), Some(into)) = (passed, into.upgrade()) {
            let mut fetched = into.lock();
            fetched.messages.extend(messages);
            fetched.dropped += dropped;
            *fetched = std::mem::take(&mut *fetched).limited_to(RATE_MAX as usize);
        }
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    Catch::serve(broker);
}
