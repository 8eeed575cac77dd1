//! A queue's consumers: their order, and which of them are parked, running or blocked.
//!
//! Consumers pull. A consumer that finds nothing *parks*. A push deals its messages (`dealer.rs`) to the consumers of
//! the highest priority that can take, and wakes those that are parked. A consumer without credit, or whose socket does
//! not drain, is *blocked* and leaves its turn to the others, and to lower priorities.
//!
//! With a [single active consumer](crate::delivery::single_active), all other consumers are ignored.
//!
//! Consumers with a selector and browsers always count as blocked here, since they may leave any message. They have
//! lines of their own (`selecting/`).

use std::collections::VecDeque;

use crate::delivery::dealer::Dealer;
use crate::delivery::single_active::SingleActive;
use crate::dense_map::DenseMap;

/// Identifies a consumer within the broker.
pub type ConsumerId = u64;

/// Whether a consumer waits, takes or cannot take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// Waits for messages, has credit.
    Parked,
    /// Was woken and is taking.
    Running,
    /// Cannot take: no credit, or its socket is full.
    Blocked,
}

/// How a consumer gets messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    /// It takes the next ones.
    Takes,
    /// It takes those that its selector matches.
    Selects,
    /// It gets copies, and is not counted as a consumer.
    Browses,
}

/// One consumer as its queue knows it.
#[derive(Clone, Debug)]
pub struct Consumer<W> {
    /// How to wake it.
    pub waker: W,
    /// `x-priority`; higher is served first.
    pub priority: i64,
    /// Whether it asked for exclusive use of the queue.
    pub exclusive: bool,
    pub(crate) role: Role,
    standing: Standing,
    /// The credit with which it found the queue empty, until it takes again.
    idle_credit: u32,
}

/// The consumers of one priority.
#[derive(Clone, Debug)]
struct Level {
    priority: i64,
    parked: VecDeque<ConsumerId>,
    running: usize,
    members: usize,
    /// Present once messages were dealt to several consumers.
    dealer: Option<Box<Dealer>>,
}

/// All consumers of a queue.
#[derive(Clone, Debug)]
pub struct Consumers<W> {
    consumers: DenseMap<ConsumerId, Consumer<W>>,
    /// By descending priority. Only consumers for which [`Self::may_take`] is true are counted.
    levels: Vec<Level>,
    /// Set where one consumer at a time may take.
    pub(crate) single: Option<Box<SingleActive>>,
}

impl<W> Default for Consumers<W> {
    fn default() -> Self {
        Self { consumers: DenseMap::default(), levels: Vec::new(), single: None }
    }
}

impl<W: Clone> Consumers<W> {
    /// Returns the number of consumers, without browsers.
    pub fn len(&self) -> usize {
        self.levels.iter().map(|level| level.members).sum()
    }

    /// Returns whether there are no consumers but browsers.
    pub fn is_empty(&self) -> bool {
        self.levels.is_empty()
    }

    /// Returns whether a consumer has exclusive use.
    pub fn has_exclusive(&self) -> bool {
        // An exclusive consumer is the only one.
        self.len() == 1 && self.consumers.values().any(|c| c.exclusive)
    }

