//! Makes a disk alarm hold for the whole cluster: publishers on any node fill the replicas and queues of every other.
//!
//! A node repeats its report while its alarm lasts, and reports expire. So a node that stops blocks nobody.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use posthouse_model::sync::Mutex;
use serde::{Deserialize, Serialize};

use super::Broker;
use crate::cluster::requests::relay::Command;

/// How long a report holds: as long as links take to notice a silent node.
const REPORT_TIME: Duration = Duration::from_secs(5);

/// The state of a node's disk. Nodes before protocol 10 ignore it.
#[derive(Serialize, Deserialize)]
struct DiskReport {
    node: String,
    is_low: bool,
}

impl Command for DiskReport {
    const NAME: &str = "report_disk";
    const IS_BULKY: bool = false;
    type Output = ();
}

#[derive(Debug, Default)]
pub(super) struct LowDisks {
    /// When other nodes have last reported their alarms.
    others: Mutex<BTreeMap<String, Instant>>,
    /// This node's last report.
    was_low: AtomicBool,
}

impl DiskReport {
    /// Blocks or resumes the publishers of this node.
    fn run(self, broker: &Broker) {
        let has_changed = match self.is_low {
            true => broker.low_disks.others.lock().insert(self.node, Instant::now()).is_none(),
            false => broker.low_disks.others.lock().remove(&self.node).is_some(),
        };
        if has_changed {
            broker.watch();
        }
    }
}

impl Broker {
    /// The other nodes that have a disk alarm.
    pub fn others_low_on_disk(&self) -> Vec<String> {
        let mut others = self.low_disks.others.lock();
        others.retain(|_, at| at.elapsed() < REPORT_TIME);
        others.keys().cloned().collect()
    }

    /// Tells the other nodes of a disk alarm or its end, without waiting for them.
    pub(super) fn report_disk(&self, is_low: bool) {
        if self.requests.get().is_some() && (self.low_disks.was_low.swap(is_low, Ordering::Relaxed) || is_low)
        {
            drop(self.call_others(&DiskReport { node: self.settings.node_name.clone(), is_low }));
        }
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, report: DiskReport| {
        report.run(broker);
        Ok(())
    });
}
