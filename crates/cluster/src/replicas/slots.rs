//! The slots of all groups on a node. A cluster can add groups, and never removes one.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use posthouse_model::lasting;
use posthouse_model::sync::RwLock;
use tokio::sync::watch;

use super::replica::Replica;
use super::slot::Slot;
use super::{AddedGroups, Context};
use crate::tasks::spawn;

#[derive(Default)]
pub(super) struct Slots(RwLock<State>);

#[derive(Default)]
struct State {
    by_group: BTreeMap<u16, Arc<Slot>>,
    /// The node is stopping, and adds no slots.
    has_ended: bool,
}

impl Slots {
    pub(super) fn get(&self, group: u16) -> Option<Arc<Slot>> {
        self.0.read().by_group.get(&group).cloned()
    }

    /// All slots, by group.
    pub(super) fn all(&self) -> Vec<Arc<Slot>> {
        self.0.read().by_group.values().cloned().collect()
    }

    pub(super) fn groups(&self) -> Vec<u16> {
        self.0.read().by_group.keys().copied().collect()
    }

    /// The replicas that run.
    pub(super) fn replicas(&self) -> impl Iterator<Item = Arc<Replica>> + use<> {
        self.all().into_iter().filter_map(|slot| slot.replica())
    }

    /// Adds slots for those of the groups that have none, and returns them to be started.
    pub(super) fn add(&self, context: &Arc<Context>, groups: impl Iterator<Item = u16>) -> Vec<Arc<Slot>> {
        let State { by_group, has_ended } = &mut *self.0.write();
        let missing = groups.filter(|group| !*has_ended && !by_group.contains_key(group));
        let new: Vec<_> = missing.map(|group| Slot::new(context, group)).collect();
        by_group.extend(new.iter().map(|slot| (slot.group, Arc::clone(slot))));
        new
    }

    /// Starts each group that the cluster adds.
    pub(super) async fn start_added(
        self: Arc<Self>,
        context: Arc<Context>,
        mut added: watch::Receiver<AddedGroups>,
    ) {
        loop {
            let groups = Vec::from_iter(added.borrow_and_update().keys().copied());
            for slot in self.add(&context, groups.into_iter()) {
                spawn(lasting::task("replicas", async move { slot.report(slot.start().await).await }));
            }
            if added.changed().await.is_err() {
                return;
            }
        }
    }

    /// Ends all replicas, and starts no others.
    pub(super) async fn end(&self) {
        self.0.write().has_ended = true;
        join_all(self.all().iter().map(|slot| slot.end())).await;
    }
}
