//! Finds out which nodes answer this one, or another one. A link that drops everything looks connected for seconds.
//!
//! ```text
//! request and answer: | node u64 ... |
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::answering::PING;
use super::{Answer, Peers, Service};
use crate::link::kind::REACHED;
use crate::link::{Frame, Purpose};

/// A node that takes longer to answer a ping counts as not reached.
const PATIENCE: Duration = Duration::from_millis(500);

impl Peers {
    /// Returns those of the nodes that answer this one, which counts as reached itself.
    pub(crate) async fn reached(&self, nodes: &BTreeSet<u64>) -> BTreeSet<u64> {
        let own = self.identity().node;
        let answers = nodes.iter().map(|&node| async move {
            let ping = self.ask(node, Purpose::Control, Frame { kind: PING, ..Frame::default() });
            (node == own || matches!(timeout(PATIENCE, ping).await, Ok(Ok(_)))).then_some(node)
        });
        join_all(answers).await.into_iter().flatten().collect()
    }

    /// Asks another node which of the nodes answer it; `None` if it does not answer.
    pub async fn reached_by(&self, other: u64, nodes: &BTreeSet<u64>) -> Option<BTreeSet<u64>> {
        let question = Frame { kind: REACHED, body: encode(nodes), ..Frame::default() };
        let answer = timeout(2 * PATIENCE, self.ask(other, Purpose::Control, question)).await;
        Some(decode(&answer.ok()?.ok()?))
    }
}

/// Answers [`Peers::reached_by`].
pub(super) struct Reaching(pub(super) Peers);

impl Service for Reaching {
    fn answer(&self, _: u64, question: Frame) -> Answer {
        let peers = self.0.clone();
        Box::pin(async move { Some(encode(&peers.reached(&decode(&question.body)).await)) })
    }
}

pub(crate) fn encode(nodes: &BTreeSet<u64>) -> Bytes {
    nodes.iter().flat_map(|node| node.to_le_bytes()).collect()
}

pub(crate) fn decode(bytes: &[u8]) -> BTreeSet<u64> {
    bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()
}
