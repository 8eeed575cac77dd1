//! Measures how long records wait for the consumer groups of this node.
//!
//! A lag in offsets says little: a fast group always has a large one. So each round notes the last record of every
//! partition, and a group's delay is the age of the oldest note that it has not committed past. That reads no record,
//! and is never more than the true delay. Requests only read the result of the last round.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Weak;
use std::time::Duration;

use posthouse_model::ids::QueueId;
use posthouse_node::broker::consumer_groups::{ConsumerGroups, Depth, GroupDelay, GroupRow, PartitionRow};
use posthouse_vhosts::clock::uptime_ms;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::Coordinators;

/// The pause between two rounds, unless the limit of the delay is short or there are many partitions.
const PERIOD: Duration = Duration::from_secs(10);
/// The least pause for each partition of each group, which bounds the share of a core that the rounds take.
const PAUSE_PER_PARTITION: Duration = Duration::from_millis(1);
/// Records that are remembered for a group in one partition.
const NOTED_MAX: usize = 16;
/// Once records are remembered for so many partitions, further groups without members keep only their slowest one.
const PARTITIONS_MAX: usize = 10_000;

/// Values by virtual host and consumer group.
pub(super) type ByGroup<T> = BTreeMap<(String, String), T>;

/// Some of the records that a group has yet to commit in a partition, oldest first.
#[derive(Default)]
struct Uncommitted(Vec<Sighting>);

struct Sighting {
    offset: u64,
    at_ms: u64,
}

impl Uncommitted {
    /// Notes the partition's `last` record and the group's `next` offset. Returns the delay in milliseconds.
    fn update(&mut self, last: Option<u64>, next: u64, now_ms: u64) -> u64 {
        let noted = &mut self.0;
        noted.retain(|record| record.offset >= next);
        let least = noted.last().map_or(next, |record| record.offset + 1);
        if let Some(offset) = last.filter(|last| *last >= least) {
            if noted.len() == NOTED_MAX {
                let densest = (1..NOTED_MAX - 1).min_by_key(|at| noted[at + 1].at_ms - noted[at - 1].at_ms);
                noted.remove(densest.unwrap_or(1));
            }
            noted.push(Sighting { offset, at_ms: now_ms });
        }
        noted.first().map_or(0, |oldest| now_ms - oldest.at_ms)
    }
}

/// Runs the rounds until the coordinators are dropped. A group with more than `max_delay` is behind.
pub(super) async fn measure(all: Weak<Coordinators>, max_delay: Duration) {
    let mut known = ByGroup::<HashMap<QueueId, Uncommitted>>::new();
    while let Some(all) = all.upgrade() {
        let round = spawn_blocking(move || {
            let groups = all.list(&all.broker.vhosts().list(), Depth::Partitions, &mut |_, _| true);
            let (mut kept, mut delays, now_ms) = (ByGroup::new(), ByGroup::new(), uptime_ms());
            let (mut visited, mut remembered) = (0, 0);
            for group in groups {
                let key = (group.vhost.clone(), group.name.clone());
                let mut partitions = known.remove(&key).unwrap_or_default();
                let delay = update_group(&mut partitions, &group, now_ms);
                if remembered >= PARTITIONS_MAX && group.members.is_empty() {
                    partitions = slowest(partitions, &group);
                }
                visited += group.partitions.len() as u32;
                remembered += partitions.len();
                kept.insert(key.clone(), partitions);
                delays.insert(key, GroupDelay::of(&group, delay, delay > max_delay));
            }
            *all.delays.lock() = delays;
            (kept, visited)
        });
        // The panic hook has reported a panic, and the next round begins anew.
        let (kept, partitions) = round.await.unwrap_or_default();
        known = kept;
        sleep(PERIOD.min(max_delay / 5).max(PAUSE_PER_PARTITION * partitions)).await;
    }
}

/// Keeps the partition with the oldest record, and among equals the one with the largest lag.
fn slowest(mut known: HashMap<QueueId, Uncommitted>, group: &GroupRow) -> HashMap<QueueId, Uncommitted> {
    let ranks = group.partitions.iter().filter_map(|row| {
        Some((known.get(&QueueId(row.stream))?.0.first()?.at_ms, std::cmp::Reverse(row.lag), row.stream))
    });
    ranks.min().and_then(|(.., stream)| known.remove_entry(&QueueId(stream))).into_iter().collect()
}

/// Returns the longest delay of a group's partitions.
fn update_group(known: &mut HashMap<QueueId, Uncommitted>, group: &GroupRow, now_ms: u64) -> Duration {
    // A group keeps its offsets in a topic that its members no longer read.
    let assigned = group.partitions.iter().filter(|row| row.member.is_some());
    let topics: HashSet<&str> = assigned.map(|row| row.topic.as_str()).collect();
    let is_read = |row: &&PartitionRow| topics.is_empty() || topics.contains(row.topic.as_str());
    let (mut before, mut longest_ms) = (std::mem::take(known), 0);
    for row in group.partitions.iter().filter(is_read).filter(|row| row.lag != Some(0)) {
        // A member without an offset may have begun at the end, or keep its offsets elsewhere.
        let Some(next) = row.offset.and_then(|next| u64::try_from(next).ok()) else { continue };
        let stream = QueueId(row.stream);
        let records = known.entry(stream).or_insert(before.remove(&stream).unwrap_or_default());
        longest_ms = longest_ms.max(records.update(row.last_committed, next, now_ms));
    }
    Duration::from_millis(longest_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The delay after 1,000 rounds, in each of which a million records arrive.
    fn delay(committed_round: fn(u64) -> u64) -> u64 {
        let (mut records, mut delay) = (Uncommitted::default(), 0);
        for round in 1..=1_000 {
            delay = records.update(Some(round * 1_000_000 - 1), committed_round(round) * 1_000_000, round);
            assert!(records.0.len() <= NOTED_MAX);
        }
        delay
    }

    #[test]
    fn delay_follows_the_age_of_the_records_and_not_their_number() {
        assert_eq!(delay(|round| round - 1), 0);
        assert_eq!(delay(|round| round.min(99)), 900);
        assert!((425..500).contains(&delay(|round| round / 2)));
    }

    #[test]
    fn delay_begins_with_the_record_and_outlasts_a_silent_leader() {
        let mut records = Uncommitted::default();
        let rounds = [(Some(4), 5, 0), (Some(5), 5, 900), (None, 5, 910), (Some(5), 5, 920), (None, 6, 930)];
        assert_eq!(rounds.map(|(last, next, now_ms)| records.update(last, next, now_ms)), [0, 0, 10, 20, 0]);
    }
}
