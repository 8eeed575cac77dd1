//! Lists which messages the replicas of a group have at one and the same entry.
//!
//! The replicas are told to expect a *marker*, the leader proposes it, and each lists its queues as it applies that
//! entry. The marker deletes a note that the group's pseudo-queue never had, so it leaves nothing behind:
//!
//! ```text
//! key "inventory" | a random number u64, little-endian     no value
//! ```

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::ids::{Seq, backlog_of, first_of_backlog};
use posthouse_model::queue_record::QueueRecord;
use posthouse_model::sync::Mutex;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::requests::relay::{BRIEF_TIME, Command};
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::random::Random;
use posthouse_vhosts::replication::ids::GroupId;
use posthouse_vhosts::replication::lanes;
use serde::{Deserialize, Serialize};

use super::{ask, leader_of};
use crate::copying::numbers::present;
use crate::repair::state::Repairs;

const KEY: &[u8] = b"inventory";

/// How long the replicas may take to apply a marker, and how often they are asked meanwhile.
const APPLY_TIME: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);

/// How long a node keeps a marker that nobody asks for, and how many it keeps.
const MARKER_LIFE: Duration = Duration::from_secs(60);
const MARKERS_MAX: usize = 64;

/// Only so many runs of a backlog are listed, the oldest ones.
pub(super) const RUNS_MAX: usize = 1 << 16;

/// A replica's queues by their ids, each with the backlogs that have ever had a message.
pub(super) type Inventory = BTreeMap<u64, BTreeMap<u64, Backlog>>;

/// The committed messages of a stream, or of one priority of a queue.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Backlog {
    pub(super) next_seq: Seq,
    /// Their numbers, in ascending order.
    pub(super) runs: Vec<Range<Seq>>,
    /// When the first block began, or 0.
    pub(super) first_ms: u64,
    /// Whether compaction explains its gaps. It then has one run, from its first message on.
    pub(super) is_compacted: bool,
}

/// The markers that this node expects, by group and number.
#[derive(Default)]
pub(crate) struct Markers(Mutex<BTreeMap<(u16, u64), Expected>>);

struct Expected {
    since: Instant,
    inventory: Option<Inventory>,
}

