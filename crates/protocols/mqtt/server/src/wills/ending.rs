//! Ends wills in a cluster. A will and its tombstone go to different leaders, so the tombstone waits until the will is
//! safe in its queues, and a stop waits for both.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use posthouse_node::session::client::Client;
use posthouse_vhosts::connection::positions::Positions;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

use crate::shared::Mqtt;
use crate::wills::stored::StoredWill;

/// How long a stop waits for the leaders: longer than an election.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);

/// The connections whose wills or tombstones are on their way to leaders.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ending(watch::Sender<HashSet<String>>);

impl Ending {
    pub(crate) fn has(&self, connection: &str) -> bool {
        self.0.borrow().contains(connection)
    }

    /// Waits until the leaders have all of them, unless that takes too long.
    pub(crate) async fn finish(&self) {
        if timeout(PATIENCE, self.0.subscribe().wait_for(HashSet::is_empty)).await.is_err() {
            let wills = self.0.borrow().len();
            warn!(wills, "no leader has taken some wills; they are published as after a crash");
        }
    }
}

impl Mqtt {
    /// Removes a will from the disk. If it was `published`, that is by a client that publishes nothing more, and the
    /// will is safe at these positions.
    pub(crate) fn end_will(&self, stored: Option<StoredWill>, published: Option<(&Client, Positions)>) {
        let of_client = || published.map(|(client, _)| self.cluster_wills.connection(client));
        let of_will =
            || stored.as_ref().and_then(StoredWill::connection).map(str::to_owned).or_else(of_client);
        let Some(connection) = self.broker.is_in_cluster().then(of_will).flatten() else {
            // The node's own log keeps the order.
            return drop(stored.map(|stored| stored.remove(&self.broker)));
        };
        let (broker, Ending(ending)) = (Arc::clone(&self.broker), self.ending.clone());
        let published = published.map(|(client, needs)| (client.waker().clone(), needs));
        ending.send_modify(|ending| _ = ending.insert(connection.clone()));
        tokio::spawn(async move {
            if let Some((session, needs)) = published {
                broker.until_passed(&session, needs).await;
            }
            if let Some((session, needs)) = stored.and_then(|stored| stored.remove(&broker)) {
                broker.until_passed(&session, needs).await;
            }
            ending.send_modify(|ending| _ = ending.remove(&connection));
        });
    }
}
