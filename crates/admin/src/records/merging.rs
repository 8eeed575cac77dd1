//! One step of a reading: merges the partitions by time, and keeps each in the order of its offsets.

use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::time::{Duration, Instant};

use posthouse_node::session::client::Client;
use posthouse_vhosts::clock::now_ms;

use super::cursor::{self, Position};
use super::leaders::Topic;
use super::scanning::{Locate, Located, Scan, Scanned};
use super::showing::weight;
use super::{COUNT_DEFAULT, Query, RecordRow, Step, refusal};
use crate::messages::browse::{COUNT_MAX, answer_bytes_max};
use crate::moments;
use crate::topics::action::Result;

/// A step begins no further scan after this time, or once it holds rows of so many bytes.
const STEP_TIME: Duration = Duration::from_secs(1);
const STEP_BYTES: usize = 4 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    Newest,
    Oldest,
    End,
    Offset(u64),
    Time(u64),
}

impl Start {
    fn of(query: &Query) -> Result<Self> {
        Ok(match query.from.as_deref().unwrap_or(if query.follow { "end" } else { "newest" }) {
            "newest" if query.follow => {
                return Err(refusal("from: newest reads backwards, and cannot follow"));
            }
            "newest" => Self::Newest,
            "oldest" => Self::Oldest,
            "end" => Self::End,
            text => match text.parse() {
                Ok(offset) => Self::Offset(offset),
                Err(_) => Self::Time(moments::parse(text, now_ms()).map_err(|why| {
                    refusal(why.replacen("expected", "from: expected newest, oldest, end, an offset,", 1))
                })?),
            },
        })
    }
}

/// Reads the next records of a topic. Blocks for about a second at most, unless a disk or an election takes longer.
///
/// # Errors
/// The query is invalid, the topic is missing, or one of the partitions is forbidden, leaderless or unreadable.
pub fn read(caller: &Client, topic: &str, query: &Query) -> Result<Step> {
    let (mut topic, start) = (Topic::find(caller, topic)?, Start::of(query)?);
    let count = query.count.unwrap_or(COUNT_DEFAULT);
    if !(1..=COUNT_MAX).contains(&count) {
        return Err(refusal(format!("expected a count from 1 to {COUNT_MAX}, got {count}")));
    }
    let partitions = query.partition.map_or_else(|| topic.numbers(), |only| vec![only]);
    for partition in &partitions {
        let log = topic.partition(*partition)?;
        topic.client.log_to_read(&log)?;
    }
    let mut lanes = open_lanes(&topic, partitions, query, start)?;
    let left = |lanes: &[Lane]| lanes.iter().map(|lane| lane.position().remaining()).sum::<u64>();
    let before = left(&lanes);
    let records = merge(&topic, &mut lanes, &Query { cursor: None, ..query.clone() }, count)?;
    let remaining = left(&lanes);
    let positions: Vec<_> = lanes.iter().map(|lane| (lane.partition, lane.position())).collect();
    let open = positions.iter().filter(|(_, at)| query.follow || at.remaining() > 0);
    let cursor =
        Some(cursor::write(open.map(|(partition, at)| (*partition, at)))).filter(|text| !text.is_empty());
    Ok(Step { records, cursor, examined: before - remaining, remaining })
}

/// A partition during a step.
struct Lane {
    partition: usize,
    is_backward: bool,
    scanned: Scanned,
}

impl Lane {
    /// The position before the rows that wait for their turn. The next step finds those again.
    fn position(&self) -> Position {
        let mut position = self.scanned.position.clone();
        if let Some(RecordRow { place, .. }) = self.scanned.rows.front() {
            position.time_ms = place.timestamp.max(0) as u64;
            match self.is_backward {
                true => position.left.end = place.offset + 1,
                false => position.left.start = place.offset,
            }
        }
        position
    }

    /// The lane with the highest rank is next. A finished lane has none.
    fn rank(&self) -> Option<u64> {
        let at = self.position();
        (at.remaining() > 0).then_some(if self.is_backward { at.time_ms } else { u64::MAX - at.time_ms })
    }
}

