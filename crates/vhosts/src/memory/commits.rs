//! Counts the copies that large commits make, and lets those of a cluster or a database take turns.
//!
//! A node has one line for the commits that it coordinates, and one for the steps that it serves. A coordinator waits
//! for steps, and a step only for its place, so no turns wait for each other in a circle. A place may be down for
//! hours: a turn that is *stalled* holds up only the commits that need all of its places too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::sync::Mutex;

use super::{Charge, MemoryUse, Purpose, SMALL_BYTES};
use crate::commit::parts::Place;
use crate::connection::waker::SessionWaker;

/// The size of a turn, as a multiple of its messages. A leader has the part, its chunks or its note, and the entry of
/// its group. A coordinator copies nothing, and takes turns so that few parts wait at the leaders.
const COPIES: usize = 3;

/// After this time a turn is stalled.
const STALL_TIME: Duration = Duration::from_secs(5);

/// What a node does for a commit.
#[derive(Clone, Copy, Debug)]
pub enum Role {
    /// The node sends the steps of the commit.
    Coordinator,
    /// The node serves a step, for a place that it leads.
    Leader,
}

/// The turns of one role that have begun or wait, in the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct Turns(BTreeMap<u64, Entry>);

#[derive(Debug)]
struct Entry {
    bytes: usize,
    places: BTreeSet<Place>,
    begun: Option<Instant>,
    waker: Arc<SessionWaker>,
}

/// A place in a line, and then the permission to make copies. They are counted until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct CommitTurn {
    role: Role,
    number: u64,
    charge: Charge,
    /// Notified when the line has moved, but not when a turn stalls.
    pub waker: Arc<SessionWaker>,
}

impl Entry {
    fn is_stalled(&self, now: Instant) -> bool {
        self.begun.is_some_and(|begun| now >= begun + STALL_TIME)
    }
}

impl Turns {
    /// Bytes of the turns that have begun and are not stalled.
    pub(super) fn moving_bytes(&self, now: Instant) -> usize {
        self.0.values().filter(|it| it.begun.is_some() && !it.is_stalled(now)).map(|it| it.bytes).sum()
    }

    /// The turn that may begin now: the first that does not wait for stalled ones, if it fits or would be alone.
    fn next(&self, pool_bytes: usize, now: Instant) -> Option<(u64, &Entry)> {
        let stalled: Vec<_> = self.0.values().filter(|it| it.is_stalled(now)).collect();
        let fits = |entry: &Entry, moving_bytes: usize| {
            let in_its_way = stalled.iter().filter(|it| it.places.is_subset(&entry.places));
            let taken = moving_bytes + in_its_way.map(|it| it.bytes).sum::<usize>();
            taken == 0 || taken + entry.bytes <= pool_bytes
        };
        let (&number, first) = self.0.iter().find(|(_, it)| it.begun.is_none() && fits(it, 0))?;
        fits(first, self.moving_bytes(now)).then_some((number, first))
    }

    fn wake_next(&self, pool_bytes: usize) {
        self.next(pool_bytes, Instant::now()).inspect(|(_, next)| next.waker.position_passed());
    }
}

impl MemoryUse {
    /// Joins the line for a commit or a step with so many bytes of messages. Returns none if it is too small to wait.
    pub fn commit_turn(
        self: &Arc<Self>,
        role: Role,
        bytes: usize,
        places: impl IntoIterator<Item = Place>,
    ) -> Option<CommitTurn> {
        if bytes <= SMALL_BYTES {
            return None;
        }
        let (waker, places) = (Arc::<SessionWaker>::default(), places.into_iter().collect());
        // The messages of a coordinator count as in transit.
        let charge = self.charge(Purpose::Commits, if matches!(role, Role::Leader) { bytes } else { 0 });
        let mut turns = self.turns(role).lock();
        let number = turns.0.last_key_value().map_or(0, |(last, _)| last + 1);
        turns.0.insert(number, Entry { bytes: COPIES * bytes, places, begun: None, waker: waker.clone() });
        Some(CommitTurn { role, number, charge, waker })
    }

    pub(super) fn turns(&self, role: Role) -> &Mutex<Turns> {
        &self.turns[role as usize]
    }
}

impl CommitTurn {
    /// Begins the turn if it has come. Returns whether it has.
    pub fn try_begin(&mut self) -> bool {
        let (memory, now) = (self.charge.memory.clone(), Instant::now());
        let mut turns = memory.turns(self.role).lock();
        let is_next = turns.next(memory.pool_bytes(), now).is_some_and(|(next, _)| next == self.number);
        if is_next && let Some(entry) = turns.0.get_mut(&self.number) {
            entry.begun = Some(now);
            if matches!(self.role, Role::Leader) {
                self.charge.set(entry.bytes);
            }
            turns.wake_next(memory.pool_bytes());
        }
        is_next
    }
}

impl Drop for CommitTurn {
    fn drop(&mut self) {
        self.charge.set(0);
        let memory = &self.charge.memory;
        let mut turns = memory.turns(self.role).lock();
        turns.0.remove(&self.number);
        turns.wake_next(memory.pool_bytes());
        drop(turns);
        memory.holders.lock().for_turn.wake_first();
    }
}
