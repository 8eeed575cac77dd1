//! Applies committed changes and snapshots to the tables, and determines what the broker must adopt.

use std::collections::HashMap;
use std::sync::Weak;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use posthouse_cluster::shared::{Applied, Origin, Revise, State};
use posthouse_model::support::sort::ColdSort;
use posthouse_queue::topology::TopologyChange;
use posthouse_storage::meta::{MetaOp, MetaPos, MetaTable};
use posthouse_vhosts::definitions::records;
use tracing::error;

use super::conditions::Failed;
use super::occupancy::read_candidates;
use super::ops::{self, Key};
use super::progress::Stage;
use super::tables::{self, Tables};
use super::{Definitions, Storing, key_of};

impl Definitions {
    /// Applies a committed change. Returns its effects, the position it decides, and the definitions to adopt.
    fn apply(&self, origin: Origin, change: &[u8]) -> (Vec<MetaOp>, Option<u64>, Vec<Key>) {
        let Some(mut ops) = ops::decode(change) else {
            // Unexpected: nodes with the same protocol use the same format.
            error!(node = origin.node, "ignoring a definition change in an unknown format");
            return Default::default();
        };
        let (mut tables, mut done, mut made) = (self.tables.lock(), Vec::new(), HashMap::new());
        let (mut created, mut failed) = (Vec::new(), Failed::default());
        self.settle_groups(&tables, origin, &mut ops);
        for op in ops {
            if failed.check(&tables, &op) {
                continue;
            }
            let value = if let MetaOp::Put { value, .. } = &op { Some(value.clone()) } else { None };
            let key = key_of(op.clone());
            created.extend(tables.get(&key).is_none().then(|| key.clone()));
            if !failed.spares(&key) {
                done.append(&mut tables.apply(op));
            }
            // The last change of a definition counts.
            made.insert(key, value);
        }
        created.retain(|key| tables.get(key).is_some());
        self.succession.lock().note_changes(&done);
        self.count_switches(&done, false);
        let changed = done.iter().cloned().map(key_of);
        if (origin.node, origin.boot) != self.own {
            let windows = self.succession.lock().note_outdated(deleted(&done));
            let (changed, mut progress) = (changed.collect(), self.progress.lock());
            progress.note_overtaking(deleted(&done), with_kept_sources(&tables, created));
            done.extend(windows);
            return (done, None, progress.changed_by_others(changed));
        }
        let besides: Vec<_> = changed.filter(|key| !made.contains_key(key)).collect();
        if self.progress.lock().is_next_unapplied() {
            let (position, changed) =
                self.progress.lock().decide(Vec::new(), made.into_keys().chain(besides).collect());
            return (done, position, changed);
        }

        let made = made.into_iter().map(|(key, value)| {
            if value.is_none() {
                // This node has deleted it itself.
                tables.forget_superseded(&key, |_| true);
            }
            let is_as_made = tables.get(&key) == value.as_ref();
            (key, is_as_made)
        });
        let (made, mut progress) = (made.collect(), self.progress.lock());
        progress.note_overtaking(deleted(&done), failed.into_kept());
        // These could not be adopted while this node lacked what they belong to.
        let dependents: Vec<_> =
            progress.overtaken().iter().flat_map(|(table, key)| tables.dependents(*table, key)).collect();
        done.extend(self.succession.lock().note_outdated(progress.overtaken().into_iter()));
        let (position, mut changed) = progress.decide(made, besides);
        if !dependents.is_empty() {
            changed.extend(progress.changed_by_others(dependents));
            changed.cold_sort_by_key(|(table, _)| tables::depth(*table));
        }
        (done, position, changed)
    }

    /// Gives a claimed queue its group, and ceases to expect the queues that this node has proposed.
    fn settle_groups(&self, tables: &Tables, origin: Origin, ops: &mut Vec<MetaOp>) {
        let candidates = ops.first().and_then(read_candidates).inspect(|_| _ = ops.remove(0));
        for op in ops {
            let MetaOp::Put { table: MetaTable::Queues, key, value } = op else { continue };
            if (origin.node, origin.boot) == self.own {
                self.undecided.lock().queues.count(MetaTable::Queues, key, value, -1);
            }
            candidates.iter().for_each(|candidates| tables.occupancy().settle(candidates, value));
        }
    }

    /// Has the other nodes asked whether they have adopted the changes of these positions, which are in `entry`.
    fn spread(&self, mut positions: Vec<u64>, entry: u64, changed: &[Key]) {
        positions.retain(|&position| self.progress.lock().is_unspread(position));
        let Some((group, &last)) = self.group.get().zip(positions.last()) else { return };
        let definitions = self.itself.clone();
        let done = Box::new(move || {
            if let Some(definitions) = definitions.upgrade() {
                let reached = definitions.progress.lock().spread(&positions);
                definitions.notify(reached);
            }
        });
        if changed.iter().all(|(table, _)| *table != MetaTable::Exchanges) {
            return group.when_spread(entry, done);
        }
        // An exchange that this node has deleted in vain must be back before the client has its reply.
        let definitions = self.itself.clone();
        let adopt_here = move || {
            _ = definitions.upgrade().inspect(|it| it.when_adopted(Stage::Stored, MetaPos(last), done))
        };
        group.when_spread(entry, Box::new(adopt_here));
    }
}

