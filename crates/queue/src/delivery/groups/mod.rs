//! Message groups: which consumer owns which group, and which messages wait for an owner.
//!
//! A consumer owns a group while it has an unacknowledged message of that group. Meanwhile no other consumer gets the
//! group's messages. When the last one is settled or requeued, the group is free for the consumer that takes its next
//! message.
//!
//! Messages that a consumer must leave to others are *passed over*: the queue's cursor moves on, and they wait here,
//! among the requeued messages. How many may wait is bounded ([`WINDOW_MESSAGES`], [`WINDOW_BYTES`]), so that one busy
//! group neither stops the others nor makes the queue read all of its backlog.
//!
//! A delayed retry blocks its group: later messages are not delivered before it.
//!
//! A queue that is not declared for groups has only those of JMS, from the first one that it meets (`starting.rs`).
//! These also stay with their consumers between messages (`pins.rs`). Consumers with a selector share the owners with
//! all others, and have lines of their own (`selected.rs`).
//!
//! Only groups with a message that waits or is unacknowledged are known here. All backlogs of a queue with priorities
//! share it.

mod delayed;
mod lines;
mod pins;
mod selected;
pub(crate) mod starting;
pub(crate) mod take_or_pass;
mod unread;

use std::collections::{BTreeMap, BTreeSet};

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use posthouse_model::field::raw_table::RawValue;
use posthouse_model::ids::Seq;
use posthouse_model::message::headers::group;
use posthouse_model::message::props::HeaderView;
use posthouse_model::message::record::{FLAG_JMS_GROUP, Record};

use crate::chunks::ranges::SeqRanges;
use crate::delivery::consumers::ConsumerId;
use crate::header_value;
use pins::Pins;
use selected::Skipped;

/// Messages passed over at most.
pub(crate) const WINDOW_MESSAGES: usize = 10_000;

/// Bytes of their records at most, but for the last one.
pub(crate) const WINDOW_BYTES: u64 = 64 << 20;

/// A group's name, hashed. Groups with the same hash are treated as one, which only reduces their parallelism.
pub(crate) type GroupId = u64;

/// The consumers that want the same messages: those of a search, by its key, or those without a selector.
pub(crate) type Team = Option<ConsumerId>;

/// What a message says about its group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Label {
    pub(crate) group: GroupId,
    /// Whether it ends the group's pin.
    closes: bool,
}

/// Who may take the next message of a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Claim {
    Anybody,
    Only(ConsumerId),
    Nobody,
}

/// A message of a group.
#[derive(Clone, Copy, Debug)]
struct Entry {
    group: GroupId,
    bytes: u32,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// Waits, and was never delivered.
    Passed,
    /// Waits, and was returned.
    Returned,
    /// Was returned, and waits for a time.
    Delayed,
    /// Delivered and unacknowledged.
    Unacked,
}

/// A group with a message that waits or is unacknowledged.
#[derive(Clone, Copy, Default, Debug)]
struct Group {
    /// The consumer that has the unacknowledged ones; none after a `basic.get`.
    owner: Option<ConsumerId>,
    unacked: u32,
    waiting: u32,
    delayed: u32,
    /// The consumer without a selector that it is pinned to.
    keeper: Option<ConsumerId>,
}

impl Group {
    fn claim(self) -> Claim {
        match self.unacked {
            0 => self.keeper.map_or(Claim::Anybody, Claim::Only),
            _ => self.owner.map_or(Claim::Nobody, Claim::Only),
        }
    }
}

/// The consumer that is taking messages, and its restrictions.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Taker {
    /// The consumer; none for a `basic.get`.
    pub(crate) consumer: Option<ConsumerId>,
    pub(crate) team: Team,
    /// How many consumers share the groups, itself included.
    pub sharers: usize,
    /// Consumers of a higher priority are active, so this one gets only the groups it already owns.
    pub own_only: bool,
    /// The taker settles messages at once, so it never owns a group.
    pub settles: bool,
}

