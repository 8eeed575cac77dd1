//! Tracks pending local changes to definitions, and which definitions must not be adopted because of them. Data only.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use posthouse_storage::meta::{MetaOp, MetaPos, MetaWaiter};

use super::changes_early;
use super::ops::{self, Key};

/// Positions start this far after the last known one, since more may have been assigned meanwhile.
const GAP: u64 = 1 << 32;

/// Undecided local changes. Each call has a position.
pub(super) struct Progress {
    last: u64,
    /// The number of steps each position waits for: a decision, the disk, or both.
    open: BTreeMap<u64, u8>,
    /// Positions of changes that other nodes have yet to adopt.
    unspread: BTreeSet<u64>,
    /// Positions of the changes proposed to the group, in order, with their sizes and definitions.
    proposed: VecDeque<(u64, usize, Vec<Key>)>,
    undecided_bytes: usize,
    /// How many changes the group has decided on.
    decisions: u64,
    /// Definitions with a pending local change.
    changing: HashMap<Key, Changing>,
    /// The definition that is being adopted.
    adopting: Option<Key>,
    waiters: Vec<(Stage, MetaPos, Arc<dyn MetaWaiter>)>,
    /// The broker stops, and nothing more will be decided.
    has_ended: bool,
}

/// How far a change has come.
#[derive(Clone, Copy)]
pub(super) enum Stage {
    /// It is decided, and stored here. That is enough for this node to catch up.
    Stored,
    /// The other nodes have adopted it, too. Replies to clients wait for that.
    Spread,
}

/// A waiter, and the position that its stage has reached.
pub(super) type Reached = (Arc<dyn MetaWaiter>, MetaPos);

struct Changing {
    /// The position of the last change.
    last: u64,
    /// Another node has changed it, too: it must be adopted when this is decided.
    needs_adoption: bool,
    /// What has its name now was created by another node after the last change.
    is_overtaken: bool,
}

impl Progress {
    /// Creates a tracker whose positions follow `position`.
    pub(super) fn after(position: MetaPos) -> Self {
        Self {
            last: position.0 + GAP,
            open: BTreeMap::new(),
            unspread: BTreeSet::new(),
            proposed: VecDeque::new(),
            undecided_bytes: 0,
            decisions: 0,
            changing: HashMap::new(),
            adopting: None,
            waiters: Vec::new(),
            has_ended: false,
        }
    }

    pub(super) fn last(&self) -> MetaPos {
        MetaPos(self.last)
    }

    /// Everything up to here has reached a stage.
    pub(super) fn reached(&self, stage: Stage) -> MetaPos {
        let stored = self.open.first_key_value().map_or(self.last, |(first, _)| first - 1);
        let unspread = self.unspread.first().filter(|_| matches!(stage, Stage::Spread));
        MetaPos(unspread.map_or(stored, |first| stored.min(first - 1)))
    }

    /// Whether other nodes have yet to adopt the change of a position.
    pub(super) fn is_unspread(&self, position: u64) -> bool {
        self.unspread.contains(&position)
    }

    pub(super) fn undecided_bytes(&self) -> usize {
        self.undecided_bytes
    }

