//! Simulated sessions, compared with a list of messages and their holders.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_model::message::record::{FLAG_DELIVERY_TIME, FLAG_JMS_GROUP};

use crate::delivery::retries::due_ms;
use crate::machine::Machine;
use crate::queue::tests::delivery::groups::*;

const DELAY_MS: u64 = 80;
const RETRY: DelayedRetry =
    DelayedRetry { kind: Some(RetryType::Failed), min_ms: Some(DELAY_MS), max_ms: None };

/// A message's kind is its number modulo 3. Each team wants some kinds, and the first has no selector.
const TEAMS: [&[Seq]; 3] = [&[0, 1, 2], &[0, 1], &[1, 2]];

/// Whether a message has `JMSXGroupSeq` -1.
fn closes(seq: Seq) -> bool {
    seq % 11 == 10
}

/// The state of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fate {
    Ready,
    /// Requeued and delayed until this time.
    Until(u64),
    /// Waits for this time because its publisher says so: it does not hold up its group.
    Timed(u64),
    /// Delivered, to a consumer or without one.
    With(Option<ConsumerId>),
}

#[derive(Clone, Debug)]
struct Session {
    team: usize,
    no_ack: bool,
    prefetch: u32,
    /// Will be served.
    listed: bool,
    blocked: bool,
    is_gone: bool,
}

#[derive(Clone, Debug)]
enum Op {
    Publish {
        backlog: u8,
        /// The group of each message, and for how long its publisher delays it.
        messages: Vec<(u8, Option<u64>)>,
    },
    Join {
        priority: i64,
        prefetch: u32,
        team: usize,
        no_ack: bool,
    },
    Serve(usize),
    Get,
    Settle(usize),
    GiveBack {
        at: usize,
        count: usize,
        why: Return,
    },
    Clock(u64),
    Cancel(usize),
    CloseGone,
    Purge,
    PageOut,
    Load,
    /// Consumers are served until none is woken.
    Settled,
}

fn op() -> impl Strategy<Value = Op> {
    let delay = prop::option::weighted(0.2, 1u64..150);
    let messages = prop::collection::vec((0u8..5, delay), 1..12);
    let why = prop_oneof![Just(Return::Failed), Just(Return::Released)];
    prop_oneof![
        4 => ((0u8..2), messages).prop_map(|(backlog, messages)| Op::Publish { backlog: backlog * 3, messages }),
        1 => (1usize..5).prop_map(|count| Op::Publish { backlog: 0, messages: vec![(0, None); count] }),
        2 => (0i64..2, 1u32..6, 0usize..4, prop::bool::weighted(0.1))
            .prop_map(|(priority, prefetch, team, no_ack)| Op::Join { priority, prefetch, team: team % 3, no_ack }),
        4 => (0usize..9).prop_map(Op::Serve),
        1 => Just(Op::Get),
        4 => (0usize..99).prop_map(Op::Settle),
        2 => ((0usize..99), (1usize..4), why).prop_map(|(at, count, why)| Op::GiveBack { at, count, why }),
        2 => (0u64..60).prop_map(Op::Clock),
        1 => (0usize..9).prop_map(Op::Cancel),
        1 => Just(Op::CloseGone),
        1 => Just(Op::PageOut),
        1 => Just(Op::Load),
        2 => Just(Op::Settled),
        1 => (0u8..8).prop_map(|n| if n == 0 { Op::Purge } else { Op::Settled }),
    ]
}

struct World {
    machine: Machine<u32, u32>,
    messages: BTreeMap<Seq, (Option<u8>, Fate)>,
    sessions: BTreeMap<ConsumerId, Session>,
    disk: Disk,
    next: BTreeMap<u8, Seq>,
    now_ms: u64,
    is_declared: bool,
    /// The consumer that must get a team's next message of a group.
    pins: BTreeMap<(usize, u8), ConsumerId>,
    delivered: BTreeSet<Seq>,
}