#[derive(Clone, Default, Debug)]
pub(crate) struct Groups {
    /// Every message of a group that waits or is unacknowledged.
    entries: BTreeMap<Seq, Entry>,
    /// Waiting and delayed messages, by group.
    lines: BTreeSet<(GroupId, Seq)>,
    /// The first waiting message of each free group, per backlog, unless that message is delayed.
    free: BTreeSet<Seq>,
    /// The same for each owned group.
    reserved: BTreeSet<(ConsumerId, Seq)>,
    /// Messages without a group that were returned.
    loose: SeqRanges,
    /// Messages that the cursor passed before their delivery time, and that are ready. Which groups they are of is read
    /// when a consumer takes them.
    unread: SeqRanges,
    groups: HashMap<GroupId, Group, FixedState>,
    /// The number of groups that each consumer owns.
    owned: HashMap<ConsumerId, usize, FixedState>,
    all_owned: usize,
    passed: usize,
    passed_bytes: u64,
    /// Waiting messages that only the consumer with their group can take.
    waiting_for_owner: u64,
    taker: Taker,
    /// The taker left a free group to others, because it has its share.
    left_to_others: bool,
    /// A consumer hit the limit of passed-over messages, and since then waiting messages were only removed by delivery.
    window_was_full: bool,
    /// Messages have become free since a consumer was woken for it.
    freed: bool,
    /// The message that must be paged in before a consumer can continue.
    wanted: Option<Seq>,
    /// Consumers with newly waiting messages.
    owed: Vec<ConsumerId>,
    /// Present unless the queue is declared for groups.
    pins: Option<Pins>,
    skipped: Skipped,
}

impl Groups {
    /// Returns the group of a message: none without the header, or where its value is no scalar.
    pub(crate) fn label_of(&self, record: &Record<'_>) -> Option<Label> {
        if self.are_of_jms() && record.flags() & FLAG_JMS_GROUP == 0 {
            return None;
        }
        let group = match header_value::find(record, group::HEADER)? {
            RawValue::Array(_) | RawValue::Table(_) | RawValue::Void => return None,
            value => header_value::hash(value)? as GroupId,
        };
        let sequence = || group::sequence(HeaderView::parse(record.header()).ok()?);
        Some(Label { group, closes: self.are_of_jms() && sequence().is_some_and(i32::is_negative) })
    }

    /// Returns whether only the groups of JMS count, because the queue is not declared for groups.
    pub(crate) fn are_of_jms(&self) -> bool {
        self.pins.is_some()
    }

    /// Sets the current taker. `peers` returns the consumers of its team that have credit.
    pub(crate) fn begin(&mut self, taker: Taker, peers: impl FnOnce() -> Vec<ConsumerId>) {
        if let Some(pins) = &mut self.pins {
            pins.peers = peers();
        }
        self.taker = taker;
        self.left_to_others = false;
    }

    /// Returns whether the last taker left a free group to others, because it has its share.
    pub(crate) fn left_to_others(&self) -> bool {
        self.left_to_others
    }

    /// Returns whether the taker may have messages only of the groups it has.
    pub(crate) fn takes_own_only(&self) -> bool {
        self.taker.own_only
    }

    /// Returns the messages that wait for the consumer that has their group: no other can take them.
    pub(crate) fn closed(&self) -> u64 {
        self.waiting_for_owner
    }

    /// Returns whether messages wait for a consumer.
    pub(crate) fn waits_for(&self, consumer: ConsumerId) -> bool {
        self.reserved.range((consumer, Seq::MIN)..=(consumer, Seq::MAX)).next().is_some()
    }

    /// Consumers for whom messages wait.
    pub(crate) fn waited_for(&self) -> Vec<ConsumerId> {
        let mut consumers = Vec::new();
        let mut next = self.reserved.first();
        while let Some(&(consumer, _)) = next {
            consumers.push(consumer);
            next = self.reserved.range((consumer, Seq::MAX)..).find(|(other, _)| *other != consumer);
        }
        consumers
    }

    /// Requests that a message is paged in first.
    pub(crate) fn want(&mut self, seq: Seq) {
        self.wanted = Some(seq);
    }

    /// Takes the message that must be read before anything else.
    pub(crate) fn take_wanted(&mut self) -> Option<Seq> {
        self.wanted.take()
    }

    /// Takes the consumers with newly waiting messages.
    pub(crate) fn take_owed(&mut self) -> Vec<ConsumerId> {
        std::mem::take(&mut self.owed)
    }

    /// Whether messages have become free since the last call, or wait for a consumer that was not woken.
    pub(crate) fn take_freed(&mut self) -> bool {
        std::mem::take(&mut self.freed) || !self.owed.is_empty()
    }

