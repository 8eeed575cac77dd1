//! The header `message-id` in ActiveMQ's dialect: the id of the message, which stays the same on redelivery. Clients
//! also acknowledge by it, so the session remembers the ids of its unacknowledged deliveries.

use std::borrow::Cow;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};

use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::record::Record;
use posthouse_node::session::consuming::unacked::Outstanding;
use posthouse_stomp::message::id_of;

/// The ids of one connection. Only a secret hash of each is kept, because a client may hold millions of deliveries.
#[derive(Debug, Default)]
pub(super) struct MessageIds {
    hasher: RandomState,
    tags: HashMap<u64, u64>,
    /// The reverse of `tags`.
    hashes: BTreeMap<u64, u64>,
    /// How many ids it has made for published messages.
    made: u64,
}

/// Returns the id of a delivered message. One without an id is named by its place in its queue.
pub(super) fn id_in_queue<'a>(record: &Record<'a>, queue: QueueId, seq: Seq) -> Cow<'a, str> {
    id_of(record)
        .map_or_else(|| format!("ID:posthouse-{}-{queue}:{seq}", record.received_ms()).into(), Cow::from)
}

impl MessageIds {
    /// Returns the id for a message that this session publishes.
    pub(super) fn make(&mut self, session: &str) -> String {
        self.made += 1;
        format!("ID:{session}:{}", self.made)
    }

    /// Remembers a delivery. Returns false if an unacknowledged one has the same id, which must then not name this
    /// one: an ACK could remove the wrong message.
    pub(super) fn add(&mut self, id: &str, tag: u64) -> bool {
        let hash = self.hasher.hash_one(id);
        let Entry::Vacant(entry) = self.tags.entry(hash) else { return false };
        entry.insert(tag);
        self.hashes.insert(tag, hash);
        true
    }

    /// Returns the tag of the unacknowledged delivery with this id.
    pub(super) fn find(&self, id: &str) -> Option<u64> {
        self.tags.get(&self.hasher.hash_one(id)).copied()
    }

    /// Forgets deliveries that are settled.
    pub(super) fn remove(&mut self, run: &Outstanding) {
        for (_, hash) in
            self.hashes.extract_if(run.first_tag..run.first_tag + u64::from(run.count), |_, _| true)
        {
            self.tags.remove(&hash);
        }
        if self.tags.capacity() > 4 * self.tags.len() + 1_024 {
            self.tags.shrink_to_fit();
        }
    }
}
