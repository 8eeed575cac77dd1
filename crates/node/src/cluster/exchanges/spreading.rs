//! Sends each other node what was published through this one.
//!
//! Nothing is queued for a node: it has a cursor in each window and history. So a node that is offline costs no memory,
//! and gets nothing that has been evicted since.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use posthouse_model::lasting;
use posthouse_model::name::Name;
use posthouse_model::sync::Mutex;
use posthouse_queue::admission::deduplication_window::shared::Through;
use posthouse_vhosts::connection::waker::SessionWaker;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::commands::{Contents, Remember};
use super::state::ExchangeState;
use crate::broker::Broker;

/// How often a node that has missed something is tried again.
const RETRY_TIME: Duration = Duration::from_millis(200);

/// How long a slow disk of this node delays the confirms of other nodes, whose own disks have the values.
const SYNC_TIME: Duration = Duration::from_secs(1);

/// The tasks that send to the other nodes.
#[derive(Debug, Default)]
pub(super) struct Spreading(Mutex<BTreeMap<Name, mpsc::UnboundedSender<Change>>>);

/// Exchanges that may have something to send.
struct Change {
    vhost: Name,
    exchanges: BTreeSet<Name>,
    /// Dropped after the attempt.
    _done: oneshot::Sender<()>,
}

impl Spreading {
    /// Returns when all nodes that can be reached have this node's part of the exchanges.
    pub(super) async fn spread(&self, broker: &Arc<Broker>, vhost: &Name, exchanges: &BTreeSet<Name>) {
        let (others, mut attempts) = (broker.other_names(), Vec::new());
        {
            let mut tasks = self.0.lock();
            tasks.retain(|node, _| others.contains(node));
            for node in others {
                let task = tasks.entry(node.clone()).or_insert_with(|| {
                    let (sender, changes) = mpsc::unbounded_channel();
                    tokio::spawn(lasting::task(
                        "exchanges",
                        keep_informed(Arc::downgrade(broker), node, changes),
                    ));
                    sender
                });
                let (done, attempt) = oneshot::channel();
                // The task ends only with the broker.
                let _ = task.send(Change { vhost: vhost.clone(), exchanges: exchanges.clone(), _done: done });
                attempts.push(attempt);
            }
        }
        join_all(attempts).await;
    }
}

/// Serves one node. The changes that arrive during an attempt share the next one.
async fn keep_informed(broker: Weak<Broker>, node: Name, mut receiver: mpsc::UnboundedReceiver<Change>) {
    let mut missed = BTreeSet::<(Name, Name)>::new();
    loop {
        let mut changes = Vec::new();
        tokio::select! {
            biased;
            count = receiver.recv_many(&mut changes, usize::MAX) => if count == 0 { return },
            () = sleep(RETRY_TIME), if !missed.is_empty() => {}
        }
        let Some(broker) = broker.upgrade() else { return };
        let mut due = missed.clone();
        for Change { vhost, exchanges, .. } in &changes {
            due.extend(exchanges.iter().map(|exchange| (vhost.clone(), exchange.clone())));
        }
        let attempts = due.into_iter().map(|names| async {
            let as_of = broker.exchange_as_of(&names.0, &names.1);
            let state = ExchangeState::find(&broker, &names.0, &names.1)?;
            // An empty command first: a backlog is not encoded again and again for a node that is offline.
            let may_answer =
                !missed.contains(&names) || send(&broker, &node, &state, as_of, Contents::default()).await;
            let is_informed = may_answer && send_unsent(&broker, &node, &state, as_of).await;
            (!is_informed).then_some(names)
        });
        missed = join_all(attempts).await.into_iter().flatten().collect();
    }
}

/// Returns whether the node has everything now.
async fn send_unsent(broker: &Broker, node: &Name, state: &ExchangeState, as_of: u64) -> bool {
    loop {
        let contents = state.unsent(node);
        let is_last = !contents.is_full();
        if !contents.is_empty() && !send(broker, node, state, as_of, contents).await {
            return false;
        }
        state.acknowledge(node);
        if is_last {
            return true;
        }
    }
}

async fn send(broker: &Broker, node: &Name, state: &ExchangeState, as_of: u64, contents: Contents) -> bool {
    let (vhost, exchange) = (state.vhost.name().to_string(), state.name.to_string());
    let answer = broker.call(node, &Remember { vhost, exchange, id: state.id(broker), as_of, contents });
    answer.await.unwrap_or(false)
}

/// Serves [`Remember`]. Blocks until the values of a `disk` window are durable.
pub(super) fn remember(
    broker: &Broker,
    Remember { vhost, exchange, id, as_of, contents }: &Remember,
) -> bool {
    let Some(state) = ExchangeState::find(broker, vhost, exchange) else { return false };
    let is_meant = match id {
        Some(_) => state.id(broker) == *id,
        None => *as_of >= broker.exchange_since(vhost, exchange),
    };
    if !is_meant {
        return false;
    }
    state.add_messages(contents.messages());
    let until = state.add_values(broker.services(), &state.unknown(contents), Through::AnyNode);
    if let Some(wal) = broker.services().wal().filter(|_| until > 0) {
        let waker = Arc::<SessionWaker>::default();
        wal.notify_when_durable(until, waker.clone());
        waker.wait_at_most(SYNC_TIME);
    }
    true
}

#[cfg(test)]
mod tests {
    use posthouse_model::exchange::ExchangeKind;
    use posthouse_model::field::{FieldTable, FieldValue};
    use posthouse_queue::admission::deduplication_window::shared::SafeValue;
    use posthouse_queue::topology::ExchangeRecord;
    use posthouse_storage::meta::MetaPos;
    use posthouse_vhosts::definitions::declarations::DeclarationId;

    use super::*;
    use crate::cluster::shared::Definitions;
    use crate::lifecycle::start::testing;

    #[test]
    fn values_from_before_the_declaration_are_refused() {
        let (directory, name) = (tempfile::tempdir().unwrap(), Name::truncated("once"));
        let broker = testing::broker(testing::in_small_files(directory.path()), testing::PLENTY_BYTES);
        let vhost = broker.vhost("/").unwrap();
        let exchange = ExchangeRecord {
            name: name.clone(),
            kind: ExchangeKind::Deduplication,
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: FieldTable(vec![("x-cache-size".into(), FieldValue::I32(10))]),
        };
        broker.declare_exchange(&vhost, exchange).unwrap();
        let definitions = Definitions::new(&broker, 1, 1).unwrap();
        definitions.state().stored_at(MetaPos(0), 5);
        let (own, other) = (Some(vhost.exchange_id(&name)), Some(DeclarationId::draw()));
        for (id, as_of, is_taken) in [(None, 4, false), (other, 5, false), (own, 0, true), (None, 5, true)] {
            let contents =
                Contents::new(&[SafeValue { value: 7, until_ms: u64::MAX, is_persistent: false }], &[]);
            let command = Remember { vhost: "/".to_owned(), exchange: name.to_string(), id, as_of, contents };
            assert_eq!(remember(&broker, &command), is_taken);
            assert_eq!(vhost.windows().has_safe(&name, 7, 1), is_taken);
        }
    }
}