    /// The next position.
    pub(super) fn begin(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Adds a step that must complete before a position is decided.
    pub(super) fn open(&mut self, position: u64) {
        *self.open.entry(position).or_default() += 1;
    }

    /// Records a proposed change to these definitions.
    pub(super) fn propose(&mut self, position: u64, keys: impl Iterator<Item = Key>, bytes: usize) {
        let keys: Vec<_> = keys.collect();
        for key in keys.iter().cloned() {
            self.unspread.insert(position);
            let was_disturbed = self.changing.get(&key).is_some_and(|before| before.needs_adoption);
            // An adoption in progress may overwrite the change.
            let needs_adoption =
                was_disturbed || self.adopting.as_ref() == Some(&key) || changes_early(key.0);
            self.changing.insert(key, Changing { last: position, needs_adoption, is_overtaken: false });
        }
        self.proposed.push_back((position, bytes, keys));
        self.undecided_bytes += bytes;
        self.open(position);
    }

    /// Records a proposed change that this node adopts like any other's, and returns its position.
    pub(super) fn propose_unapplied(&mut self, bytes: usize) -> u64 {
        let position = self.begin();
        self.propose(position, std::iter::empty(), bytes);
        self.unspread.insert(position);
        position
    }

    /// Whether the next local change to be decided has changed nothing here yet.
    pub(super) fn is_next_unapplied(&self) -> bool {
        self.proposed.front().is_some_and(|(_, _, keys)| keys.is_empty())
    }

    /// The position before the first undecided change. It is reached without a majority.
    pub(super) fn before_undecided(&self) -> u64 {
        self.proposed.front().map_or(self.last, |(position, ..)| position - 1)
    }

    /// Records the decision on the next local change. `made` lists the definitions it targeted, and whether each turned
    /// out as proposed; `besides` lists others that changed as a result. Returns its position and the definitions to
    /// adopt.
    pub(super) fn decide(&mut self, made: Vec<(Key, bool)>, besides: Vec<Key>) -> (Option<u64>, Vec<Key>) {
        let Some((position, bytes, keys)) = self.proposed.pop_front() else { return (None, besides) };
        self.undecided_bytes -= bytes;
        self.decisions += 1;
        let mut adopted = self.changed_by_others(besides);
        for (key, is_as_made) in made {
            let Some(changing) = self.changing.get_mut(&key) else { continue };
            changing.needs_adoption |= !is_as_made;
        }
        // These include definitions whose changes were withdrawn.
        for key in keys {
            if self.changing.get(&key).is_some_and(|changing| changing.last == position) {
                let needs_adoption =
                    self.changing.remove(&key).is_some_and(|changing| changing.needs_adoption);
                adopted.extend(needs_adoption.then_some(key));
            }
        }
        (Some(position), adopted)
    }

    /// Records that local changes are decided up to this number, counted from 1. Their results are unknown, so every
    /// definition they targeted must be adopted. Returns their positions and those definitions.
    pub(super) fn decide_through(&mut self, number: u64) -> (Vec<u64>, Vec<Key>) {
        let mut positions = Vec::new();
        while self.decisions < number
            && let Some((position, bytes, _)) = self.proposed.pop_front()
        {
            self.undecided_bytes -= bytes;
            self.decisions += 1;
            positions.push(position);
        }
        let last = positions.last().copied().unwrap_or(0);
        let decided = self.changing.extract_if(|_, changing| changing.last <= last).map(|(key, _)| key);
        (positions, decided.collect())
    }

    /// Abandons undecided local changes, because the broker stops. Returns the definitions that they changed.
    pub(super) fn give_up(&mut self) -> Vec<Key> {
        self.has_ended = true;
        self.changing.drain().map(|(key, _)| key).collect()
    }

    /// Whether [`Self::give_up`] was called.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns the given definitions that can be adopted now. The rest are adopted once local changes are decided.
    pub(super) fn changed_by_others(&mut self, mut keys: Vec<Key>) -> Vec<Key> {
        keys.retain(|key| match self.changing.get_mut(key) {
            Some(changing) => {
                changing.needs_adoption = true;
                false
            }
            None => true,
        });
        keys
    }

    /// Records that definitions were deleted, and then that other nodes have created some.
    pub(super) fn note_overtaking(&mut self, deleted: impl Iterator<Item = Key>, created: Vec<Key>) {
        let all = deleted.map(|key| (key, false)).chain(created.into_iter().map(|key| (key, true)));
        for (key, is_overtaken) in all {
            if let Some(changing) = self.changing.get_mut(&key) {
                changing.is_overtaken = is_overtaken;
                changing.needs_adoption |= is_overtaken;
            }
        }
    }

    /// The definitions of the next local change that other nodes have created since it was made.
    pub(super) fn overtaken(&self) -> Vec<Key> {
        let keys = self.proposed.front().into_iter().flat_map(|(_, _, keys)| keys);
        keys.filter(|key| self.is_overtaken(key)).cloned().collect()
    }

    fn is_overtaken(&self, key: &Key) -> bool {
        self.changing.get(key).is_some_and(|changing| changing.is_overtaken)
    }

    /// Withdraws those deletions among local changes that would hit something newer than they meant. A queue of that
    /// name may have confirmed messages.
    pub(super) fn withdraw_overtaken(&self, changes: &mut [Bytes]) {
        for change in changes {
            let Some(mut ops) = ops::decode(change) else { continue };
            let is_late = |op: &mut MetaOp| match op {
                MetaOp::Delete { table, key } => self.is_overtaken(&(*table, key.clone())),
                MetaOp::Put { .. } => false,
            };
            if ops.extract_if(.., is_late).count() > 0 {
                *change = ops::encode(&ops).into();
            }
        }
    }

    /// Whether a definition has a pending local change.
    pub(super) fn is_changing(&self, key: &Key) -> bool {
        self.changing.contains_key(key)
    }

    /// Returns whether a definition can still be adopted.
    pub(super) fn begin_adopting(&mut self, key: &Key) -> bool {
        if let Some(changing) = self.changing.get_mut(key) {
            changing.needs_adoption = true;
            return false;
        }
        self.adopting = Some(key.clone());
        true
    }

    pub(super) fn end_adopting(&mut self) {
        self.adopting = None;
    }

    /// Completes one step of each position. Returns the waiters that this releases.
    pub(super) fn finish(&mut self, positions: &[u64]) -> Vec<Reached> {
        for position in positions {
            if let Some(parts) = self.open.get_mut(position) {
                *parts -= 1;
                if *parts == 0 {
                    self.open.remove(position);
                }
            }
        }
        self.release()
    }

    /// Records that the other nodes have adopted the changes of these positions. Returns as [`Self::finish`].
    pub(super) fn spread(&mut self, positions: &[u64]) -> Vec<Reached> {
        positions.iter().for_each(|position| _ = self.unspread.remove(position));
        self.release()
    }

    fn release(&mut self) -> Vec<Reached> {
        let reached = [Stage::Stored, Stage::Spread].map(|stage| self.reached(stage));
        let released =
            self.waiters.extract_if(.., |(stage, position, _)| *position <= reached[*stage as usize]);
        released.map(|(stage, _, waiter)| (waiter, reached[stage as usize])).collect()
    }

    /// Registers a waiter for a position. Returns the waiter if the position has reached the stage already.
    pub(super) fn wait(
        &mut self,
        stage: Stage,
        position: MetaPos,
        waiter: Arc<dyn MetaWaiter>,
    ) -> Option<Reached> {
        let reached = self.reached(stage);
        if reached >= position {
            return Some((waiter, reached));
        }
        self.waiters.push((stage, position, waiter));
        None
    }
}

#[cfg(test)]
mod tests {
    use posthouse_storage::meta::MetaTable;