impl Markers {
    /// Applies the records of a group's pseudo-queue, after all others of their entry.
    pub(crate) fn apply(&self, broker: &Broker, group: u16, records: &[QueueRecord<'_>]) {
        for record in records {
            if let QueueRecord::Note { key, .. } = record
                && let Some(Ok(number)) = key.strip_prefix(KEY).map(<[u8; 8]>::try_from)
                && let marker = (group, u64::from_le_bytes(number))
                && self.expects(marker)
            {
                let queues = broker.queues_of(group).filter_map(|queue| Some((queue.id.0, list(&queue)?)));
                let inventory = tokio::task::block_in_place(|| queues.collect());
                self.0.lock().entry(marker).and_modify(|expected| expected.inventory = Some(inventory));
            }
        }
    }

    fn expects(&self, marker: (u16, u64)) -> bool {
        self.0.lock().contains_key(&marker)
    }

    /// Gives up a group's markers for a snapshot, which may lack messages that only later entries remove.
    pub(crate) fn cancel(&self, group: u16) {
        self.0.lock().retain(|(of, _), _| *of != group);
    }

    pub(super) fn expire(&self) {
        self.0.lock().retain(|_, expected| expected.since.elapsed() < MARKER_LIFE);
    }
}

/// Locks the queue for as long as a snapshot does. Returns none if it is deleted.
fn list(queue: &QueueHandle) -> Option<BTreeMap<u64, Backlog>> {
    let mut locked = Some(queue.lock()).filter(|state| !state.deleted)?;
    let (tiered, is_compacted) = locked.machine.stream().map_or((0..0, false), |stream| {
        let first = stream.objects().next().map_or(Seq::MAX, |object| object.numbers.start);
        (first.max(stream.floor())..stream.local_floor(), stream.may_be_compacted())
    });
    let copy = locked.machine.copy(queue.id, now_ms());
    drop(locked);
    let mut states = copy.finish();
    states.retain(|state| state.next_seq > first_of_backlog(backlog_of(state.next_seq)));
    let backlogs = states.into_iter().map(|state| {
        let (next_seq, mut runs) = (state.next_seq, Vec::<Range<Seq>>::new());
        let local = present(&state.blocks, tiered.end..next_seq);
        for run in std::iter::once(tiered.clone()).chain(local).filter(|run| !run.is_empty()) {
            if is_compacted {
                runs.push(run.start..next_seq);
                break;
            } else if let Some(last) = runs.last_mut().filter(|last| last.end == run.start) {
                last.end = run.end;
            } else if runs.len() < RUNS_MAX {
                runs.push(run);
            } else {
                break;
            }
        }
        let first_ms = state.blocks.first().map_or(0, |block| block.received.first_ms);
        (state.id.0, Backlog { next_seq, runs, first_ms, is_compacted })
    });
    Some(backlogs.collect())
}

#[derive(Serialize, Deserialize)]
struct TakeInventory {
    marker: (u16, u64),
    step: Step,
}

#[derive(Serialize, Deserialize)]
enum Step {
    Expect,
    Propose,
    Fetch,
}

#[derive(Serialize, Deserialize)]
enum Progress {
    Pending,
    Taken(Inventory),
}

impl Command for TakeInventory {
    const NAME: &str = "take_inventory";
    /// None from a node that cannot take this step.
    type Output = Option<Progress>;
}

impl TakeInventory {
    fn run(&self, broker: &Broker, repairs: &Repairs) -> Option<Progress> {
        let (marker @ (group, number), groups) = (self.marker, broker.services().groups()?);
        let (replicas, Markers(markers)) = (groups.shared_replicas()?, &repairs.comparisons.markers);
        // A damaged block may list messages that the other replicas have given up as lost.
        let is_damaged = repairs.damaged_groups.lock().contains(&group);
        if is_damaged || !replicas.runs(group) || replicas.is_replacing(group) {
            return None;
        }
        match self.step {
            Step::Expect => {
                let mut markers = Some(markers.lock()).filter(|markers| markers.len() < MARKERS_MAX)?;
                markers.insert(marker, Expected { since: Instant::now(), inventory: None });
            }
            Step::Propose => {
                let group = GroupId::new(group).filter(|group| groups.leads(*group))?;
                let (queue, key) = (lanes::queue_of(group), [KEY, &number.to_le_bytes()].concat());
                broker.services().recorder()?.record(Some(group), |stage| _ = stage.note(queue, &key, &[]));
                groups.hurry(group);
            }
            Step::Fetch => {
                let mut markers = markers.lock();
                if markers.get(&marker)?.inventory.is_some() {
                    return markers.remove(&marker)?.inventory.map(Progress::Taken);
                }
            }
        }
        Some(Progress::Pending)
    }
}

/// Returns the inventories of those of these nodes that give one in time, or none without that of the leader.
pub(super) fn take(
    broker: &Broker,
    group: u16,
    leader: &str,
    nodes: &[String],
) -> Option<BTreeMap<String, Inventory>> {
    let marker = (group, Random::seeded().next_number());
    let step = |node: &str, step, patience| ask(broker, node, &TakeInventory { marker, step }, patience)?;
    step(leader, Step::Expect, BRIEF_TIME)?;
    let expects = |node: &&String| *node == leader || step(node, Step::Expect, BRIEF_TIME).is_some();
    let mut awaited: Vec<_> = nodes.iter().filter(expects).collect();
    step(leader, Step::Propose, BRIEF_TIME)?;
    let (began, mut taken) = (Instant::now(), BTreeMap::<String, _>::new());
    while !awaited.is_empty() && began.elapsed() < APPLY_TIME {
        // The next leader may never have got the marker.
        if !taken.contains_key(leader) && leader_of(broker, group).is_none_or(|now| now != leader) {
            return None;
        }
        std::thread::sleep(POLL);
        awaited.retain(|&node| match step(node, Step::Fetch, APPLY_TIME) {
            Some(Progress::Taken(inventory)) => {
                taken.insert(node.clone(), inventory);
                false
            }
            answer => answer.is_some(),
        });
    }
    taken.contains_key(leader).then_some(taken)
}

pub(super) fn serve_commands(broker: &Arc<Broker>, repairs: &Arc<Repairs>) {
    broker.serve_command_with(repairs, |broker, repairs, command: TakeInventory| {
        Ok(command.run(broker, repairs))
    });
}
