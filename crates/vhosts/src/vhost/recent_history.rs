//! The last messages of recent-history exchanges, for queues that are bound later.
//!
//! In memory only: a restart forgets them. Bounded per exchange in number, by the exchange's argument, and in bytes.

use std::collections::VecDeque;
use std::sync::Arc;

use hashbrown::HashMap;
use posthouse_model::message::chunk::{Chunk, ChunkBuilder};
use posthouse_model::message::record::FLAG_PERSISTENT;
use posthouse_model::name::Name;
use posthouse_queue::kept::Amount;
use serde::{Deserialize, Serialize};

use crate::clock::now_ns;
use crate::random::Random;
use crate::vhost::cursors::Cursors;

/// Limit of the bytes in one exchange's history: the oldest messages are removed before their number is reached.
pub const MAX_BYTES: usize = 16 << 20;

/// A message as it is published.
#[derive(Clone, Copy, Debug)]
pub struct Publication<'a> {
    /// Exchange and routing key as two short strings.
    pub route: &'a [u8],
    /// Whether its delivery mode is 2.
    pub is_persistent: bool,
    /// The content header to be stored.
    pub header: &'a [u8],
    /// The body.
    pub body: &'a [u8],
}

impl Publication<'_> {
    /// Copies it for a history.
    pub fn to_kept(self) -> Kept {
        let Self { route, is_persistent, header, body } = self;
        let mut builder = ChunkBuilder::default();
        builder.push(if is_persistent { FLAG_PERSISTENT } else { 0 }, 0, route, header, body);
        Arc::new(builder.finish())
    }
}

/// A message in a history: a chunk of one record.
pub type Kept = Arc<Chunk>;

/// Identifies a message in a history, and orders it alike on all nodes of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
pub struct Rank {
    /// Nanoseconds since the Unix epoch, but later than all messages that its node knew, whatever the clocks say.
    time_ns: u64,
    /// Distinguishes the histories of nodes and of their runs.
    author: u64,
}

/// A message with its rank.
#[derive(Clone, Debug)]
pub struct Recorded {
    /// The place of the message in the history.
    pub rank: Rank,
    /// The stored message.
    pub message: Kept,
}

/// The histories of a virtual host by exchange.
#[derive(Debug, Default)]
pub struct Histories(HashMap<Name, History, foldhash::quality::RandomState>);

#[derive(Debug)]
struct History {
    /// In the order of their ranks.
    messages: VecDeque<Recorded>,
    bytes: usize,
    /// The lowest rank that this node's next message may have.
    next: Rank,
    cursors: Cursors,
}

impl Default for History {
    fn default() -> Self {
        let next = Rank { time_ns: 0, author: Random::seeded().next_number() };
        Self { messages: VecDeque::new(), bytes: 0, next, cursors: Cursors::default() }
    }
}

impl Histories {
    /// Adds a message to the histories of these exchanges, each with its limit of messages.
    pub(crate) fn add(&mut self, exchanges: &[(Name, u64)], message: Publication<'_>) {
        let kept = message.to_kept();
        for (exchange, length) in exchanges {
            self.0.entry(exchange.clone()).or_default().push(kept.clone(), *length);
        }
    }

    /// The messages of an exchange, oldest first.
    pub fn of(&self, exchange: &str) -> Vec<Kept> {
        self.recorded(exchange).into_iter().map(|recorded| recorded.message).collect()
    }

    /// Like [`Self::of`], with their ranks.
    pub fn recorded(&self, exchange: &str) -> Vec<Recorded> {
        self.0.get(exchange).map(|history| history.messages.iter().cloned().collect()).unwrap_or_default()
    }

    /// Adds the messages of another node that are not here yet.
    pub fn merge(&mut self, exchange: &Name, length: u64, messages: Vec<Recorded>) {
        let history = self.0.entry(exchange.clone()).or_default();
        messages.into_iter().for_each(|recorded| history.insert(recorded, length));
    }

    /// The messages that were published through this node, and that another has not acknowledged.
    pub fn unsent(&mut self, exchange: &Name, node: &Name) -> Vec<Recorded> {
        let Some(History { messages, next, cursors, .. }) = self.0.get_mut(exchange) else {
            return Vec::new();
        };
        cursors.read(node, |from| {
            let newer = messages.range(messages.partition_point(|recorded| recorded.rank.time_ns < from)..);
            (newer.filter(|recorded| recorded.rank.author == next.author).cloned().collect(), next.time_ns)
        })
    }

