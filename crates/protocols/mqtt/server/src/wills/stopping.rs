//! Publishes the wills of a broker that stops. Nodes that stop together wait for each other, since the last ones would
//! have no majority for their wills.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use posthouse_node::cluster::requests::relay::Command;
use posthouse_vhosts::queue::mqtt_names::{WILLS, of_cluster};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::shared::Mqtt;
use crate::wills::ending::PATIENCE;

/// The pause between two questions to the other nodes.
const PAUSE: Duration = Duration::from_millis(20);

/// Returns whether a node is stopping, and may still publish wills.
#[derive(Serialize, Deserialize)]
struct IsStopping {}

impl Command for IsStopping {
    const NAME: &str = "is_stopping_mqtt";
    const IS_BULKY: bool = false;
    type Output = bool;
}

impl Mqtt {
    /// Lets other nodes ask whether this one is stopping.
    pub(crate) fn serve_stops(self: &Arc<Self>) {
        self.serve(|mqtt, IsStopping {}| mqtt.is_stopping.load(Ordering::Relaxed));
    }

    /// Announces [`Self::publish_wills`], before the sessions end.
    pub fn begin_stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Publishes the delayed wills at shutdown, after all sessions have ended. In a cluster, waits for the leaders.
    pub async fn publish_wills(self: &Arc<Self>) {
        let name = of_cluster(WILLS.to_owned());
        let has_replicated = self.broker.is_in_cluster()
            && self.broker.vhosts().list().iter().any(|vhost| vhost.find_queue(&name).is_some());
        if has_replicated {
            // Since the last poll, other nodes may have published some, and this one may not have found all.
            let mqtt = self.clone();
            let adopt = move || mqtt.broker.vhosts().list().iter().for_each(|vhost| mqtt.adopt_wills(vhost));
            let _ = timeout(PATIENCE, spawn_blocking(adopt)).await;
        }
        for will in self.wills.take_all() {
            will.publish(self);
        }
        if self.broker.is_in_cluster() {
            self.ending.finish().await;
        }
        self.is_stopping.store(false, Ordering::Relaxed);
        if has_replicated {
            // A node that takes longer leaves its wills to the next start.
            let _ = timeout(PATIENCE, self.until_others_have_published()).await;
        }
    }

    async fn until_others_have_published(&self) {
        while self.broker.call_others(&IsStopping {}).await.contains(&true) {
            sleep(PAUSE).await;
        }
    }
}
