//! The partitions that a connection fetches from, with or without a fetch session.
//!
//! A Fetch works only on the cursors that are *due*. The others are at the ends of their partitions, and keep what a
//! response says of them. One becomes due when its reader is woken, the client asks for something else, or
//! definitions change.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_kafka::ErrorCode;
use posthouse_model::field::FieldTable;
use posthouse_node::log::Log;
use posthouse_node::session::permissions::Readable;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::connection::reports::ConsumerReport;
use posthouse_vhosts::connection::waker::SessionWaker;
use slab::Slab;

use super::FetchSession;
use super::partition::Partition;
use super::request::{Asked, TopicKey};
use crate::context::{Context, Halt};
use crate::partitions::topic_name;

/// How often unused readers are looked for. One that was not used for a whole period gives up its memory.
const SWEEP_PERIOD: Duration = Duration::from_millis(250);

/// The periods after which an unused reader ends. Clients leave out a partition while they still have records of it.
const MAX_IDLE_SWEEPS: u32 = 120;

/// How long the offsets of cursors that are not due are trusted, for each whole hundred of cursors. Retention moves
/// the first offset without waking a reader.
const TRUST_PER_HUNDRED: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(crate) struct Cursors {
    pub(super) session: Option<FetchSession>,
    /// By the slots with which their readers wake the session.
    pub(super) all: Slab<Cursor>,
    slots: HashMap<TopicKey, HashMap<i32, usize>>,
    name_bytes: usize,
    /// Those that have waited longest for their records come first, so that none starves.
    due: Vec<usize>,
    /// The number of cursors that are wanted.
    wanted: usize,
    /// The epoch of the virtual host, that of the permissions, and the isolation, for which the logs were opened.
    opened_for: Option<(u64, u64, bool)>,
    trusted_until: Option<Instant>,
    /// Whether a Fetch has ended since the last sweep.
    was_used: bool,
    next_sweep: Option<Reply<()>>,
}

#[derive(Debug)]
pub(super) struct Cursor {
    pub(super) topic: TopicKey,
    pub(super) number: i32,
    pub(super) asked: Asked,
    /// None while it must be found and checked, or if that has failed.
    pub(super) log: Option<Readable<Log>>,
    /// The code is `None` before the first Fetch, and after a long pause.
    pub(super) partition: Result<Partition, ErrorCode>,
    /// The offsets that the client has from the last response of its session.
    pub(super) told: Option<[i64; 3]>,
    /// Whether the present Fetch has begun to read it.
    pub(super) is_begun: bool,
    /// Whether it belongs to the session, or else to the last Fetch.
    is_wanted: bool,
    is_due: bool,
    idle_sweeps: u32,
}

impl Cursor {
    fn new(topic: TopicKey, number: i32, asked: Asked) -> Self {
        Self {
            topic,
            number,
            asked,
            log: None,
            partition: Err(ErrorCode::None),
            told: None,
            is_begun: false,
            is_wanted: false,
            is_due: false,
            idle_sweeps: 0,
        }
    }

    fn make_due(&mut self, slot: usize, due: &mut Vec<usize>) {
        if !std::mem::replace(&mut self.is_due, true) {
            due.push(slot);
        }
    }
}

impl Cursors {
    /// Adds or changes partitions of a topic. Appends the slots of those that were not wanted yet to `added`.
    pub(super) fn want(&mut self, topic: &TopicKey, partitions: &[(i32, Asked)], added: &mut Vec<usize>) {
        if partitions.is_empty() {
            return;
        }
        let entry = self.slots.entry(topic.clone());
        // Its cursors share one copy of the name.
        let topic = entry.key().clone();
        let slots = entry.or_insert_with(|| {
            self.name_bytes += topic.name_bytes();
            HashMap::new()
        });
        for &(number, asked) in partitions {
            let slot = *slots
                .entry(number)
                .or_insert_with(|| self.all.insert(Cursor::new(topic.clone(), number, asked)));
            let cursor = &mut self.all[slot];
            if std::mem::replace(&mut cursor.asked, asked) != asked || cursor.told.is_none() {
                cursor.make_due(slot, &mut self.due);
            }
            cursor.idle_sweeps = 0;
            if !std::mem::replace(&mut cursor.is_wanted, true) {
                self.wanted += 1;
                added.push(slot);
            }
        }
    }