    /// Returns all consumers and browsers, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (ConsumerId, &Consumer<W>)> {
        self.consumers.iter().map(|(&id, c)| (id, c))
    }

    /// Returns whether a consumer only gets copies.
    pub(crate) fn is_browser(&self, id: ConsumerId) -> bool {
        self.consumers.get(&id).is_some_and(|consumer| consumer.role == Role::Browses)
    }

    /// Returns a consumer's waker.
    pub fn waker(&self, id: ConsumerId) -> Option<&W> {
        self.consumers.get(&id).map(|consumer| &consumer.waker)
    }

    /// Adds a consumer as blocked; its first [`Self::set`] gives it a standing.
    pub fn add(&mut self, id: ConsumerId, waker: W, priority: i64, exclusive: bool) {
        self.add_as(Role::Takes, id, waker, priority, exclusive);
    }

    /// The same for any role.
    pub(crate) fn add_as(&mut self, role: Role, id: ConsumerId, waker: W, priority: i64, exclusive: bool) {
        let standing = Standing::Blocked;
        self.consumers.insert(id, Consumer { waker, priority, exclusive, role, standing, idle_credit: 0 });
        if role == Role::Browses {
            return;
        }
        match self.levels.binary_search_by(|level| priority.cmp(&level.priority)) {
            Ok(at) => self.levels[at].members += 1,
            Err(at) => {
                // Nearly always there is only one level.
                self.levels.reserve_exact(1);
                self.levels.insert(
                    at,
                    Level { priority, parked: VecDeque::new(), running: 0, members: 1, dealer: None },
                );
            }
        }
        self.follow_exclusive_consumers();
        self.choose_active();
    }

    /// Removes a consumer. Returns whether it existed, and was no browser.
    pub fn remove(&mut self, id: ConsumerId) -> bool {
        self.set(id, Standing::Blocked);
        let removed = self.consumers.remove(&id).filter(|consumer| consumer.role != Role::Browses);
        let Some(consumer) = removed else { return false };
        if let Some(at) = self.level_index(consumer.priority) {
            self.levels[at].members -= 1;
            match self.levels[at].members {
                0 => _ = self.levels.remove(at),
                1 => self.levels[at].dealer = None,
                _ => {}
            }
        }
        self.forget_active(id);
        self.follow_exclusive_consumers();
        true
    }

    /// Changes a consumer's standing. Parking puts it last in line.
    pub fn set(&mut self, id: ConsumerId, standing: Standing) {
        self.set_with_credit(id, standing, 0);
    }

    /// Returns whether idle consumers, which may not have had their turn yet, have credit for so many messages.
    pub fn await_all(&self, messages: u64) -> bool {
        self.any_active() && self.idle_credit(messages.max(1)) == messages.max(1)
    }

    /// Returns the credit of those consumers, up to `most`.
    pub(crate) fn idle_credit(&self, most: u64) -> u64 {
        let mut idle =
            self.consumers.iter().filter(|(id, consumer)| consumer.idle_credit > 0 && self.may_take(**id));
        idle.try_fold(0, |sum, (_, it)| Some(sum + u64::from(it.idle_credit)).filter(|sum| *sum < most))
            .unwrap_or(most)
    }

    /// As [`Self::set`], for a consumer that has credit left when the queue is empty.
    pub(crate) fn set_with_credit(&mut self, id: ConsumerId, standing: Standing, idle_credit: u32) {
        let Some(consumer) = self.consumers.get_mut(&id).filter(|it| it.role == Role::Takes) else { return };
        consumer.idle_credit = idle_credit;
        let before = std::mem::replace(&mut consumer.standing, standing);
        let priority = consumer.priority;
        if before != standing && self.may_take(id) {
            self.uncount(id, priority, before);
            self.count(id, priority, standing);
        }
        let Some(dealer) = self.dealer_mut(priority) else { return };
        match standing {
            Standing::Running => dealer.join(id),
            Standing::Parked => {
                dealer.join(id);
                dealer.reduce(id, u64::MAX);
            }
            Standing::Blocked => dealer.leave(id),
        }
    }

    /// Returns a consumer's standing and priority.
    pub(crate) fn standing(&self, id: ConsumerId) -> Option<(i64, Standing)> {
        self.consumers.get(&id).map(|consumer| (consumer.priority, consumer.standing))
    }

    /// Counts a consumer in its level, last in line if it is parked.
    pub(crate) fn count(&mut self, id: ConsumerId, priority: i64, standing: Standing) {
        let Some(at) = self.level_index(priority) else { return };
        match standing {
            Standing::Parked => self.levels[at].parked.push_back(id),
            Standing::Running => self.levels[at].running += 1,
            Standing::Blocked => {}
        }
    }

    /// Undoes [`Self::count`].
    pub(crate) fn uncount(&mut self, id: ConsumerId, priority: i64, standing: Standing) {
        let Some(at) = self.level_index(priority) else { return };
        match standing {
            Standing::Parked => self.levels[at].parked.retain(|&other| other != id),
            Standing::Running => self.levels[at].running -= 1,
            Standing::Blocked => {}
        }
    }

    /// Marks a consumer as running, whatever its standing was, and returns its waker.
    pub fn run(&mut self, id: ConsumerId) -> Option<W> {
        self.set(id, Standing::Running);
        self.consumers.get(&id).map(|consumer| consumer.waker.clone())
    }

    /// Returns how many consumers share the messages with this one, itself included; 0 when it must leave them to a
    /// consumer of higher priority.
    pub fn sharers(&self, id: ConsumerId) -> usize {
        let Some(consumer) = self.consumers.get(&id) else { return 0 };
        if !self.may_take(id) {
            return 0;
        }
        for level in &self.levels {
            let active = level.parked.len() + level.running;
            if level.priority == consumer.priority {
                return active.max(1);
            }
            if active > 0 {
                return 0;
            }
        }
        0
    }

    /// Returns the [sharers](Self::sharers) of a consumer without a selector.
    pub(crate) fn peers(&self, id: ConsumerId) -> Vec<ConsumerId> {
        let priority = self.standing(id).filter(|_| self.sharers(id) > 0).map(|(priority, _)| priority);
        let active =
            self.iter().filter(|(_, it)| Some(it.priority) == priority && it.standing != Standing::Blocked);
        active.map(|(id, _)| id).filter(|&id| self.may_take(id)).collect()
    }

    /// Deals the `ready` messages that are in no share yet, and wakes the parked consumers that get some.
    pub(crate) fn deal(&mut self, ready: u64, wakes: &mut Vec<W>) {
        let active = self.levels.iter_mut().find(|level| level.running > 0 || !level.parked.is_empty());
        let Some(level) = active else { return };
        if level.members == 1 || self.single.is_some() {
            return self.wake(ready, wakes);
        }
        let dealer = level.dealer.get_or_insert_with(|| {
            let mut dealer = Box::<Dealer>::default();
            let running = self.consumers.iter().filter(|(_, consumer)| {
                consumer.priority == level.priority && consumer.standing == Standing::Running
            });
            running.map(|(id, _)| id).chain(&level.parked).for_each(|&id| dealer.join(id));
            dealer
        });
        dealer.deal(ready, |id| {
            let parked = self.consumers.get_mut(&id).filter(|consumer| consumer.standing == Standing::Parked);
            let Some(consumer) = parked else { return };
            if let Some(at) = level.parked.iter().position(|&other| other == id) {
                level.parked.remove(at);
            }
            level.running += 1;
            consumer.standing = Standing::Running;
            wakes.push(consumer.waker.clone());
        });
    }

    /// Begins the turn of a consumer that no other outranks. Returns how many of the `ready` messages it may take.
    pub(crate) fn begin_turn(&mut self, id: ConsumerId, ready: u64, credit: u32, wakes: &mut Vec<W>) -> u32 {
        let Some((priority, standing)) = self.standing(id) else { return 0 };
        let dealer = self.dealer_mut(priority);
        let share_before = dealer.as_ref().and_then(|dealer| dealer.share_of(id));
        // A parked consumer looks whenever it gets credit.
        if standing == Standing::Parked && dealer.is_some_and(|dealer| dealer.undealt(ready) == 0) {
            return 0;
        }
        self.set(id, Standing::Running);
        // If consumers with a share dealt too, those that wait for the disk would wake each other without end.
        if share_before.unwrap_or(0) == 0 {
            self.deal(ready, wakes);
        }
        let Some(dealer) = self.dealer_mut(priority) else { return credit };
        if share_before.is_none() && dealer.share_of(id) == Some(0) {
            dealer.split_with(id, credit);
        }
        dealer.share_of(id).unwrap_or(0).min(credit.into()) as u32
    }

    /// Ends a turn that has reached a limit after `taken` messages, with `ready` ones left. Returns false if the
    /// consumer is to be parked, because it has credit left but no share.
    pub(crate) fn end_turn(
        &mut self,
        id: ConsumerId,
        taken: u32,
        credit: u32,
        ready: u64,
        wakes: &mut Vec<W>,
    ) -> bool {
        let Some((priority, _)) = self.standing(id) else { return false };
        let Some(dealer) = self.dealer_mut(priority) else { return true };
        match taken == credit {
            true => dealer.leave(id),
            false => dealer.reduce(id, taken.into()),
        }
        self.deal(ready, wakes);
        self.dealer_mut(priority).is_none_or(|dealer| dealer.share_of(id) != Some(0))
    }

    /// Forgets all shares, because the set of consumers that may take has changed.
    pub(crate) fn forget_shares(&mut self) {
        self.levels.iter_mut().for_each(|level| level.dealer = None);
    }

    fn dealer_mut(&mut self, priority: i64) -> Option<&mut Dealer> {
        let at = self.level_index(priority)?;
        self.levels[at].dealer.as_deref_mut()
    }

    /// Returns whether any consumer could take messages now.
    pub fn any_active(&self) -> bool {
        self.levels.iter().any(|level| level.running > 0 || !level.parked.is_empty())
    }

    /// Returns whether a consumer of at least this priority could.
    pub fn any_active_from(&self, priority: i64) -> bool {
        let mut levels = self.levels.iter().take_while(|level| level.priority >= priority);
        levels.any(|level| level.running > 0 || !level.parked.is_empty())
    }

    /// Wakes up to `messages` parked consumers of the highest priority that has an active one.
    pub fn wake(&mut self, messages: u64, wakes: &mut Vec<W>) {
        let Some(level) = self.levels.iter_mut().find(|l| l.running > 0 || !l.parked.is_empty()) else {
            return;
        };
        for _ in 0..messages.min(level.parked.len() as u64) {
            let Some(id) = level.parked.pop_front() else { return };
            level.running += 1;
            if let Some(consumer) = self.consumers.get_mut(&id) {
                consumer.standing = Standing::Running;
                wakes.push(consumer.waker.clone());
            }
        }
    }

    /// Wakes a consumer if it is parked.
    pub(crate) fn wake_one(&mut self, id: ConsumerId, wakes: &mut Vec<W>) {
        if self.may_take(id) && self.standing(id).is_some_and(|(_, standing)| standing == Standing::Parked) {
            wakes.extend(self.run(id));
        }
    }

    /// Wakes the first parked consumer of the highest priority that has an active one, among those that may be chosen.
    pub(crate) fn wake_any(&mut self, may: impl Fn(ConsumerId) -> bool, wakes: &mut Vec<W>) {
        let active = self.levels.iter().find(|level| level.running > 0 || !level.parked.is_empty());
        let chosen = active.and_then(|level| level.parked.iter().copied().find(|&id| may(id)));
        if let Some(id) = chosen {
            wakes.extend(self.run(id));
        }
    }

    /// Returns the highest priority of any consumer.
    pub(crate) fn highest_priority(&self) -> Option<i64> {
        self.levels.first().map(|level| level.priority)
    }

    fn level_index(&self, priority: i64) -> Option<usize> {
        self.levels.binary_search_by(|level| priority.cmp(&level.priority)).ok()
    }
}