    use super::*;

    fn key(name: &str) -> Key {
        (MetaTable::Queues, name.as_bytes().to_vec())
    }

    fn propose(progress: &mut Progress, name: &str) -> u64 {
        let position = progress.begin();
        progress.propose(position, std::iter::once(key(name)), 10);
        position
    }

    #[test]
    fn position_is_decided_with_all_before_it() {
        let mut progress = Progress::after(MetaPos(7));
        let (first, second) = (propose(&mut progress, "a"), propose(&mut progress, "b"));
        progress.open(first);
        let nothing = progress.reached(Stage::Stored);
        assert_eq!(progress.decide(vec![(key("a"), true)], Vec::new()), (Some(first), Vec::new()));
        progress.finish(&[first]);
        assert_eq!(progress.decide(vec![(key("b"), true)], Vec::new()), (Some(second), Vec::new()));
        progress.finish(&[second]);
        assert_eq!(progress.reached(Stage::Stored), nothing, "the first one is not on the disk");
        progress.finish(&[first]);
        assert_eq!((progress.reached(Stage::Stored), progress.undecided_bytes()), (MetaPos(second), 0));
    }

    #[test]
    fn replies_wait_for_other_nodes_and_catching_up_does_not() {
        let mut progress = Progress::after(MetaPos(7));
        let (change, empty) = (propose(&mut progress, "a"), progress.begin());
        progress.propose(empty, std::iter::empty(), 1);
        progress.finish(&[change, empty]);
        let reached =
            |progress: &Progress| [Stage::Stored, Stage::Spread].map(|stage| progress.reached(stage).0);
        assert_eq!(reached(&progress), [empty, change - 1]);
        progress.spread(&[change]);
        assert_eq!(reached(&progress), [empty, empty]);
    }

