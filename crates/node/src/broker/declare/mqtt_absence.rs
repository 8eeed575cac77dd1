//! Carries the age of absent MQTT sessions over an orderly restart, as an argument of their queues.
//!
//! The argument exists only while the broker is stopped. So connects and disconnects write nothing, and a crash cannot
//! leave an age from before the client's last connection. For replicated ones see `cluster/absence/`.

use std::sync::Arc;

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_vhosts::clock::uptime_ms;
use posthouse_vhosts::definitions::records;
use posthouse_vhosts::queue::expiry;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::mqtt_names::session_in;
use posthouse_vhosts::queue::update::update;
use posthouse_vhosts::vhost::VirtualHost;

use crate::broker::Broker;

/// The argument with the milliseconds of absence before the stop. Downtime does not count: no client can return then.
const ABSENT_FOR: &str = "x-mqtt-absent-for";

/// Queues whose definitions are rewritten under one lock, and queued for the metadata store together.
const BATCH_QUEUES: usize = 1_000;

impl Broker {
    /// Stores how long the sessions that expire have been absent. No MQTT client may connect afterwards.
    pub fn store_mqtt_absence(&self) {
        self.store_mqtt_departures();
        for vhost in self.vhosts().list() {
            let sessions = vhost.all_queues().into_iter().filter(|queue| is_of_local_session(queue));
            let with_age = |queue: Arc<QueueHandle>| {
                let absent_ms = {
                    let state = queue.lock();
                    state.lease_left_ms().map(|_| state.unused_ms())
                };
                absent_ms.is_some().then_some((queue, absent_ms))
            };
            self.write_absence(&vhost, &Vec::from_iter(sessions.filter_map(with_age)));
        }
    }

    /// Continues the expiry of sessions from the stored times, removes those, and deletes the queues of abandoned
    /// shared subscriptions. Visits every queue once. No MQTT client may connect before.
    pub fn restore_mqtt_queues(&self) {
        for vhost in self.vhosts().list() {
            let mut restored = Vec::new();
            for queue in vhost.all_queues() {
                if !is_of_local_session(&queue) {
                    self.remove_abandoned_mqtt_group(&vhost, &queue);
                } else if self.restore_absence(&queue) {
                    restored.push((queue, None));
                }
            }
            self.write_absence(&vhost, &restored);
        }
    }

    /// Continues the expiry of a queue from its stored time. Returns whether it has one.
    fn restore_absence(&self, queue: &Arc<QueueHandle>) -> bool {
        let absent_ms = queue.lock().setup.arguments.get(ABSENT_FOR).and_then(FieldValue::as_int);
        let Some(absent_ms) = absent_ms.filter(|absent_ms| *absent_ms >= 0) else { return false };
        update(self.services(), queue, |state, effects| {
            state.used_at_ms = uptime_ms() as i64 - absent_ms;
            expiry::await_lease(effects, queue, state);
        });
        true
    }

    /// Sets or removes the argument of each queue. No setting depends on it, so none is applied anew.
    fn write_absence(&self, vhost: &VirtualHost, ages: &[(Arc<QueueHandle>, Option<u64>)]) {
        let rewrite = |(queue, absent_ms): &(Arc<QueueHandle>, Option<u64>)| {
            let mut state = queue.lock();
            let others = state.setup.arguments.0.iter().filter(|(name, _)| name != ABSENT_FOR).cloned();
            let absent = absent_ms.map(|ms| (ABSENT_FOR.to_owned(), FieldValue::I64(ms as i64)));
            let arguments = FieldTable(others.chain(absent).collect());
            state.setup.set_arguments(arguments);
            (!state.deleted).then(|| records::put_queue(queue.id, &queue.definition, &state.setup))
        };
        for batch in ages.chunks(BATCH_QUEUES) {
            // Under the virtual host's lock, so that a deleted queue is not stored again.
            vhost.change(|_| self.store().persist(batch.iter().filter_map(rewrite).collect()));
        }
    }
}

/// Whether a queue belongs to a persistent session that is not replicated.
fn is_of_local_session(queue: &QueueHandle) -> bool {
    let definition = &queue.definition;
    definition.durable && definition.group.is_none() && session_in(&definition.name).is_some()
}