#[cfg(test)]
mod tests {
    use crate::delivery::consumers::*;

    fn woken(consumers: &mut Consumers<u64>, messages: u64) -> Vec<u64> {
        let mut wakes = Vec::new();
        consumers.wake(messages, &mut wakes);
        wakes
    }

    fn parked(priorities: &[i64]) -> Consumers<u64> {
        let mut consumers = Consumers::default();
        for (id, &priority) in priorities.iter().enumerate() {
            consumers.add(id as u64, id as u64, priority, false);
            consumers.set(id as u64, Standing::Parked);
        }
        consumers
    }

    #[test]
    fn single_messages_are_distributed_round_robin() {
        let mut consumers = parked(&[0, 0]);
        assert_eq!(woken(&mut consumers, 1), [0]);
        consumers.set(0, Standing::Parked);
        assert_eq!(woken(&mut consumers, 1), [1]);
        consumers.set(1, Standing::Parked);
        assert_eq!(woken(&mut consumers, 1), [0]);
    }

    #[test]
    fn lower_priorities_wait_until_higher_ones_are_blocked() {
        let mut consumers = parked(&[0, 5, -3]);
        assert_eq!(woken(&mut consumers, 9), [1]);
        assert_eq!(woken(&mut consumers, 9), [] as [u64; 0], "the higher one is running");
        assert_eq!((consumers.sharers(0), consumers.sharers(1)), (0, 1));
        consumers.set(1, Standing::Blocked);
        assert_eq!(woken(&mut consumers, 9), [0]);
        consumers.remove(0);
        assert_eq!(woken(&mut consumers, 9), [2]);
    }

    #[test]
    fn removing_all_consumers_leaves_no_state() {
        let mut consumers = parked(&[1, 1, 2]);
        for id in 0..3 {
            assert!(consumers.remove(id));
        }
        assert!(consumers.is_empty() && consumers.levels.is_empty() && !consumers.any_active());
        assert!(!consumers.remove(0));
    }
}
