//! Topics in the requests for offsets, which from version 10 on have ids in place of names.

use std::collections::{HashMap, HashSet};

use posthouse_kafka::{Reader, Uuid, WireError, Writer};
use posthouse_node::session::client::Client;

use crate::partitions::{topic_id, topic_name};

/// The first version of OffsetCommit and OffsetFetch with ids. The other requests for offsets have no such version.
pub(super) const IDS_SINCE: i16 = 10;

/// Turns the ids of one request into names, and back for its response.
#[derive(Default)]
pub(crate) struct TopicNames {
    ids: HashMap<String, Uuid>,
    /// The stand-in names of ids that no topic has.
    unknown: HashSet<String>,
}

impl TopicNames {
    pub(super) fn read(&mut self, client: &Client, request: &mut Reader<'_>) -> Result<String, WireError> {
        if request.version() < IDS_SINCE {
            return request.string().map(str::to_owned);
        }
        let id = request.uuid()?;
        let name = topic_name(client, id).map(|name| name.to_string()).unwrap_or_else(|| {
            let stand_in = format!("#{:032x}", u128::from_be_bytes(id));
            self.unknown.insert(stand_in.clone());
            stand_in
        });
        self.ids.insert(name.clone(), id);
        Ok(name)
    }

    pub(super) fn is_unknown(&self, topic: &str) -> bool {
        self.unknown.contains(topic)
    }

    /// Prepares to write a topic that the request may not have had. Returns whether it has an id.
    pub(super) fn look_up(&mut self, client: &Client, topic: &str) -> bool {
        if !self.ids.contains_key(topic) {
            let Some(partitions) = client.partitions(topic) else { return false };
            self.ids.insert(topic.to_owned(), topic_id(topic, &partitions));
        }
        true
    }

    pub(super) fn write<'a>(&self, writer: &'a mut Writer, topic: &str) -> &'a mut Writer {
        match self.ids.get(topic) {
            Some(id) => writer.uuid(*id),
            None => writer.string(topic),
        }
    }
}
