//! A replica's end of all lanes to its group: the batches taken and, on the leader, the nodes awaiting answers.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_model::ids::QueueId;

use super::{Answers, Batch, Epoch, LaneError, Mark, Refused, Taken, WINDOW_BATCHES, Welcome};

/// A replica's end of all lanes to its group.
#[derive(Debug, Default)]
pub struct Receiver {
    taken: Taken,
    leading: Option<Leading>,
    /// The newest connection that was welcomed.
    newest: Epoch,
}

/// State that exists only on the leader.
#[derive(Debug)]
struct Leading {
    term: u32,
    nodes: BTreeMap<u64, Node>,
}

/// A node that was welcomed in this term.
#[derive(Debug)]
struct Node {
    boot: u32,
    epoch: Epoch,
    /// The last batch that was proposed.
    taken: u64,
    /// The last batch answered.
    answered: u64,
    /// Queues for which the node's publishers are throttled.
    pressed: BTreeSet<QueueId>,
    /// Changes to `pressed` not yet sent to the node.
    changed: Vec<(QueueId, bool)>,
}

/// The next batch in order. Its messages and its mark must be proposed in one entry, and in the order of
/// [`Receiver::take`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Turn {
    node: u64,
    boot: u32,
    number: u64,
}

impl Turn {
    /// The mark for the entry, when it is known which of the batch's messages do not enter all their queues.
    pub fn mark(self, refused: Refused) -> Mark {
        Mark { node: self.node, boot: self.boot, number: self.number, refused }
    }
}

impl Receiver {
    /// Creates a follower with this state.
    pub fn new(taken: Taken) -> Self {
        Self { taken, ..Self::default() }
    }

    /// The replicated state, for a checkpoint.
    pub fn taken(&self) -> &Taken {
        &self.taken
    }

    /// Applies an entry's mark, on every replica and in the order of the log.
    pub fn apply(&mut self, mark: &Mark) {
        self.taken.apply(mark);
    }

    /// Begins to lead. All entries of former terms must be applied, which is certain when the first one of this term
    /// is. Then every connected node must be [welcomed](Self::welcome), this one included.
    pub fn lead(&mut self, term: u32) {
        self.leading = Some(Leading { term, nodes: BTreeMap::new() });
    }

    /// Steps down: batches that were proposed and are not applied may be lost, and are sent to the next leader.
    pub fn follow(&mut self) {
        self.leading = None;
    }

    /// Greets a node on a new connection, which replaces its older one. `None` if this replica does not lead, or the
    /// node has been started again since.
    pub fn welcome(&mut self, node: u64, boot: u32) -> Option<Welcome> {
        let leading = self.leading.as_mut()?;
        let lane = self.taken.lane(node);
        let before = leading.nodes.get(&node);
        let newest = lane.map(|lane| lane.boot).max(before.map(|before| before.boot));
        if newest > Some(boot) {
            return None;
        }
        let lane = lane.filter(|lane| lane.boot == boot);
        let applied = lane.map_or(0, |lane| lane.last);
        let (taken, pressed) = match leading.nodes.remove(&node) {
            Some(before) if before.boot == boot => (before.taken, before.pressed),
            _ => (applied, BTreeSet::new()),
        };
        // A leader may have followed for a moment, and lead again in the same term.
        let before = if self.newest.term == leading.term { self.newest.connection } else { 0 };
        let epoch = Epoch { term: leading.term, connection: before + 1 };
        self.newest = epoch;
        let answers = Answers {
            epoch,
            after: applied.saturating_sub(WINDOW_BATCHES as u64),
            through: applied,
            refused: lane.map(|lane| lane.refused.iter().cloned().collect()).unwrap_or_default(),
            pressed: pressed.iter().map(|&queue| (queue, true)).collect(),
            is_last: false,
        };
        leading
            .nodes
            .insert(node, Node { boot, epoch, taken, answered: applied, pressed, changed: Vec::new() });
        Some(Welcome { epoch, taken, answers })
    }

    /// Takes a batch that came from a node. `None` if it came over an older connection: then it is dropped.
    ///
    /// # Errors
    /// The batch is out of order. The connection must be closed.
    pub fn take(&mut self, node: u64, batch: &Batch) -> Result<Option<Turn>, LaneError> {
        let from = self.leading.as_mut().and_then(|leading| leading.nodes.get_mut(&node));
        let Some(from) = from.filter(|from| from.epoch == batch.epoch) else {
            return Ok(None);
        };
        // Every batch before `oldest` was answered, although a group restored from an old replica may not know it.
        let expected = batch.oldest.max(from.taken + 1);
        if batch.number != expected {
            return Err(LaneError::OutOfOrder { expected, got: batch.number });
        }
        from.taken = batch.number;
        Ok(Some(Turn { node, boot: from.boot, number: batch.number }))
    }

    /// Throttles a node's publishers because a queue is too long.
    pub fn press(&mut self, node: u64, queue: QueueId) {
        let node = self.leading.as_mut().and_then(|leading| leading.nodes.get_mut(&node));
        if let Some(node) = node
            && node.pressed.insert(queue)
        {
            node.changed.push((queue, true));
        }
    }

    /// Resumes the publishers of a queue that has capacity again or was deleted.
    pub fn relieve(&mut self, queue: QueueId) {
        for node in self.leading.iter_mut().flat_map(|leading| leading.nodes.values_mut()) {
            if node.pressed.remove(&queue) {
                node.changed.push((queue, false));
            }
        }
    }

    /// Returns the answers due to each node since the last call, for applied entries and flow control changes.
    pub fn answers(&mut self) -> Vec<(u64, Answers)> {
        let Some(leading) = &mut self.leading else { return Vec::new() };
        let mut answers = Vec::new();
        for (&id, node) in &mut leading.nodes {
            let lane = self.taken.lane(id).filter(|lane| lane.boot == node.boot);
            let (after, through) = (node.answered, lane.map_or(0, |lane| lane.last));
            if after == through && node.changed.is_empty() {
                continue;
            }
            let refused = lane.iter().flat_map(|lane| &lane.refused).filter(|(number, _)| *number > after);
            let refused = refused.cloned().collect();
            let pressed = std::mem::take(&mut node.changed);
            node.answered = through;
            answers
                .push((id, Answers { epoch: node.epoch, after, through, refused, pressed, is_last: false }));
        }
        answers
    }

    /// Returns what tells each node that no further batch is taken. All that were taken must be answered.
    pub fn last_answers(&self) -> impl Iterator<Item = (u64, Answers)> {
        self.leading.iter().flat_map(|leading| &leading.nodes).map(|(&id, &Node { epoch, answered, .. })| {
            (id, Answers { epoch, after: answered, through: answered, is_last: true, ..Answers::default() })
        })
    }
}