    /// Returns whether a consumer has no more than its share of the groups. Of those that share them, one always has.
    pub(crate) fn has_capacity(&self, consumer: ConsumerId, sharers: usize) -> bool {
        let has = self.owned.get(&consumer).copied().unwrap_or(0);
        // Allows a fifth more when there are many groups, so that small groups are assigned in batches.
        (has - has / 5) * sharers <= self.all_owned
    }

    fn may_acquire(&mut self) -> bool {
        let Taker { consumer, sharers, own_only, settles, .. } = self.taker;
        match consumer {
            _ if own_only => false,
            Some(consumer) if sharers > 1 && !settles && !self.are_of_jms() => {
                self.has_capacity(consumer, sharers)
            }
            _ => true,
        }
    }

    /// Returns the first message among `first..=last` that waits and that the taker may have.
    pub(crate) fn next_waiting(&mut self, first: Seq, last: Seq) -> Option<Seq> {
        if self.lines.is_empty() && self.loose.is_empty() {
            return None;
        }
        let own = self.taker.consumer.and_then(|consumer| {
            let mut heads = self.reserved.range((consumer, first)..=(consumer, last));
            heads.next().map(|&(_, seq)| seq)
        });
        if self.taker.own_only {
            return own;
        }
        let loose = self.loose.within(first, last).next().map(|(seq, _)| seq);
        let free = self.free.range(first..=last).next().copied();
        let before = |seq: Seq| own.is_none_or(|own| seq < own) && loose.is_none_or(|loose| seq < loose);
        match free.filter(|&seq| before(seq)) {
            Some(seq) if self.may_acquire() => Some(seq),
            Some(_) => {
                self.left_to_others = true;
                own.into_iter().chain(loose).min()
            }
            None => own.into_iter().chain(loose).min(),
        }
    }

    /// Returns whether the taker may have a message of a group that is not in its line.
    pub(crate) fn may_take(&mut self, group: GroupId, seq: Seq) -> bool {
        if self.head(group, seq).is_some_and(|head| head < seq) {
            return false;
        }
        match self.assign(group) {
            Claim::Only(consumer) => Some(consumer) == self.taker.consumer,
            Claim::Nobody => false,
            Claim::Anybody => {
                let may = self.may_acquire();
                self.left_to_others |= !may;
                may
            }
        }
    }

    /// Passes over a message of a group, which follows all others. Returns false if too many messages are waiting; the
    /// taker must then stop.
    pub(crate) fn pass(&mut self, seq: Seq, group: GroupId, bytes: usize) -> bool {
        if self.is_window_full() {
            self.window_was_full = true;
            return false;
        }
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.entries.insert(seq, Entry { group, bytes, state: State::Passed });
        self.passed += 1;
        self.passed_bytes += u64::from(bytes);
        self.wait(group, seq);
        true
    }

    /// Gives a waiting message to the taker. Returns whether it was never delivered.
    pub(crate) fn take_waiting(&mut self, seq: Seq) -> bool {
        let Some(entry) = self.entries.get(&seq).copied() else {
            self.loose.take_within(seq, seq);
            return false;
        };
        self.take_new(seq, entry.group);
        self.end_waiting(entry, seq);
        entry.state == State::Passed
    }

    /// Gives the taker a message of a group that follows all waiting ones.
    pub(crate) fn take_new(&mut self, seq: Seq, group: GroupId) {
        self.unskip(seq, seq);
        if self.taker.settles {
            self.entries.remove(&seq);
            return;
        }
        self.entries.insert(seq, Entry { group, bytes: 0, state: State::Unacked });
        let consumer = self.taker.consumer;
        let entry = self.enter_group(group);
        entry.unacked += 1;
        if entry.unacked == 1 {
            entry.owner = consumer;
            let owner = *entry;
            self.hand_over(group, Group { unacked: 0, ..owner }, owner);
        }
    }

