//! The groups of single active consumers at the streams that this node leads.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_model::ids::QueueId;
use posthouse_model::sync::Mutex;
use posthouse_stream::group::{Group, Turn};
use posthouse_vhosts::connection::waker::ConsumerWaker;

/// A stream, and the name of a group.
type Key = (QueueId, Box<str>);

/// The groups that have members.
#[derive(Default, Debug)]
pub(super) struct Groups(Mutex<BTreeMap<Key, Group<ConsumerWaker>>>);

/// A subscription's place in its group, which it leaves when this is dropped.
#[derive(Debug)]
pub(super) struct Member {
    groups: Arc<Groups>,
    key: Key,
    id: u64,
}

impl Groups {
    /// Adds a member, who is woken when its turn may have changed. Returns none if the others disagree about the
    /// stream's number in a super stream.
    pub(super) fn join(
        self: &Arc<Self>,
        key: Key,
        partition: Option<u64>,
        (id, waker): (u64, ConsumerWaker),
    ) -> Option<Member> {
        let has_joined = self
            .0
            .lock()
            .entry(key.clone())
            .or_insert_with(|| Group::new(partition))
            .join(id, waker, partition);
        let member = has_joined.then(|| Member { groups: self.clone(), key, id })?;
        member.change(|_| ());
        Some(member)
    }
}

impl Member {
    /// See [`Group::turn_of`].
    pub(super) fn turn(&self) -> Turn {
        self.groups.0.lock().get_mut(&self.key).map_or(Turn::Wait, |group| group.turn_of(self.id))
    }

    /// Ends its turn.
    pub(super) fn release(&self) {
        self.change(|group| group.release(self.id));
    }

    /// Changes the group, and wakes the member who must act then.
    fn change(&self, change: impl FnOnce(&mut Group<ConsumerWaker>)) {
        let mut groups = self.groups.0.lock();
        let Some(group) = groups.get_mut(&self.key) else { return };
        change(group);
        let next = group.to_notify().cloned();
        if group.is_empty() {
            groups.remove(&self.key);
        }
        drop(groups);
        next.inspect(|next| next.wake());
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.change(|group| group.leave(self.id));
    }
}
