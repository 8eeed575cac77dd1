//! What the broker knows of Kafka's coordinators: the internal streams in whose tables they store their state.

use std::hash::Hasher;
use std::sync::{Arc, Weak};

use posthouse_model::args::QUEUE_TYPE;
use posthouse_model::errors::BrokerError;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::queue::role::COORDINATOR_PREFIX;
use posthouse_vhosts::vhost::VirtualHost;

use crate::broker::Broker;
use crate::broker::consumer_groups::ConsumerGroups;
use crate::broker::declare::QueueDeclaration;
use crate::cluster::shared::claims::Claim;
use crate::session::client::Client;

/// The last letters of the streams' names. Consecutive letters give consecutive replication groups. Stored groups and
/// transactional ids are found by their number, so it cannot change.
const LETTERS: &[u8] = b"abcdefghijkl";

/// The names of the coordinators' streams in each virtual host. A stream exists from its first use on.
pub fn coordinator_streams() -> impl Iterator<Item = String> {
    LETTERS.iter().map(|letter| stream_name(*letter))
}

/// The stream whose leader coordinates a consumer group or a transactional id.
pub fn coordinator_stream_of(name: &str) -> String {
    let mut hash = fnv::FnvHasher::default();
    hash.write(name.as_bytes());
    stream_name(LETTERS[(hash.finish() % LETTERS.len() as u64) as usize])
}

fn stream_name(letter: u8) -> String {
    format!("{COORDINATOR_PREFIX}{}", char::from(letter))
}

impl Broker {
    /// Shows consumer groups to operators. Only the first call has an effect.
    pub fn show_consumer_groups(&self, groups: Weak<dyn ConsumerGroups>) {
        let _ = self.consumer_groups.set(groups);
    }

    /// The consumer groups of this node; none unless it listens for Kafka's clients.
    pub fn consumer_groups(&self) -> Option<Arc<dyn ConsumerGroups>> {
        self.consumer_groups.get()?.upgrade()
    }

    /// Declares one of the [`coordinator_streams`]. The reply comes when the definition is stored.
    pub fn declare_coordinator_stream(
        self: &Arc<Self>,
        vhost: &Arc<VirtualHost>,
        name: &str,
    ) -> Reply<Result<(), BrokerError>> {
        let mut client = Client::operator(self.clone(), vhost.clone());
        let arguments = FieldTable(vec![(QUEUE_TYPE.to_owned(), FieldValue::string("stream"))]);
        let declaration =
            QueueDeclaration { name: name.to_owned(), durable: true, arguments, ..Default::default() };
        Reply::new(async move {
            let mut claim = Claim::default();
            let declared = loop {
                match client.claim_queue(&mut claim, &declaration)? {
                    Some(declared) => break declared,
                    None => client.waker().notified().await,
                }
            };
            let stored = Positions { meta: declared.queue.defined_at(), ..Positions::default() };
            client.broker.until_passed(client.waker(), stored).await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_their_streams() {
        // FNV-1a of "a" is 0xaf63dc4c8601ec8c, and that of "foobar" 0x85944171f73967e8.
        assert_eq!(coordinator_stream_of("a"), "amq.posthouse.coordinator.e");
        assert_eq!(coordinator_stream_of("foobar"), "amq.posthouse.coordinator.a");
    }
}