fn locate(topic: &Topic<'_>, mut task: Locate) -> Result<BTreeMap<usize, Located>> {
    let mut all = BTreeMap::new();
    while let Some(&first) = task.partitions.first() {
        all.extend(topic.on_leader(first, &task)?.into_iter().map(|located| (located.partition, located)));
        task.partitions.retain(|partition| !all.contains_key(partition));
    }
    Ok(all)
}

fn open_lanes(topic: &Topic<'_>, partitions: Vec<usize>, query: &Query, start: Start) -> Result<Vec<Lane>> {
    let invalid = || refusal("expected the cursor of an earlier answer about this topic");
    let known = query.cursor.as_deref().map(|text| cursor::parse(text).ok_or_else(invalid)).transpose()?;
    let time_ms = if let (Start::Time(ms), None) = (start, &known) { Some(ms) } else { None };
    let all = locate(topic, Locate { partitions, time_ms })?;
    if let (Start::Offset(offset), None) = (start, &known) {
        let first = all.values().map(|located| located.ends.first).min().unwrap_or_default();
        let end = all.values().map(|located| located.ends.end).max().unwrap_or_default();
        if !(first..=end).contains(&offset) {
            return Err(refusal(format!("from: expected an offset from {first} to {end}, got {offset}")));
        }
    }
    let is_backward = start == Start::Newest;
    let open = |Located { partition, ends, at_time }| {
        let end = if query.uncommitted { ends.end } else { ends.stable };
        let time_ms = if is_backward { u64::MAX } else { 0 };
        let from =
            |offset: u64| Position { left: offset.min(ends.end)..end, time_ms, window: COUNT_DEFAULT as u64 };
        let mut position = match (known.as_ref().map(|known| known.get(&partition)), start) {
            (Some(Some(known)), _) if known.left.end > ends.end => return Err(invalid()),
            (Some(Some(known)), _) => known.clone(),
            // The topic has got this partition since the last step.
            (Some(None), _) if query.follow => from(ends.first),
            (Some(None), _) | (None, Start::End) => from(end),
            (None, Start::Newest | Start::Oldest) => from(ends.first),
            (None, Start::Offset(offset)) => from(offset),
            (None, Start::Time(_)) => from(at_time.unwrap_or(ends.stable)),
        };
        let end = if query.follow { end } else { end.min(position.left.end) };
        position.left = position.left.start.max(ends.first)..end;
        Ok(Lane { partition, is_backward, scanned: Scanned { rows: VecDeque::new(), position } })
    };
    all.into_values().map(open).collect()
}

fn merge(topic: &Topic<'_>, lanes: &mut [Lane], query: &Query, count: usize) -> Result<Vec<RecordRow>> {
    let mut turns: BinaryHeap<_> =
        lanes.iter().enumerate().filter_map(|(at, lane)| Some((lane.rank()?, at))).collect();
    let bytes_max = STEP_BYTES.min(answer_bytes_max(topic.client.broker.services()));
    let (mut records, mut bytes, mut began) = (Vec::new(), 0, None);
    while records.len() < count
        && let Some((_, at)) = turns.pop()
    {
        let lane = &mut lanes[at];
        if let Some(row) = lane.scanned.rows.pop_front() {
            records.push(row);
        } else if bytes >= bytes_max || began.get_or_insert_with(Instant::now).elapsed() >= STEP_TIME {
            break;
        } else {
            let scan = Scan {
                partition: lane.partition,
                position: lane.position(),
                is_backward: lane.is_backward,
                query: query.clone(),
                count: count - records.len(),
                bytes: bytes_max / 2 / (turns.len() + 1),
            };
            lane.scanned = topic.on_leader(lane.partition, &scan)?;
            bytes += lane.scanned.rows.iter().map(weight).sum::<usize>();
        }
        turns.extend(lane.rank().map(|rank| (rank, at)));
    }
    Ok(records)
}
