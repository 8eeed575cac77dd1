//! Tells operators about the state of other nodes: a clock that differs from this node's, or a shortage.
//!
//! ```text
//! answer: | milliseconds since the Unix epoch u64 | trouble as text, if any |
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::Peers;
use crate::link::kind::CONDITION;
use crate::link::{Frame, Purpose};

/// How often other nodes are asked, and how long they may take to answer.
const INTERVAL: Duration = Duration::from_secs(2);

/// Clocks that differ by more are reported, until they differ by half of it.
const APART_MS: u64 = 2_000;

/// A node's report on itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Condition {
    /// Its clock, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Why it should not lead, such as `low on disk`.
    pub trouble: Option<String>,
}

impl Condition {
    /// Encodes the answer to [`CONDITION`].
    pub fn encode(&self) -> Bytes {
        [&self.now_ms.to_le_bytes(), self.trouble.as_deref().unwrap_or_default().as_bytes()].concat().into()
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let now_ms = bytes.try_get_u64_le().ok()?;
        let trouble = std::str::from_utf8(bytes).ok()?;
        Some(Self { now_ms, trouble: (!trouble.is_empty()).then(|| trouble.to_owned()) })
    }
}

/// A node's condition as it was last logged.
#[derive(Default)]
struct Logged {
    is_apart: bool,
    trouble: Option<String>,
}

impl Logged {
    /// Logs what has changed. The node answered between two readings of this node's clock.
    fn update(
        &mut self,
        node: &str,
        Condition { now_ms, trouble }: Condition,
        (asked_ms, answered_ms): (u64, u64),
    ) {
        let apart_ms = asked_ms.saturating_sub(now_ms).max(now_ms.saturating_sub(answered_ms));
        let is_apart = apart_ms > if self.is_apart { APART_MS / 2 } else { APART_MS };
        match (std::mem::replace(&mut self.is_apart, is_apart), is_apart) {
            (false, true) => warn!(
                node,
                apart_ms,
                "the clocks of two nodes differ, so messages expire or become due that much early or late: synchronise \
                 them with NTP"
            ),
            (true, false) => info!(node, "the clocks of two nodes agree again"),
            _ => {}
        }
        if self.trouble != trouble {
            match &trouble {
                Some(trouble) => {
                    warn!(
                        node,
                        "another node is {trouble}: it leads no group that a healthy node can; see its log"
                    )
                }
                None => info!(node, "another node has recovered"),
            }
            self.trouble = trouble;
        }
    }
}

/// Asks the connected nodes for their conditions and logs the changes, for ever. `now_ms` reads this node's clock.
pub async fn watch(peers: Peers, now_ms: fn() -> u64) {
    let mut logged = BTreeMap::<u64, Logged>::new();
    loop {
        let nodes = peers.connected();
        logged.retain(|id, _| nodes.iter().any(|node| node.node == *id));
        let asked = nodes.iter().map(|node| {
            let (asked_ms, question) = (now_ms(), Frame { kind: CONDITION, ..Frame::default() });
            let answer = timeout(INTERVAL, peers.ask(node.node, Purpose::Control, question));
            async move { Some((node, Condition::decode(&answer.await.ok()?.ok()?)?, (asked_ms, now_ms()))) }
        });
        for (node, condition, between) in join_all(asked.collect::<Vec<_>>()).await.into_iter().flatten() {
            logged.entry(node.node).or_default().update(&node.name, condition, between);
        }
        sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable() {
        let condition = Condition { now_ms: 7, trouble: Some("low on disk".to_owned()) };
        let bytes = condition.encode();
        assert_eq!(&bytes[..], b"\x07\0\0\0\0\0\0\0low on disk");
        assert_eq!(Condition::decode(&bytes), Some(condition));
        assert_eq!(Condition::decode(&bytes[..8]), Some(Condition { now_ms: 7, trouble: None }));
        assert_eq!(Condition::decode(&bytes[..7]), None);
    }

    #[test]
    fn clocks_are_apart_by_what_the_time_of_the_answer_cannot_explain() {
        let mut logged = Logged::default();
        let mut is_apart = |now_ms| {
            logged.update("rabbit@b", Condition { now_ms, trouble: None }, (100_000, 110_000));
            logged.is_apart
        };
        let answers = [109_000, 112_000, 112_001, 111_500, 111_000, 97_999, 99_000];
        assert_eq!(answers.map(&mut is_apart), [false, false, true, true, false, true, false]);
    }
}
