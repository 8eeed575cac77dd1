//! Schedules of virtual hosts: created with the first scheduled message, and restored after a restart.

use std::sync::Arc;

use posthouse_model::errors::BrokerError;
use posthouse_model::ids::QueueId;
use posthouse_model::name::Name;

use crate::broker::Broker;
use crate::definitions::records;
use crate::queue::handle::{Machine, QueueDefinition, QueueHandle};
use crate::queue::setup::QueueSetup;
use crate::transfer::schedule::{QUEUE_NAME, Schedule};
use crate::vhost::{Inner, VirtualHost};

impl Broker {
    /// Returns the schedule of a virtual host, which is created with its first message.
    ///
    /// # Errors
    /// When the virtual host is deleted.
    pub(crate) fn schedule_of(&self, vhost: &VirtualHost) -> Result<Arc<Schedule>, BrokerError> {
        if let Some(schedule) = vhost.schedule() {
            return Ok(schedule);
        }
        vhost.change(|inner| {
            inner.check_not_deleted(vhost.name())?;
            if let Some(schedule) = &inner.schedule {
                return Ok(schedule.clone());
            }
            let id = self.store().next_queue_id();
            self.store().persist(vec![records::put_schedule(vhost.name(), id)]);
            Ok(self.add_schedule(inner, vhost.name(), id, Machine::default()))
        })
    }

    /// Restores the schedule of a virtual host after a restart.
    pub(crate) fn restore_schedule(&self, vhost: &VirtualHost, id: QueueId, machine: Machine) {
        vhost.change(|inner| self.add_schedule(inner, vhost.name(), id, machine)).note_recovered();
    }

    fn add_schedule(
        &self,
        inner: &mut Inner,
        vhost: &Name,
        id: QueueId,
        mut machine: Machine,
    ) -> Arc<Schedule> {
        if let Some(machine) = machine.queue() {
            machine.order_backlogs_by_time();
        }
        let definition = QueueDefinition {
            vhost: vhost.clone(),
            name: Name::truncated(QUEUE_NAME),
            durable: true,
            auto_delete: false,
            owner: None,
            group: None,
        };
        let queue =
            Arc::new(QueueHandle::new(id, definition, QueueSetup::default(), machine, self.memory().clone()));
        queue.set_defined_at(self.store().applied());
        inner.queues.insert(id, queue.clone());
        let schedule = Schedule::new(queue, self.schedule_waker().clone());
        inner.schedule = Some(schedule.clone());
        schedule
    }
}
