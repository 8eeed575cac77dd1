//! Counts the scheduled messages that are cancelled, or that lose their destination.

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use posthouse_node::actions::messages::filter::MessageFilter;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::{Inquiry, check_confirmed};
use posthouse_node::cluster::requests::relay::Command;
use posthouse_node::transfer::schedule::route::recurs;
use posthouse_node::transfer::schedule::walk::walk;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::schedule::Schedule;
use posthouse_vhosts::vhost::VirtualHost;
use serde::{Deserialize, Serialize};

use super::{Loss, named};
use crate::messages::scheduled::Which;
use crate::{AdminError, Result, find_vhost};

/// The most messages of a schedule that is searched for the sake of one queue or exchange, whose deletion is quick.
const SEARCHED_MAX: u64 = 100_000;

/// Returns the losses of [`crate::messages::scheduled::cancel`].
pub fn cancel(broker: &Broker, vhost: &str, which: Which) -> Result<Vec<Loss>> {
    let id = which.id;
    let command = CountScheduled { vhost: vhost.to_owned(), which: Some(which), searched_max: u64::MAX };
    let losses = command.on_all_nodes(broker, &format!("vhost '{vhost}'"))?;
    match id.filter(|_| losses.iter().all(Loss::is_nothing)) {
        Some(id) => Err(AdminError::NotScheduled { id, vhost: vhost.to_owned() }),
        None => Ok(losses),
    }
}

/// Counts all scheduled messages of a virtual host.
pub(super) fn of_vhost(broker: &Broker, vhost: &str) -> Result<Vec<Loss>> {
    let command = CountScheduled { vhost: vhost.to_owned(), which: None, searched_max: 0 };
    command.on_all_nodes(broker, &format!("vhost '{vhost}'"))
}

/// Counts some of the scheduled messages of a virtual host.
pub(super) fn selected(broker: &Broker, vhost: &str, which: Which) -> Result<Vec<Loss>> {
    let command = CountScheduled { vhost: vhost.to_owned(), which: Some(which), searched_max: SEARCHED_MAX };
    command.on_all_nodes(broker, &format!("vhost '{vhost}'"))
}

/// Counts the scheduled messages that would enter a queue.
pub(super) fn for_queue(broker: &Broker, queue: &QueueHandle) -> Result<Vec<Loss>> {
    let (vhost, which) = (&queue.definition.vhost, Which { queue: Some(queue.id.0), ..Which::default() });
    let command = CountScheduled { vhost: vhost.to_string(), which: Some(which), searched_max: SEARCHED_MAX };
    command.on_all_nodes(broker, &named("queue", &queue.definition.name, vhost))
}

/// Counts the scheduled messages that were published to an exchange.
pub(super) fn for_exchange(broker: &Broker, vhost: &str, exchange: &str) -> Result<Vec<Loss>> {
    let filter = MessageFilter::parse(&format!("exchange={exchange}")).map_err(AdminError::Invalid)?;
    let which = Which { filters: vec![filter], ..Which::default() };
    let command = CountScheduled { vhost: vhost.to_owned(), which: Some(which), searched_max: SEARCHED_MAX };
    command.on_all_nodes(broker, &named("exchange", exchange, vhost))
}

/// Counts in a node's own schedule, and in the replicated one if the node leads it.
#[derive(Serialize, Deserialize)]
struct CountScheduled {
    vhost: String,
    /// Absent for all messages, which need no search.
    which: Option<Which>,
    searched_max: u64,
}

/// A count is absent if its schedule is too long to search, or is led by another node.
#[derive(Serialize, Deserialize)]
struct Counts {
    own: Option<u64>,
    replicated: Option<u64>,
}

impl Command for CountScheduled {
    const NAME: &str = "count_scheduled";
    type Output = Counts;
}

impl CountScheduled {
    fn on_all_nodes(&self, broker: &Broker, of: &str) -> Result<Vec<Loss>> {
        let has_replicated = find_vhost(broker.vhosts(), &self.vhost)?.shared_schedule().is_some();
        let (own, others) = (self.run(broker)?, Inquiry::of_others(broker, self).answers());
        let all = || others.iter().map(|(_, counts)| counts).chain([&own]);
        let replicated = all().find_map(|counts| counts.replicated);
        let messages = all().filter_map(|counts| counts.own).chain(replicated).sum();
        let is_complete = check_confirmed(broker, &others).is_ok()
            && all().all(|counts| counts.own.is_some())
            && (replicated.is_some() || !has_replicated);
        let rest = (!is_complete).then(|| Loss::uncounted("scheduled messages", of));
        Ok([Loss::new(messages, "scheduled messages", of)].into_iter().chain(rest).collect())
    }

    fn run(&self, broker: &Broker) -> Result<Counts> {
        let vhost = find_vhost(broker.vhosts(), &self.vhost)?;
        let count = |schedule: Arc<Schedule>| self.count_in(broker, &vhost, &schedule);
        let led = vhost.shared_schedule().filter(|schedule| broker.serves(&vhost, schedule.queue()));
        Ok(Counts { own: vhost.schedule().map_or(Some(0), count), replicated: led.and_then(count) })
    }

    fn count_in(&self, broker: &Broker, vhost: &VirtualHost, schedule: &Schedule) -> Option<u64> {
        let Some(which) = &self.which else { return Some(schedule.messages()) };
        if schedule.messages() > self.searched_max {
            return None;
        }
        // A recurring message is cancelled by its id even if it is due at another time by now.
        let any_time = which.id.map(|_| Which { due_ms: None, ..which.clone() });
        // The walk may visit a message twice.
        let mut ids = HashSet::new();
        walk(broker.services(), schedule, |_, records| {
            for (waiting, record) in records.unwrap_or_default() {
                if any_time.as_ref().filter(|_| recurs(record)).unwrap_or(which).matches(
                    (broker, vhost, schedule),
                    waiting,
                    record,
                ) {
                    ids.insert(waiting.id);
                }
            }
            if which.id.is_some() && !ids.is_empty() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(true)
            }
        });
        Some(ids.len() as u64)
    }
}

/// Registers the handler of this module's command.
pub(super) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: CountScheduled| command.run(broker));
}