    #[test]
    fn snapshot_decides_changes_without_their_results() {
        let mut progress = Progress::after(MetaPos(7));
        let positions =
            [propose(&mut progress, "a"), propose(&mut progress, "b"), propose(&mut progress, "a")];
        assert_eq!(progress.decide_through(0), (Vec::new(), Vec::new()));
        assert_eq!(progress.decide_through(2), (positions[..2].to_vec(), vec![key("b")]));
        assert_eq!(progress.give_up(), [key("a")]);
    }

    #[test]
    fn definition_is_adopted_after_the_last_own_change_if_others_changed_it() {
        let mut progress = Progress::after(MetaPos(7));
        propose(&mut progress, "a");
        propose(&mut progress, "a");
        assert_eq!(progress.changed_by_others(vec![key("a"), key("b")]), [key("b")]);
        assert!(!progress.begin_adopting(&key("a")));
        assert_eq!(progress.decide(vec![(key("a"), true)], Vec::new()).1, []);
        assert_eq!(progress.decide(vec![(key("a"), true)], Vec::new()).1, [key("a")]);
        assert!(progress.begin_adopting(&key("a")));
        propose(&mut progress, "a");
        progress.end_adopting();
        assert_eq!(
            progress.decide(vec![(key("a"), true)], Vec::new()).1,
            [key("a")],
            "it may be overwritten"
        );
        propose(&mut progress, "a");
        assert_eq!(progress.decide(vec![(key("a"), false)], Vec::new()).1, [key("a")], "others were first");
    }

    #[test]
    fn deletion_of_what_another_node_has_created_since_is_withdrawn() {
        let (table, mut progress) = (MetaTable::Queues, Progress::after(MetaPos(0)));
        let key = |name: &str| (table, name.as_bytes().to_vec());
        let delete = |name: &str| MetaOp::Delete { table, key: name.into() };
        let put = MetaOp::Put { table, key: b"both".into(), value: Vec::new() };
        let made = [vec![delete("again"), delete("gone")], vec![put.clone(), delete("both")]];
        for keys in [vec![key("again"), key("gone")], vec![key("both")]] {
            let position = progress.begin();
            progress.propose(position, keys.into_iter(), 0);
        }
        progress.note_overtaking([key("again")].into_iter(), vec![key("again"), key("gone"), key("both")]);
        progress.note_overtaking([key("gone")].into_iter(), Vec::new());
        assert_eq!(progress.changed_by_others(vec![key("again")]), []);

        let mut changes = made.map(|ops| Bytes::from(ops::encode(&ops)));
        progress.withdraw_overtaken(&mut changes);
        assert_eq!(changes.map(|change| ops::decode(&change).unwrap()), [vec![delete("gone")], vec![put]]);
        assert_eq!(progress.overtaken(), [key("again")]);
        let (_, adopted) = progress.decide(vec![(key("gone"), true)], Vec::new());
        assert_eq!(adopted, [key("again"), key("gone")], "another node has changed both");
        assert!(!progress.is_changing(&key("again")));
    }
}