    /// Takes partitions out of the session. Their readers stay for a while.
    pub(super) fn forget(&mut self, topic: &TopicKey, numbers: &[i32]) {
        let Some(slots) = self.slots.get(topic) else { return };
        for slot in numbers.iter().filter_map(|number| slots.get(number)) {
            self.wanted -= usize::from(std::mem::take(&mut self.all[*slot].is_wanted));
        }
    }

    /// Ends the session, and wants nothing.
    pub(super) fn forget_all(&mut self) {
        (self.session, self.wanted) = (None, 0);
        self.all.iter_mut().for_each(|(_, cursor)| cursor.is_wanted = false);
        self.remove_unused();
    }

    /// Has the next Fetch check its partitions anew.
    pub(crate) fn forget_permissions(&mut self) {
        self.opened_for = None;
    }

    pub(super) fn wants_any(&self) -> bool {
        self.wanted > 0
    }

    /// About how much memory they take.
    pub(crate) fn bytes(&self) -> usize {
        self.all.len() * size_of::<Cursor>() + self.name_bytes
    }

    /// Notes that the reader with this slot may have records. Returns whether they are wanted.
    pub(crate) fn wake(&mut self, slot: usize) -> bool {
        self.all.get_mut(slot).is_some_and(|cursor| {
            cursor.make_due(slot, &mut self.due);
            cursor.is_wanted
        })
    }

    /// The slots of the wanted cursors that are due.
    pub(super) fn due(&self) -> impl Iterator<Item = usize> {
        self.due.iter().copied().filter(|slot| self.all[*slot].is_wanted)
    }

    /// Gives each wanted cursor a log that the user may read now, or an error.
    pub(super) fn open(&mut self, context: &mut Context<'_>, is_committed: bool) -> Result<(), Halt> {
        let client = &context.client;
        let now = (client.vhost.epoch(), client.broker.authorities().generation(), is_committed);
        // The answers of a server expire unannounced.
        if self.opened_for.replace(now) != Some(now) || client.is_asked_about() {
            for (slot, cursor) in &mut self.all {
                cursor.log = None;
                cursor.make_due(slot, &mut self.due);
            }
        }
        self.review_offsets();
        let closed: Vec<_> = self.due().filter(|slot| self.all[*slot].log.is_none()).collect();
        let by_topic: Vec<_> = closed.chunk_by(|a, b| self.all[*a].topic == self.all[*b].topic).collect();
        let name_of = |slots: &&[usize]| match &self.all[slots[0]].topic {
            TopicKey::Name(name) => Some(name.to_string()),
            TopicKey::Id(id) => topic_name(context.client, *id).map(|name| name.to_string()),
        };
        let names: Vec<_> = by_topic.iter().map(name_of).collect();
        let asked = names.iter().zip(&by_topic).filter_map(|(name, slots)| {
            Some((name.as_deref()?, slots.iter().map(|slot| (self.all[*slot].number, ())).collect()))
        });
        let mut found = context.find_readable(asked.collect())?.into_iter().flat_map(|(_, it)| it);
        for (name, slots) in names.iter().zip(by_topic) {
            for &slot in slots {
                match name.as_ref().and_then(|_| found.next()).map(|(_, log)| log) {
                    Some(Ok((log, ()))) => self.all[slot].log = Some(log),
                    Some(Err(code)) => self.all[slot].partition = Err(code),
                    None => self.all[slot].partition = Err(ErrorCode::UnknownTopicId),
                }
            }
        }
        Ok(())
    }

