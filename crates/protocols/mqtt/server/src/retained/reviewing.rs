//! Reports retained topics to the ledgers, and frees the index of expired messages and deleted virtual hosts.

use std::sync::Arc;
use std::time::Duration;

use posthouse_model::lasting;
use posthouse_node::broker::Broker;
use posthouse_vhosts::limits::{Kind, Ledger};

use crate::retained::{Limits, Retained, Topics};
use crate::shared::Mqtt;

const PERIOD: Duration = Duration::from_secs(1);

impl Mqtt {
    /// Reviews the retained topics periodically, until `self` is dropped.
    pub(crate) fn review_retained(self: &Arc<Self>) {
        let mqtt = Arc::downgrade(self);
        tokio::spawn(lasting::task("mqtt-retained", async move {
            while let Some(mqtt) = mqtt.upgrade() {
                let is_used = !mqtt.retained.vhosts.lock().is_empty();
                let review = is_used.then_some(move || mqtt.retained.review(&mqtt.broker));
                if let Some(review) = review
                    && tokio::task::spawn_blocking(lasting::work("mqtt-retained", review)).await.is_err()
                {
                    return;
                }
                tokio::time::sleep(PERIOD).await;
            }
        }));
    }
}

impl Retained {
    fn review(&self, broker: &Broker) {
        let names: Vec<_> = self.vhosts.lock().keys().cloned().collect();
        for name in names {
            let (topics, vhost) = (self.of(&name), broker.vhost(&name));
            let mut locked = Self::lock(&topics);
            if let Ok(vhost) = vhost {
                locked.report(vhost.ledger(), self.limits);
                continue;
            }
            drop(locked);
            // A new virtual host of that name may be using the entry by now.
            let mut all = self.vhosts.lock();
            if Arc::strong_count(&topics) == 2 && topics.lock().queue.is_none() {
                all.remove(&name);
            }
        }
    }
}

impl Topics {
    fn report(&mut self, ledger: &Arc<Ledger>, limits: Limits) {
        let Some(queue) = &self.queue else { return };
        if let Some(messages) = queue.lock().machine.queue() {
            self.outdated.retain(|(number, _)| messages.locate(*number).is_some());
        }
        let share = self.share.get_or_insert_with(|| ledger.share(Kind::RetainedTopics));
        share.set(self.kept.len(), self.kept.memory_bytes());
        let (topics, topics_max) = (self.kept.len() as u64, limits.topics as u64);
        if u128::from(topics) * u128::from(limits.bytes) >= u128::from(self.bytes) * u128::from(topics_max) {
            share.set_fill("mqtt.max_retained_messages", topics, topics_max);
        } else {
            share.set_fill("mqtt.max_retained_bytes", self.bytes, limits.bytes);
        }
    }
}
