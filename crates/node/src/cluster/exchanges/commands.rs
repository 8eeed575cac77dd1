//! The commands with which nodes share deduplication windows and histories.

use std::time::Duration;

use bytes::Bytes;
use posthouse_model::message::props::HeaderView;
use posthouse_queue::admission::deduplication_window::shared::SafeValue;
use posthouse_vhosts::definitions::declarations::DeclarationId;
use posthouse_vhosts::vhost::recent_history::{Publication, Rank, Recorded};
use serde::{Deserialize, Serialize};

use super::arbiter::{ClaimId, Keys};
use crate::cluster::requests::relay::{Attached, Command};
use crate::publish::route_bytes;

/// Longer than a link takes to notice a silent node, so that only a node that is gone is passed over.
const TIMEOUT: Duration = Duration::from_secs(8);

/// Values in one [`Contents`].
pub(super) const VALUES_MAX: usize = 16 << 10;

/// Asks the arbiter whether a claim is granted.
#[derive(Serialize, Deserialize)]
pub(super) struct Acquire {
    pub(super) id: ClaimId,
    pub(super) keys: Keys,
}

impl Command for Acquire {
    const NAME: &str = "acquire_exchange_claim";
    const PATIENCE: Duration = TIMEOUT;
    const IS_BULKY: bool = false;
    type Output = bool;
}

/// Ends a claim at the arbiter.
#[derive(Serialize, Deserialize)]
pub(super) struct Release(pub(super) ClaimId);

impl Command for Release {
    const NAME: &str = "release_exchange_claim";
    const PATIENCE: Duration = TIMEOUT;
    const IS_BULKY: bool = false;
    type Output = ();
}

/// Adds to a node's window or history. The answer says whether the node has taken it.
#[derive(Serialize, Deserialize)]
pub(super) struct Remember {
    pub(super) vhost: String,
    pub(super) exchange: String,
    pub(super) id: Option<DeclarationId>,
    /// Stands in for the id: see [`Broker::exchange_as_of`](crate::broker::Broker::exchange_as_of).
    pub(super) as_of: u64,
    pub(super) contents: Contents,
}

impl Command for Remember {
    const NAME: &str = "remember_in_exchange";
    const PATIENCE: Duration = TIMEOUT;
    type Output = bool;
}

/// Reads a node's history, or its window from a position on. The answer also has the next position. There is
/// none while the node may have an earlier exchange of the name.
#[derive(Serialize, Deserialize)]
pub(super) struct Fetch {
    pub(super) vhost: String,
    pub(super) exchange: String,
    pub(super) from: u64,
    pub(super) id: Option<DeclarationId>,
    /// Stands in for the id: see [`Broker::exchange_since`](crate::broker::Broker::exchange_since).
    pub(super) since: u64,
}

impl Command for Fetch {
    const NAME: &str = "fetch_from_exchange";
    const PATIENCE: Duration = TIMEOUT;
    type Output = Option<(Contents, u64)>;
}

/// A part of a window or of a history, oldest first.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Contents {
    /// The fields of [`SafeValue`], whose names would double the size.
    values: Vec<(u128, u64, bool)>,
    messages: Vec<Message>,
}

/// A message of a history.
#[derive(Serialize, Deserialize)]
struct Message {
    rank: Rank,
    exchange: String,
    key: String,
    header: Attached,
    body: Attached,
    is_persistent: bool,
}

impl Contents {
    pub(super) fn new(values: &[SafeValue], messages: &[Recorded]) -> Self {
        Self {
            values: values.iter().map(|safe| (safe.value, safe.until_ms, safe.is_persistent)).collect(),
            messages: messages.iter().filter_map(Message::encode).collect(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty() && self.messages.is_empty()
    }

    /// Whether more values may follow.
    pub(super) fn is_full(&self) -> bool {
        self.values.len() >= VALUES_MAX
    }

    pub(super) fn values(&self) -> impl Iterator<Item = SafeValue> {
        self.values.iter().map(|&(value, until_ms, is_persistent)| SafeValue {
            value,
            until_ms,
            is_persistent,
        })
    }

    /// The messages, without malformed ones.
    pub(super) fn messages(&self) -> Vec<Recorded> {
        self.messages.iter().filter_map(Message::decode).collect()
    }
}

impl Message {
    fn encode(recorded: &Recorded) -> Option<Self> {
        let record = recorded.message.records().next()?;
        let (exchange, key) = record.exchange_and_key();
        Some(Self {
            rank: recorded.rank,
            exchange: String::from_utf8_lossy(exchange).into_owned(),
            key: String::from_utf8_lossy(key).into_owned(),
            header: Attached(Bytes::copy_from_slice(record.header())),
            body: Attached(Bytes::copy_from_slice(record.body())),
            is_persistent: record.persistent(),
        })
    }

    fn decode(&self) -> Option<Recorded> {
        let (header, body) = (&self.header.0[..], &self.body.0[..]);
        HeaderView::parse(header).ok().filter(|header| header.body_size() == body.len() as u64)?;
        let route = &route_bytes(&self.exchange, &self.key);
        let message = Publication { route, is_persistent: self.is_persistent, header, body }.to_kept();
        Some(Recorded { rank: self.rank, message })
    }
}

/// Reads what another node remembers of an exchange.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) {
    posthouse_model::fuzzing::rewritten(input, |bytes| {
        let read: Contents = serde_json::from_slice(bytes).ok()?;
        serde_json::to_vec(&Contents::new(&read.values().collect::<Vec<_>>(), &read.messages())).ok()
    });
}

#[cfg(test)]
mod tests {
    use posthouse_model::message::props::Properties;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn contents_are_read_back_without_malformed_messages(value: u128, body: Vec<u8>, garbage: Vec<u8>) {
            let mut header = Vec::new();
            Properties::default().encode(body.len() as u64, &mut header);
            let sent = [&header, &garbage].map(|header| Recorded {
                rank: Rank::default(),
                message: Publication { route: b"\x01e\x01k", is_persistent: true, header, body: &body }.to_kept(),
            });
            let values = [SafeValue { value, until_ms: u64::MAX, is_persistent: true }];
            let json = serde_json::to_vec(&Contents::new(&values, &sent)).unwrap();
            let read: Contents = serde_json::from_slice(&json).unwrap();
            prop_assert!(read.values().eq(values));
            prop_assert!(read.messages().iter().map(|read| read.message.bytes()).eq([sent[0].message.bytes()]));
        }
    }
}