impl World {
    fn new(is_declared: bool) -> Self {
        let mut machine: Machine<u32, u32> = Machine::default();
        machine.set_settings(QueueSettings {
            message_groups: is_declared,
            max_priority: 3,
            delayed_retry: RETRY,
            ..QueueSettings::default()
        });
        Self {
            machine,
            messages: BTreeMap::new(),
            sessions: BTreeMap::new(),
            disk: Disk::default(),
            next: BTreeMap::new(),
            now_ms: 0,
            is_declared,
            pins: BTreeMap::new(),
            delivered: BTreeSet::new(),
        }
    }

    fn queue(&mut self) -> &mut TestQueue {
        self.machine.queue().unwrap()
    }

    fn woken(&mut self, wakes: Vec<u32>) {
        for id in wakes {
            let session = self.sessions.get_mut(&u64::from(id)).unwrap();
            assert!(!session.is_gone, "woken after it was cancelled");
            session.listed = true;
        }
    }

    /// Returns the holder of a group's messages.
    fn owner(&self, group: u8) -> Option<Option<ConsumerId>> {
        self.messages.values().find_map(|&(of, fate)| match fate {
            Fate::With(who) if of == Some(group) => Some(who),
            _ => None,
        })
    }

    /// Returns whether the rules allow `who` to take a message.
    fn may_have(&self, seq: Seq, who: Option<ConsumerId>) -> bool {
        let (group, fate) = self.messages[&seq];
        let team = who.map_or(0, |id| self.sessions[&id].team);
        let is_wanted = |seq: Seq, fate| fate == Fate::Ready && TEAMS[team].contains(&(seq % 3));
        let Some(group) = group else { return is_wanted(seq, fate) };
        let backlog = seq >> 56;
        let mut before = self.messages.range(backlog << 56..seq);
        let waits = |seq, fate| is_wanted(seq, fate) || matches!(fate, Fate::Until(_));
        let is_first = !before.any(|(&seq, &(of, fate))| of == Some(group) && waits(seq, fate));
        let is_free = match self.owner(group) {
            None => self.pins.get(&(team, group)).is_none_or(|&keeper| Some(keeper) == who),
            Some(owner) => (owner.is_some() || !self.is_declared) && owner == who,
        };
        is_wanted(seq, fate) && is_first && is_free
    }

    fn hand_out(&mut self, runs: &[Run], who: Option<ConsumerId>) {
        for (seq, redelivered) in taken(runs) {
            assert!(self.delivered.insert(seq) || redelivered, "{seq} is not marked");
            assert!(self.may_have(seq, who), "{seq} went to {who:?}: {:?}", self.messages);
            self.messages.get_mut(&seq).unwrap().1 = Fate::With(who);
            let Some(id) = who else { continue };
            let Session { team, no_ack, .. } = self.sessions[&id];
            match self.messages[&seq].0.filter(|_| !self.is_declared) {
                Some(group) if closes(seq) => _ = self.pins.remove(&(team, group)),
                Some(group) => _ = self.pins.insert((team, group), id),
                None => {}
            }
            if no_ack {
                self.messages.remove(&seq);
            }
        }
    }

    fn unacked_of(&self, id: ConsumerId) -> u32 {
        self.messages.values().filter(|(_, fate)| *fate == Fate::With(Some(id))).count() as u32
    }

    /// Runs a consumer's turn as a session would.
    fn serve(&mut self, id: ConsumerId) {
        let credit = self.sessions[&id].prefetch - self.unacked_of(id);
        let session = self.sessions.get_mut(&id).unwrap();
        session.listed = false;
        let (mut runs, mut wakes) = (Vec::new(), Vec::new());
        if credit == 0 {
            session.blocked = true;
            self.machine.block(id, &mut wakes);
            return self.woken(wakes);
        }
        session.blocked = false;
        let limits = Limits { messages: credit, bytes: 300 };
        let (end, _) = self.machine.take(id, limits, session.no_ack, &mut runs, &mut wakes);
        self.hand_out(&runs, Some(id));
        self.woken(wakes);
        if end == TakeEnd::Limit {
            self.sessions.get_mut(&id).unwrap().listed = true;
        }
    }