    /// Records that a node has the last result of [`Self::unsent`].
    pub fn acknowledge(&mut self, exchange: &Name, node: &Name) {
        if let Some(history) = self.0.get_mut(exchange) {
            history.cursors.acknowledge(node);
        }
    }

    /// The messages and memory of each history.
    pub(crate) fn amounts(&self) -> impl Iterator<Item = Amount> {
        self.0.values().map(|history| Amount { count: history.messages.len(), bytes: history.bytes })
    }

    /// Removes the histories of deleted exchanges.
    pub(crate) fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.0.retain(|exchange, _| exists(exchange));
    }
}

impl History {
    fn push(&mut self, message: Kept, length: u64) {
        let rank = Rank { time_ns: self.next.time_ns.max(now_ns()), ..self.next };
        self.insert(Recorded { rank, message }, length);
    }

    fn insert(&mut self, recorded: Recorded, length: u64) {
        let Err(place) = self.messages.binary_search_by_key(&recorded.rank, |known| known.rank) else {
            return;
        };
        self.next.time_ns = self.next.time_ns.max(recorded.rank.time_ns.saturating_add(1));
        self.bytes += recorded.message.memory_bytes();
        self.messages.insert(place, recorded);
        while self.messages.len() as u64 > length || self.bytes > MAX_BYTES {
            let Some(oldest) = self.messages.pop_front() else { return };
            self.bytes -= oldest.message.memory_bytes();
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::vhost::recent_history::*;

    fn message(body: &[u8]) -> Publication<'_> {
        Publication { route: b"\x01e\x01k", is_persistent: true, header: b"h", body }
    }

    fn bodies(histories: &Histories, exchange: &str) -> Vec<Vec<u8>> {
        let first = |kept: &Kept| kept.records().next().unwrap().body().to_vec();
        histories.of(exchange).iter().map(first).collect()
    }

    #[test]
    fn history_has_the_last_messages_of_each_exchange() {
        let mut histories = Histories::default();
        let (a, b) = ((Name::truncated("a"), 2), (Name::truncated("b"), 5));
        histories.add(&[a.clone(), b.clone()], message(b"1"));
        histories.add(std::slice::from_ref(&a), message(b"2"));
        histories.add(&[a, b], message(b"3"));
        assert_eq!(bodies(&histories, "a"), [b"2", b"3"]);
        assert_eq!(bodies(&histories, "b"), [b"1", b"3"]);
        assert!(histories.of("c").is_empty());
        let kept = histories.of("a").pop().unwrap();
        let record = kept.records().next().unwrap();
        assert_eq!((record.route(), record.header()), (&b"\x01e\x01k"[..], &b"h"[..]));
        assert!(record.persistent());
        histories.retain(|exchange| exchange == "b");
        assert!(histories.of("a").is_empty());
        assert_eq!(histories.of("b").len(), 2);
    }

    #[test]
    fn message_follows_those_of_a_node_whose_clock_is_ahead() {
        let (mut histories, exchange, node) =
            (Histories::default(), Name::truncated("a"), Name::truncated("n"));
        let ahead =
            Recorded { rank: Rank { time_ns: u64::MAX / 2, author: 1 }, message: message(b"1").to_kept() };
        histories.merge(&exchange, 5, vec![ahead.clone(), ahead]);
        histories.add(&[(exchange.clone(), 5)], message(b"2"));
        assert_eq!(bodies(&histories, "a"), [b"1", b"2"]);
        assert_eq!([(); 2].map(|()| histories.unsent(&exchange, &node).len()), [1, 1]);
        histories.acknowledge(&exchange, &node);
        assert!(histories.unsent(&exchange, &node).is_empty());
    }

    #[test]
    fn history_is_bounded_in_bytes() {
        let of_bytes = |bytes: usize| {
            let mut builder = ChunkBuilder::default();
            builder.push(0, 0, b"", b"", &vec![0; bytes]);
            Arc::new(builder.finish())
        };
        let mut history = History::default();
        let message = of_bytes(MAX_BYTES / 3);
        for _ in 0..5 {
            history.push(message.clone(), 100);
            assert!(history.bytes <= MAX_BYTES);
        }
        // A vector may hold more than it was asked for.
        assert!((1..=2).contains(&history.messages.len()));
        history.push(of_bytes(MAX_BYTES), 100);
        assert_eq!((history.messages.len(), history.bytes), (0, 0));
    }
}
