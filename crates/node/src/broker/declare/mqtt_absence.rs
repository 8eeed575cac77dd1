//! Carries the age of absent MQTT sessions over an orderly restart, as an argument of their queues.
//!
//! The argument exists only while the broker is stopped. So connects and disconnects write nothing, and a crash cannot
//! leave an age from before the client's last connection. Replicated queues are left to their leader.

use std::sync::Arc;

use posthouse_model::field::FieldValue;

use crate::broker::Broker;
use crate::clock::uptime_ms;
use crate::queue::expiry;
use crate::queue::handle::QueueHandle;
use crate::queue::mqtt_names::session_in;
use crate::queue::update::update;
use crate::vhost::VirtualHost;

/// The argument with the milliseconds of absence before the stop. Downtime does not count: no client can return then.
const ABSENT_FOR: &str = "x-mqtt-absent-for";

impl Broker {
    /// Stores how long the sessions that expire have been absent. No MQTT client may connect afterwards.
    pub fn store_mqtt_absence(&self) {
        self.visit_session_queues(|vhost, queue| {
            let absent_ms = {
                let state = queue.lock();
                state.lease_left_ms().map(|_| state.unused_ms())
            };
            if let Some(absent_ms) = absent_ms {
                let absent = FieldValue::I64(absent_ms as i64);
                self.replace_arguments(vhost, queue, &[ABSENT_FOR], vec![(ABSENT_FOR.to_owned(), absent)]);
            }
        });
    }

    /// Continues the expiry of sessions from the stored times, and removes those. No MQTT client may connect before.
    pub fn restore_mqtt_absence(&self) {
        self.visit_session_queues(|vhost, queue| {
            let absent_ms = queue.lock().setup.arguments.get(ABSENT_FOR).and_then(FieldValue::as_int);
            let Some(absent_ms) = absent_ms.filter(|absent_ms| *absent_ms >= 0) else { return };
            self.replace_arguments(vhost, queue, &[ABSENT_FOR], Vec::new());
            update(self.services(), queue, |state, effects| {
                state.used_at_ms = uptime_ms() as i64 - absent_ms;
                expiry::await_lease(effects, queue, state);
            });
        });
    }

    fn visit_session_queues(&self, visit: impl Fn(&VirtualHost, &Arc<QueueHandle>)) {
        for vhost in self.vhosts().list() {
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