    fn load(&mut self) -> bool {
        let plan = self.queue().plan_page_in(3_000, |_| 1_000);
        let mut wakes = Vec::new();
        for &(first_seq, location) in &plan {
            let chunk = self.disk.stored[&location].clone();
            self.queue().loaded(first_seq, chunk, &mut wakes);
        }
        let wanted = self.queue().wanted_by_searches();
        for &(first_seq, location) in &wanted {
            let chunk = location.map(|location| self.disk.stored[&location].clone());
            self.queue().read_for_searches(first_seq, chunk.as_ref(), &mut wakes);
        }
        self.woken(wakes);
        !plan.is_empty() || !wanted.is_empty()
    }

    fn settle_down(&mut self) {
        for _ in 0..10_000 {
            let listed: Vec<ConsumerId> =
                self.sessions.iter().filter(|(_, s)| s.listed && !s.is_gone).map(|(&id, _)| id).collect();
            if listed.is_empty() && !self.load() {
                return self.check_that_nobody_starves();
            }
            listed.into_iter().for_each(|id| self.serve(id));
        }
        panic!("they wake each other forever");
    }

    /// Checks that no consumer with credit waits while it could take a message.
    fn check_that_nobody_starves(&self) {
        for (&id, session) in self.sessions.iter().filter(|(_, session)| !session.is_gone) {
            let is_owner =
                self.messages.values().any(|&(group, fate)| group.is_some() && fate == Fate::With(Some(id)));
            let is_outranked = session.team > 0 && !is_owner && self.machine.consumers().any_active_from(1);
            if session.prefetch > self.unacked_of(id) && !is_outranked {
                let is_missed =
                    |&&seq: &&Seq| self.may_have(seq, Some(id)) && !self.may_be_promised(seq, session.team);
                let missed = self.messages.keys().find(is_missed);
                assert_eq!(
                    missed, None,
                    "{id} was not woken for it: {:?} {:?}",
                    self.messages, self.sessions
                );
            }
        }
    }

    /// Returns whether a message's group may be pinned to a consumer that has run out of credit, or is outranked.
    fn may_be_promised(&self, seq: Seq, team: usize) -> bool {
        let is_new = |group| self.owner(group).is_none() && !self.pins.contains_key(&(team, group));
        let is_outranked = team > 0 && self.machine.consumers().any_active_from(1);
        let mut peers = self.sessions.values().filter(|it| it.team == team && !it.is_gone);
        !self.is_declared
            && self.messages[&seq].0.is_some_and(is_new)
            && (is_outranked || peers.any(|peer| peer.blocked))
    }

    /// Returns a run of consecutive messages that one has: the `at`-th and up to `count` in all.
    fn pick(&self, at: usize, count: usize) -> Option<(Seq, Seq, Option<ConsumerId>)> {
        let with: Vec<(Seq, Option<ConsumerId>)> = self
            .messages
            .iter()
            .filter_map(|(&seq, &(_, fate))| match fate {
                Fate::With(who) => Some((seq, who)),
                Fate::Ready | Fate::Until(_) | Fate::Timed(_) => None,
            })
            .collect();
        let &(first, who) = with.get(at % with.len().max(1))?;
        let mut last = first;
        while last - first + 1 < count as u64 && with.contains(&(last + 1, who)) {
            last += 1;
        }
        Some((first, last, who))
    }

    fn credit_back(&mut self, who: Option<ConsumerId>) {
        if let Some(session) = who.and_then(|id| self.sessions.get_mut(&id))
            && session.blocked
        {
            session.listed = true;
        }
    }

    fn requeue(&mut self, first: Seq, last: Seq, who: Option<ConsumerId>, why: Return) {
        let mut wakes = Vec::new();
        self.machine.requeue(first, last, Requeue { why, now_ms: self.now_ms }, &mut wakes);
        for seq in first..=last {
            self.messages.get_mut(&seq).unwrap().1 = match why {
                Return::Released => Fate::Ready,
                _ => Fate::Until(due_ms(self.now_ms, DELAY_MS)),
            };
        }
        self.woken(wakes);
        self.credit_back(who);
    }

