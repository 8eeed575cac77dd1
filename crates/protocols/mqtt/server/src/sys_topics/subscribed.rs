//! Subscriptions of a session to `$SYS` topics.

use std::sync::Arc;

use posthouse_mqtt::packet::Qos;
use posthouse_vhosts::queue::handle::QueueHandle;

use crate::headers::Retain;
use crate::session::Session;
use crate::sys_topics::Subscriber;
use crate::sys_topics::values::PREFIX;

impl Session {
    /// Registers a subscription if its filter is for `$SYS` topics. Returns whether it is.
    pub(crate) fn subscribe_to_sys(&self, filter: &str, queue: Arc<QueueHandle>, sends_now: bool) -> bool {
        if !filter.starts_with(PREFIX) {
            return false;
        }
        let subscriber = Subscriber { vhost: self.client.vhost.clone(), queue };
        if sends_now {
            let mut values = self.mqtt.sys_values();
            values.extend(self.mqtt.sys_topics.bridges_of(self.client.vhost.name()));
            self.mqtt.send(&subscriber, filter, &values, Retain::Retained);
        }
        self.mqtt.sys_topics.subscribers().insert((self.client.info.id, filter.into()), subscriber);
        true
    }

    /// Registers the `$SYS` subscriptions of a resumed session for updates.
    pub(crate) fn resume_sys_topics(&self) {
        for (filter, subscription) in self.delivering.subscriptions.iter() {
            let index = usize::from(subscription.options.qos != Qos::AtMostOnce);
            if let Some(queue) = &self.queues[index] {
                self.subscribe_to_sys(filter, queue.clone(), false);
            }
        }
    }

    /// Ends such a subscription.
    pub(crate) fn unsubscribe_from_sys(&self, filter: &str) {
        if filter.starts_with(PREFIX) {
            self.mqtt.sys_topics.subscribers().remove(&(self.client.info.id, filter.into()));
        }
    }
}