    fn review_offsets(&mut self) {
        let now = Instant::now();
        if self.trusted_until.is_some_and(|until| now < until) {
            return;
        }
        self.trusted_until = Some(now + TRUST_PER_HUNDRED * (self.all.len() / 100) as u32);
        for (slot, cursor) in self.all.iter_mut().filter(|(_, cursor)| !cursor.is_due) {
            if !cursor.partition.as_ref().is_ok_and(|it| it.reader.log().ends().ok() == Some(it.ends)) {
                cursor.make_due(slot, &mut self.due);
            }
        }
    }

    /// Ends a Fetch whose response is written. Returns the number of its records.
    pub(super) fn end_fetch(&mut self) -> u64 {
        let (mut records, mut served) = (0, Vec::new());
        self.due.retain(|&slot| {
            let cursor = &mut self.all[slot];
            if !std::mem::take(&mut cursor.is_begun) {
                return true;
            }
            cursor.told = cursor.partition.as_ref().ok().map(Partition::offsets);
            cursor.is_due = !cursor.partition.as_ref().is_ok_and(Partition::is_quiet);
            let released = cursor.partition.as_mut().map_or(0, Partition::release);
            records += released;
            served.extend((released > 0).then_some(slot));
            cursor.is_due && released == 0
        });
        self.due.append(&mut served);
        self.was_used = true;
        records
    }

    /// Rests and ends the readers that are not used, when that is due. `is_fetching` is whether a Fetch waits.
    pub(crate) fn sweep(&mut self, waker: &Arc<SessionWaker>, is_fetching: bool) {
        let mut has_readers = self.was_used || self.next_sweep.is_some();
        while has_readers {
            let timer = self.next_sweep.get_or_insert_with(|| Reply::new(tokio::time::sleep(SWEEP_PERIOD)));
            if timer.check(waker).is_none() {
                return;
            }
            (self.next_sweep, has_readers) = (None, false);
            let is_in_use = std::mem::take(&mut self.was_used) || is_fetching;
            for (slot, cursor) in &mut self.all {
                let Ok(partition) = &mut cursor.partition else { continue };
                has_readers = true;
                cursor.idle_sweeps = if is_in_use && cursor.is_wanted { 0 } else { cursor.idle_sweeps + 1 };
                match cursor.idle_sweeps {
                    2 if cursor.is_due => partition.reader.rest(),
                    MAX_IDLE_SWEEPS.. => {
                        (cursor.log, cursor.partition) = (None, Err(ErrorCode::None));
                        cursor.make_due(slot, &mut self.due);
                    }
                    _ => {}
                }
            }
            if !has_readers && !is_fetching && self.session.is_none() {
                *self = Self::default();
            }
            self.remove_unused();
        }
    }

    /// Removes the cursors that are not wanted and have no reader. All of those are due.
    fn remove_unused(&mut self) {
        self.due.retain(|&slot| {
            if self.all[slot].is_wanted || self.all[slot].partition.is_ok() {
                return true;
            }
            let Cursor { topic, number, .. } = self.all.remove(slot);
            if self
                .slots
                .get_mut(&topic)
                .is_some_and(|slots| slots.remove(&number).is_some() && slots.is_empty())
            {
                self.slots.remove(&topic);
                self.name_bytes -= topic.name_bytes();
            }
            false
        });
    }

    /// Returns the readers as listings show consumers.
    pub(crate) fn report(&self) -> Vec<ConsumerReport> {
        let report = |(slot, cursor): (usize, &Cursor)| {
            Some(ConsumerReport {
                id: cursor.partition.as_ref().ok()?.reader.id(),
                channel: 0,
                tag: format!("kafka.fetch-{}", slot + 1),
                ack_required: false,
                prefetch: 0,
                timeout_ms: None,
                arguments: FieldTable::default(),
            })
        };
        self.all.iter().filter_map(report).collect()
    }
}