    fn publish(&mut self, backlog: u8, messages: &[(u8, Option<u64>)]) {
        let next = *self.next.entry(backlog).or_insert(first_of_backlog(backlog));
        let names = ["", "a", "b", "c", "d"];
        let due_ms = |delay_ms: &Option<u64>| delay_ms.map(|delay_ms| self.now_ms + delay_ms);
        let mut builder = ChunkBuilder::default();
        for (seq, (group, delay_ms)) in (next..).zip(messages) {
            let numbers = [("kind", (seq % 3) as i32), ("JMSXGroupSeq", -i32::from(closes(seq)))];
            let mut headers =
                FieldTable(numbers.map(|(name, it)| (name.to_owned(), FieldValue::I32(it))).into());
            if *group > 0 {
                let name = FieldValue::string(names[usize::from(*group)]);
                headers.0.push(("x-message-group".to_owned(), name));
            }
            if let Some(due_ms) = due_ms(delay_ms) {
                headers.0.push(("x-opt-delivery-time".to_owned(), FieldValue::I64(due_ms as i64)));
            }
            let flags = if delay_ms.is_some() { FLAG_DELIVERY_TIME } else { 0 };
            let flags = flags | if *group > 0 { FLAG_JMS_GROUP } else { 0 };
            let mut header = Vec::new();
            Properties { headers: Some(headers), ..Properties::default() }.encode(8, &mut header);
            builder.push(flags, self.now_ms, b"\0\x01q", &header, &seq.to_le_bytes());
        }
        let chunk = builder.finish();
        let mut wakes = Vec::new();
        if messages.len().is_multiple_of(2) {
            self.machine.push_shared(backlog, Arc::new(chunk), Persistence::Transient, 0, &mut wakes);
        } else {
            let count = chunk.count();
            self.machine.push_copied(backlog, chunk.bytes(), count, Persistence::Transient, 0, &mut wakes);
        }
        for (seq, (group, delay_ms)) in (next..).zip(messages) {
            let fate = delay_ms.map_or(Fate::Ready, |delay_ms| Fate::Timed(self.now_ms + delay_ms));
            self.messages.insert(seq, (Some(*group).filter(|&group| group > 0), fate));
        }
        self.next.insert(backlog, next + messages.len() as u64);
        self.woken(wakes);
    }

    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        let now_ms = self.now_ms;
        while self.queue().expire(now_ms) {}
        for (_, fate) in self.messages.values_mut() {
            if matches!(*fate, Fate::Until(due_ms) | Fate::Timed(due_ms) if due_ms <= self.now_ms) {
                *fate = Fate::Ready;
            }
        }
        let mut wakes = Vec::new();
        self.queue().wake_after_settling(&mut wakes);
        self.woken(wakes);
    }

    fn join(&mut self, priority: i64, prefetch: u32, team: usize, no_ack: bool) {
        let id = self.sessions.len() as u64 + 1;
        match TEAMS[team] {
            [one, other] => {
                join_selecting(self.queue(), id, &format!("kind IN ({one}, {other})"), Mode::Take)
            }
            _ => self.queue().consumers.add(id, id as u32, priority, false),
        }
        let session = Session { team, no_ack, prefetch, listed: true, blocked: false, is_gone: false };
        self.sessions.insert(id, session);
    }

    fn cancel(&mut self, at: usize) {
        let there: Vec<ConsumerId> =
            self.sessions.iter().filter(|(_, session)| !session.is_gone).map(|(&id, _)| id).collect();
        let Some(&id) = there.get(at % there.len().max(1)) else { return };
        self.sessions.get_mut(&id).unwrap().is_gone = true;
        self.pins.retain(|_, keeper| *keeper != id);
        let mut wakes = Vec::new();
        self.machine.remove_consumer(id, &mut wakes);
        self.woken(wakes);
    }

    fn apply(&mut self, op: &Op) {
        match op {
            Op::Publish { backlog, messages } => self.publish(*backlog, messages),
            &Op::Join { priority, prefetch, team, no_ack } => self.join(priority, prefetch, team, no_ack),
            Op::Serve(at) => {
                let mut listed = self.sessions.iter().filter(|(_, s)| s.listed && !s.is_gone);
                if let Some((&id, _)) = listed.nth(*at) {
                    self.serve(id);
                }
            }
            Op::Get => {
                let (mut runs, mut wakes) = (Vec::new(), Vec::new());
                self.queue().take_any(Limits { messages: 1, bytes: 1 }, false, &mut runs);
                self.queue().wake_after_settling(&mut wakes);
                self.hand_out(&runs, None);
                self.woken(wakes);
            }
            Op::Settle(at) => {
                let Some((first, last, who)) = self.pick(*at, 3) else { return };
                let mut wakes = Vec::new();
                assert_eq!(self.machine.settle(first, last).count, last - first + 1);
                self.machine.wake_after_settling(&mut wakes);
                self.messages.retain(|&seq, _| seq < first || seq > last);
                self.woken(wakes);
                self.credit_back(who);
            }
            Op::GiveBack { at, count, why } => {
                if let Some((first, last, who)) = self.pick(*at, *count) {
                    self.requeue(first, last, who, *why);
                }
            }
            Op::Clock(ms) => self.pass(*ms),
            Op::Cancel(at) => self.cancel(*at),
            Op::CloseGone => {
                let gone: Vec<Seq> = self
                    .messages
                    .iter()
                    .filter_map(|(&seq, &(_, fate))| match fate {
                        Fate::With(Some(id)) if self.sessions[&id].is_gone => Some(seq),
                        _ => None,
                    })
                    .collect();
                gone.into_iter().for_each(|seq| self.requeue(seq, seq, None, Return::Failed));
            }
            Op::Purge => {
                let mut wakes = Vec::new();
                self.queue().purge(&mut Vec::new());
                self.machine.wake_after_settling(&mut wakes);
                self.messages.retain(|_, (_, fate)| matches!(fate, Fate::With(_)));
                self.woken(wakes);
            }
            Op::PageOut => {
                let mut writes = Vec::new();
                self.queue().plan_page_out(0, usize::MAX, &mut writes);
                for write in writes {
                    self.disk.next += 1;
                    self.disk.stored.insert(self.disk.next, write.chunk);
                    let location = self.disk.next;
                    self.queue().written(write.first_seq, location, true);
                }
            }
            Op::Load => drop(self.load()),
            Op::Settled => self.settle_down(),
        }
        self.check_counts();
    }

    fn check_counts(&self) {
        let with = self.messages.values().filter(|(_, fate)| matches!(fate, Fate::With(_))).count();
        let delayed = self
            .messages
            .values()
            .filter(|(_, fate)| matches!(fate, Fate::Until(_) | Fate::Timed(_)))
            .count();
        assert_eq!((self.machine.unacked() as usize, self.machine.delayed() as usize), (with, delayed));
        assert_eq!(self.machine.ready() as usize, self.messages.len() - with - delayed);
    }

    /// One consumer alone gets and settles all that is left.
    fn finish(&mut self) {
        while let Some((first, last, who)) = self.pick(0, 1) {
            self.requeue(first, last, who, Return::Failed);
        }
        self.pass(DELAY_MS * 2);
        (0..self.sessions.len()).for_each(|_| self.cancel(0));
        self.apply(&Op::Join { priority: 0, prefetch: 5, team: 0, no_ack: false });
        while !self.messages.is_empty() {
            self.settle_down();
            let before = self.messages.len();
            (0..5).for_each(|_| self.apply(&Op::Settle(0)));
            assert!(self.messages.len() < before, "nothing comes: {:?}", self.messages);
        }
        assert_eq!(self.queue().first.chunks.memory_bytes(), 0);
        assert!(self.queue().common.groups.as_ref().is_none_or(|groups| groups.is_empty()));
    }
}

proptest! {
    #![proptest_config(crate::test_cases())]

    #[test]
    fn groups_agree_with_the_model(ops in prop::collection::vec(op(), 1..150), is_declared: bool) {
        let mut world = World::new(is_declared);
        for op in &ops {
            world.apply(op);
        }
        world.settle_down();
        world.finish();
    }
}
