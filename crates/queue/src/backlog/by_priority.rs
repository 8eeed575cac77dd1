//! The backlogs of a queue with priorities, and the order in which they are served.

use std::cmp::Reverse;

use posthouse_model::ids::first_of_backlog;
use posthouse_model::queue_settings::QueueSettings;
use posthouse_model::queue_settings::priorities::PriorityOrder;

use crate::backlog::Backlog;
use crate::backlog::counts::Counts;
use crate::chunks::times::NEVER_MS;

/// The backlogs of a queue after the first one.
#[derive(Debug)]
pub(crate) struct Others<L> {
    /// Indexed by backlog number minus 1; `None` if the backlog never had a message.
    backlogs: Vec<Option<Box<Backlog<L>>>>,
    /// Every backlog of the queue, the first one included, in the order in which they are served.
    turns: Vec<Turn>,
    /// The backlogs are slots of time, not priorities.
    pub(crate) by_time: bool,
    /// The sums over the backlogs here.
    totals: Totals,
    /// A lower bound for the next expiry or end of a delay in these backlogs.
    due_ms: u64,
}

#[derive(Clone, Copy, Default, Debug)]
struct Turn {
    /// The number of the backlog.
    number: u8,
    /// The current priority of the backlog's messages.
    priority: u8,
    /// Messages delivered in this round. With weighted priorities, a backlog may deliver its priority plus 1 per round;
    /// a new round begins when every non-empty backlog has used its share.
    served: u32,
}

#[derive(Clone, Copy, Default, Debug)]
struct Totals {
    counts: Counts,
    memory_bytes: usize,
    descriptor_bytes: usize,
}

impl Totals {
    fn of<L: Copy>(backlog: &Backlog<L>) -> Self {
        Self {
            counts: backlog.counts,
            memory_bytes: backlog.memory_bytes(),
            descriptor_bytes: backlog.descriptor_bytes() + size_of::<Backlog<L>>(),
        }
    }

    /// Updates the totals for a backlog that changed from `before` to `after`.
    fn change(&mut self, before: Self, after: Self) {
        self.counts = self.counts + after.counts - before.counts;
        self.memory_bytes = self.memory_bytes + after.memory_bytes - before.memory_bytes;
        self.descriptor_bytes = self.descriptor_bytes + after.descriptor_bytes - before.descriptor_bytes;
    }
}

impl<L: Copy> Others<L> {
    pub(crate) fn new() -> Self {
        let (backlogs, turns) = (Vec::new(), vec![Turn::default()]);
        Self { backlogs, turns, by_time: false, totals: Totals::default(), due_ms: NEVER_MS }
    }

    #[inline]
    pub(crate) fn counts(&self) -> Counts {
        self.totals.counts
    }

    /// Returns the bytes of memory taken by messages.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.totals.memory_bytes
    }

    /// Returns the bytes of memory taken by the backlogs besides messages.
    pub(crate) fn descriptor_bytes(&self) -> usize {
        let backlogs = self.backlogs.capacity() * size_of::<Option<Box<Backlog<L>>>>();
        self.totals.descriptor_bytes + backlogs + self.turns.capacity() * size_of::<Turn>()
    }

    #[inline]
    pub(crate) fn due_ms(&self) -> u64 {
        self.due_ms
    }

    /// Returns how many backlogs the queue has, the first one included.
    pub(crate) fn backlogs(&self) -> usize {
        self.turns.len()
    }

    /// Returns the backlog at this rank in the serving order.
    pub(crate) fn backlog_at(&self, rank: usize) -> u8 {
        self.turns.get(rank).map_or(0, |turn| turn.number)
    }

    pub(crate) fn get(&self, number: u8) -> Option<&Backlog<L>> {
        self.backlogs.get(usize::from(number).checked_sub(1)?)?.as_deref()
    }

    /// Changes a backlog and updates the totals.
    pub(crate) fn change<T: Default>(&mut self, number: u8, act: impl FnOnce(&mut Backlog<L>) -> T) -> T {
        let at = usize::from(number).checked_sub(1).and_then(|at| self.backlogs.get_mut(at));
        let Some(backlog) = at.and_then(Option::as_deref_mut) else { return T::default() };
        let before = Totals::of(backlog);
        let result = act(backlog);
        self.totals.change(before, Totals::of(backlog));
        self.due_ms = self.due_ms.min(backlog.next_due_ms());
        result
    }

    pub(crate) fn add(&mut self, number: u8, settings: &QueueSettings) {
        let at = usize::from(number) - 1;
        if self.backlogs.len() <= at {
            self.backlogs.resize_with(at + 1, || None);
        }
        let mut backlog = Box::new(Backlog::starting_at(first_of_backlog(number)));
        backlog.review_details(settings);
        self.totals.change(Totals::default(), Totals::of(&backlog));
        self.backlogs[at] = Some(backlog);
        self.turns.push(Turn { number, ..Turn::default() });
        self.review_order(settings);
    }

    /// Sorts the backlogs according to the settings.
    pub(crate) fn review_order(&mut self, settings: &QueueSettings) {
        let order = settings.former_priorities.order(settings.priorities());
        self.turns.sort_by_key(|turn| Reverse(order.place(turn.number)));
        for turn in &mut self.turns {
            turn.priority = order.priority(order.place(turn.number));
        }
    }

    /// Recomputes the time of the next expiry or end of a delay.
    pub(crate) fn review_due(&mut self) {
        let due = self.backlogs.iter().flatten().map(|backlog| backlog.next_due_ms());
        self.due_ms = due.min().unwrap_or(NEVER_MS);
    }

    /// Returns the backlog whose turn it is among those with ready messages, and how many it may deliver. `first` is
    /// backlog 0; those that are `skipped` are left out.
    pub(crate) fn next_turn(
        &mut self,
        first: &Backlog<L>,
        order: PriorityOrder,
        skipped: &[u8],
    ) -> Option<(u8, u32)> {
        let can_serve = |turn: &&Turn| {
            let backlog = self.get(turn.number).unwrap_or(first);
            backlog.counts.ready.messages > 0 && !skipped.contains(&turn.number)
        };
        if order == PriorityOrder::Strict {
            return self.turns.iter().find(can_serve).map(|turn| (turn.number, u32::MAX));
        }
        let may_serve = |turn: &&Turn| turn.served <= u32::from(turn.priority);
        if let Some(turn) = self.turns.iter().filter(may_serve).find(can_serve) {
            return Some((turn.number, u32::from(turn.priority) + 1 - turn.served));
        }
        let turn = *self.turns.iter().find(can_serve)?;
        self.turns.iter_mut().for_each(|turn| turn.served = 0);
        Some((turn.number, u32::from(turn.priority) + 1))
    }

    pub(crate) fn note_served(&mut self, number: u8, messages: u32) {
        if let Some(turn) = self.turns.iter_mut().find(|turn| turn.number == number) {
            turn.served += messages;
        }
    }
}
