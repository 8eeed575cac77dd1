//! Tails of exchanges in a cluster. A message passes its exchange on its publisher's node, so each node keeps a tail as
//! long as the operator's node empties it.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_admin::messages::tailing::{Passed, Request, Tailing};
use posthouse_model::sync::Mutex;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::requests::relay::Command;
use posthouse_vhosts::clock::now_ms;
use serde::{Deserialize, Serialize};

use crate::cluster::polling::Polling;

/// A tail ends when it was not emptied for this long.
const ABANDONED: Duration = Duration::from_secs(3);

/// A connection id, which is unique in the cluster until its node restarts, and the time at which the tail began.
type TailId = (u64, u64);

/// Empties a node's tail, or begins one.
#[derive(Serialize, Deserialize)]
struct EmptyTail {
    id: TailId,
    vhost: String,
    exchange: String,
    pattern: String,
    request: Request,
}

impl Command for EmptyTail {
    const NAME: &str = "empty_exchange_tail";
    type Output = Passed;
}

/// The tails that the other nodes keep for one stream.
pub(super) struct RemoteTails {
    command: EmptyTail,
    nodes: Polling<EmptyTail>,
}

impl RemoteTails {
    /// Blocks until the tails have begun.
    pub(super) fn begin(
        broker: &Arc<Broker>,
        vhost: &str,
        exchange: &str,
        pattern: &str,
        request: Request,
    ) -> Self {
        let id = (broker.connections().next_id(), now_ms());
        let [vhost, exchange, pattern] = [vhost, exchange, pattern].map(str::to_owned);
        let command = EmptyTail { id, vhost, exchange, pattern, request };
        Inquiry::of_others(broker, &command).answers();
        Self { command, nodes: Polling::new(broker) }
    }

    /// Takes the messages that have arrived, and asks for more.
    pub(super) fn take(&mut self) -> Vec<Passed> {
        let passed = self.nodes.take();
        self.nodes.ask(&self.command);
        passed
    }
}

/// Keeps tails for other nodes, whose limits of streams bound their number. Returns the task that ends abandoned ones.
pub(crate) fn serve(broker: &Arc<Broker>) -> impl Future<Output = ()> + use<> {
    let tails = Arc::new(Mutex::new(HashMap::<TailId, (Tailing, Instant)>::new()));
    let kept = tails.clone();
    broker.serve_command(move |broker, EmptyTail { id, vhost, exchange, pattern, request }| {
        let mut tails = kept.lock();
        let (tailing, emptied) = match tails.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert((
                Tailing::of_exchange(&broker.vhost(&vhost)?, &exchange, &pattern, request)?,
                Instant::now(),
            )),
        };
        *emptied = Instant::now();
        Ok(tailing.take())
    });
    async move {
        loop {
            tokio::time::sleep(ABANDONED).await;
            tails.lock().retain(|_, (_, emptied)| emptied.elapsed() < ABANDONED);
        }
    }
}
