//! Carries the age of absent MQTT sessions over an orderly restart, as an argument of their queues.
//!
//! The argument exists only while the broker is stopped. So connects and disconnects write nothing, and a crash cannot
//! leave a time that is older than the client's last connection. Replicated queues are left to their leader.

use std::sync::Arc;

use posthouse_model::field::FieldValue;

use crate::broker::Broker;
use crate::clock::{now_ms, uptime_ms};
use crate::queue::expiry;
use crate::queue::handle::QueueHandle;
use crate::queue::mqtt_names::session_in;
use crate::vhost::VirtualHost;

/// The argument with the time of the client's disconnect, in milliseconds since the Unix epoch.
const ABSENT_SINCE: &str = "x-mqtt-absent-since";

impl Broker {
    /// Stores since when the sessions that expire are absent. No MQTT client may connect afterwards.
    pub fn store_mqtt_absence(&self) {
        self.visit_session_queues(|vhost, queue| {
            let absent_ms = {
                let state = queue.lock();
                state.lease_left_ms().map(|_| state.unused_ms())
            };
            if let Some(absent_ms) = absent_ms {
                let since = FieldValue::I64(now_ms().saturating_sub(absent_ms) as i64);
                self.replace_arguments(vhost, queue, &[ABSENT_SINCE], vec![(ABSENT_SINCE.to_owned(), since)]);
            }
        });
    }

    /// Continues the expiry of sessions from the stored times, and removes those. No MQTT client may connect before.
    pub fn restore_mqtt_absence(&self) {
        self.visit_session_queues(|vhost, queue| {
            let since_ms = queue.lock().setup.arguments.get(ABSENT_SINCE).and_then(FieldValue::as_int);
            let Some(since_ms) = since_ms.and_then(|since_ms| u64::try_from(since_ms).ok()) else { return };
            self.replace_arguments(vhost, queue, &[ABSENT_SINCE], Vec::new());
            let mut state = queue.lock();
            // The clock may have been set back.
            state.used_at_ms = uptime_ms() as i64 - now_ms().saturating_sub(since_ms) as i64;
            expiry::await_lease(self.services(), queue, &mut state);
        });
    }

    fn visit_session_queues(&self, visit: impl Fn(&VirtualHost, &Arc<QueueHandle>)) {
        for vhost in self.vhosts() {
            for queue in vhost.all_queues() {
                let definition = &queue.definition;
                if definition.durable && definition.group.is_none() && session_in(&definition.name).is_some()
                {
                    visit(&vhost, &queue);
                }
            }
        }
    }
}