    /// Gives a consumer those groups of the unacknowledged messages in `first..=last` that have no owner. It has
    /// no team if it was cancelled.
    pub(crate) fn restore_owner(&mut self, consumer: ConsumerId, team: Option<Team>, first: Seq, last: Seq) {
        let held = self.entries.range(first..=last).filter(|(_, entry)| entry.state == State::Unacked);
        for id in held.map(|(_, entry)| entry.group).collect::<Vec<_>>() {
            let Some(group) = self.groups.get_mut(&id).filter(|group| group.owner.is_none()) else {
                continue;
            };
            let (before, free) = (*group, Group { unacked: 0, ..*group });
            group.owner = Some(consumer);
            let after = *group;
            self.hand_over(id, before, free);
            self.hand_over(id, free, after);
            if let Some(team) = team {
                self.pin(team, id, consumer);
            }
        }
    }

    /// Requeues delivered messages.
    pub(crate) fn requeue(&mut self, first: Seq, last: Seq) {
        self.return_each(first, last, |groups, seq, entry| {
            groups.entries.insert(seq, Entry { bytes: 0, state: State::Returned, ..entry });
            groups.wait(entry.group, seq);
            groups.uncount_unacked(entry.group);
        });
    }

    /// Requeues `first..=last`: messages with a known group one by one, the others as ranges.
    fn return_each(&mut self, first: Seq, last: Seq, mut put_back: impl FnMut(&mut Self, Seq, Entry)) {
        let known: Vec<(Seq, Entry)> = self.entries.range(first..=last).map(|(&s, &e)| (s, e)).collect();
        let mut next = first;
        for (seq, entry) in known {
            if next < seq {
                self.loose.insert(next, seq - 1);
            }
            next = seq + 1;
            put_back(self, seq, entry);
        }
        if next <= last {
            self.loose.insert(next, last);
        }
    }

    /// Removes the first entry among `first..=last`. Mostly that is the oldest of all, which takes no search.
    fn remove_first_entry(&mut self, first: Seq, last: Seq) -> Option<(Seq, Entry)> {
        let oldest = self.entries.first_entry()?;
        if *oldest.key() >= first {
            return (*oldest.key() <= last).then(|| oldest.remove_entry());
        }
        let seq = *self.entries.range(first..=last).next()?.0;
        self.entries.remove_entry(&seq)
    }

    /// Forgets messages that were settled or removed.
    pub(crate) fn forget(&mut self, first: Seq, last: Seq) {
        self.unskip(first, last);
        while let Some((seq, entry)) = self.remove_first_entry(first, last) {
            match entry.state {
                State::Unacked => self.uncount_unacked(entry.group),
                State::Passed | State::Returned => self.end_waiting(entry, seq),
                State::Delayed => {
                    self.leave_line(entry, seq);
                    self.freed = true;
                }
            }
        }
        for others in [&mut self.loose, &mut self.unread] {
            if !others.is_empty() {
                others.take_within(first, last);
            }
        }
        if self.window_was_full && !self.is_window_full() {
            self.window_was_full = false;
            self.freed = true;
        }
    }

    /// Returns whether a message waits that was never delivered.
    pub(crate) fn is_passed(&self, seq: Seq) -> bool {
        self.entries.get(&seq).is_some_and(|entry| entry.state == State::Passed)
    }

    /// Returns the approximate memory use in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        // Nodes of the trees are two thirds full.
        let of_trees = self.entries.len() * size_of::<(Seq, Entry)>()
            + self.lines.len() * size_of::<(GroupId, Seq)>()
            + self.free.len() * size_of::<Seq>()
            + self.reserved.len() * size_of::<(ConsumerId, Seq)>();
        size_of::<Self>()
            + of_trees * 3 / 2
            + self.pins.as_ref().map_or(0, Pins::memory_bytes)
            + self.skipped.memory_bytes()
            + self.groups.capacity() * size_of::<(GroupId, Group)>()
            + self.owned.capacity() * size_of::<(ConsumerId, usize)>()
    }

    /// Returns whether no messages and no owners are tracked.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
            && self.lines.is_empty()
            && self.free.is_empty()
            && self.reserved.is_empty()
            && self.loose.is_empty()
            && self.unread.is_empty()
            && self.groups.is_empty()
            && self.owned.is_empty()
            && self.skipped.is_empty()
            && (self.all_owned, self.passed, self.passed_bytes, self.waiting_for_owner) == (0, 0, 0, 0)
    }

    /// Returns whether no more messages may be passed over.
    pub(crate) fn is_window_full(&self) -> bool {
        self.passed >= WINDOW_MESSAGES || self.passed_bytes >= WINDOW_BYTES
    }
}