/// Adds to new definitions the auto-delete exchanges that they are bound to. This node may have deleted those with what
/// it took for their last binding.
fn with_kept_sources(tables: &Tables, mut created: Vec<Key>) -> Vec<Key> {
    let is_auto_delete = |source: &Key| {
        let read = tables.get(source).and_then(|value| records::read_exchange(&source.1, value).ok());
        matches!(read, Some((_, TopologyChange::PutExchange(exchange))) if exchange.auto_delete)
    };
    let bindings = created.iter().filter(|(table, _)| *table == MetaTable::Bindings);
    let sources = bindings.filter_map(|(_, key)| tables::names::<6>(key));
    let sources = sources.map(|[vhost, source, ..]| (MetaTable::Exchanges, records::key(&[&vhost, &source])));
    let kept: Vec<_> = sources.filter(is_auto_delete).collect();
    created.extend(kept);
    created
}

/// The definitions that these changes delete.
fn deleted(ops: &[MetaOp]) -> impl Iterator<Item = Key> {
    ops.iter().filter(|op| matches!(op, MetaOp::Delete { .. })).cloned().map(key_of)
}

/// The replicated state machine for definitions.
pub(super) struct Replicated {
    definitions: Weak<Definitions>,
    /// Positions that were decided since the last [`State::stored_at`], and definitions that have changed.
    decided: Vec<u64>,
    changed: Vec<Key>,
}

impl Replicated {
    pub(super) fn new(definitions: Weak<Definitions>) -> Self {
        Self { definitions, decided: Vec::new(), changed: Vec::new() }
    }
}

impl State for Replicated {
    fn apply(&mut self, origin: Origin, change: Bytes) -> Vec<MetaOp> {
        let Some(definitions) = self.definitions.upgrade() else { return Vec::new() };
        let (done, decided, changed) = definitions.apply(origin, &change);
        self.decided.extend(decided);
        self.changed.extend(changed);
        done
    }

    fn stored_at(&mut self, position: MetaPos, entry: u64) {
        let (decided, changed) = (std::mem::take(&mut self.decided), std::mem::take(&mut self.changed));
        let Some(definitions) = self.definitions.upgrade() else { return };
        if !(decided.is_empty() && changed.is_empty()) {
            definitions.entry.store(entry, Ordering::Release);
        }
        definitions.succession.lock().note_applied(entry);
        definitions.spread(decided.clone(), entry, &changed);
        definitions.finish_when_stored(Storing {
            stored: position,
            positions: decided,
            changed,
            entry: Some(entry),
        });
    }

    fn reviser(&self) -> Revise {
        let definitions = self.definitions.clone();
        Box::new(move |changes| {
            if let Some(definitions) = definitions.upgrade() {
                definitions.progress.lock().withdraw_overtaken(changes);
            }
        })
    }

    fn copy(&self) -> Bytes {
        self.definitions
            .upgrade()
            .map_or_else(Bytes::new, |definitions| definitions.tables.lock().encode().into())
    }

    fn replace(&mut self, copy: Bytes, applied: &Applied) -> Option<Vec<MetaOp>> {
        let definitions = self.definitions.upgrade()?;
        let (new, mut tables) = (Tables::decode(&copy)?, definitions.tables.lock());
        let created = with_kept_sources(&new, tables.created_in(&new));
        let ops = tables.replace(new);
        definitions.count_switches(&ops, true);
        let mut adopted: Vec<_> = ops.iter().cloned().map(key_of).collect();
        // As in the log, nodes and groups come before their queues.
        adopted.cold_sort_by_key(|(table, key)| *table != MetaTable::System || !tables::is_about_nodes(key));
        // A copy does not show what was deleted and declared again. Deleting the rest can remove that here, too.
        adopted.extend(tables.routes());
        let mut succession = definitions.succession.lock();
        succession.note_snapshot();
        let windows = succession.note_outdated(tables.routes().chain(deleted(&ops)));
        succession.has_ended = tables.has_ids();
        drop(succession);
        let mut progress = definitions.progress.lock();
        progress.note_overtaking(deleted(&ops), created);
        let (decided, mut changed) =
            progress.decide_through(applied.last_of(definitions.own.0, definitions.own.1));
        // This node may have deleted a virtual host in vain, and then lacks everything in it.
        let vhosts = changed.iter().filter(|(table, _)| *table == MetaTable::Vhosts);
        let mut contents: Vec<_> = vhosts.flat_map(|(table, key)| tables.dependents(*table, key)).collect();
        for keys in [&mut changed, &mut contents] {
            keys.cold_sort_by_key(|(table, _)| tables::depth(*table));
        }
        adopted.extend(contents);
        self.decided.extend(decided);
        self.changed.extend(changed);
        self.changed.extend(progress.changed_by_others(adopted));
        Some([ops, windows].concat())
    }
}
