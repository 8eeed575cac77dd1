//! Decides which of the single active consumers with one name reads a stream. There are no acknowledgements, so a
//! consumer keeps its turn until it has agreed to give it up.

/// The consumers of one name at one stream, in the order of their arrival.
#[derive(Debug)]
pub struct Group<M> {
    members: Vec<(u64, M)>,
    /// The stream's number in the super stream that the group shares; none if it shares none.
    partition: Option<u64>,
    /// The member whose turn has begun and not ended.
    holder: Option<u64>,
}

/// What a member is to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Turn {
    /// It waits.
    Wait,
    /// It reads.
    Read,
    /// It stops reading, and then [releases](Group::release) its turn.
    StepDown,
}

impl<M> Group<M> {
    /// Makes a group without members.
    pub fn new(partition: Option<u64>) -> Self {
        Self { members: Vec::new(), partition, holder: None }
    }

    /// Adds a member with an id of its own. Returns false, and does nothing, if it disagrees about the partition.
    pub fn join(&mut self, id: u64, member: M, partition: Option<u64>) -> bool {
        let agrees = partition == self.partition;
        self.members.extend(agrees.then_some((id, member)));
        agrees
    }

    /// Removes a member.
    pub fn leave(&mut self, id: u64) {
        self.release(id);
        self.members.retain(|(known, _)| *known != id);
    }

    /// Returns what a member is to do. Its turn begins with this call.
    pub fn turn_of(&mut self, id: u64) -> Turn {
        let is_due = self.due().is_some_and(|(due, _)| *due == id);
        if is_due {
            self.holder.get_or_insert(id);
        }
        match self.holder == Some(id) {
            true if is_due => Turn::Read,
            true => Turn::StepDown,
            false => Turn::Wait,
        }
    }

    /// Ends a member's turn, if it has it.
    pub fn release(&mut self, id: u64) {
        self.holder.take_if(|holder| *holder == id);
    }

    /// Returns the member that must ask for its [turn](Self::turn_of) after a change, if any.
    pub fn to_notify(&self) -> Option<&M> {
        let (due, member) = self.due()?;
        match self.holder {
            None => Some(member),
            Some(holder) if holder == *due => None,
            Some(holder) => self.members.iter().find(|(id, _)| *id == holder).map(|(_, member)| member),
        }
    }

    /// Whether it has no members.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    fn due(&self) -> Option<&(u64, M)> {
        self.members.get(self.partition.unwrap_or(0).checked_rem(self.members.len() as u64)? as usize)
    }
}
