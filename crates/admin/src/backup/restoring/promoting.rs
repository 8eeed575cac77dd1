//! Makes a standby's directory that of a standalone broker, by the plan of a restore.

use std::collections::HashMap;

use posthouse_backup::manifest::NodeImage;
use posthouse_model::ids::QueueId;
use posthouse_model::queue_kind::QueueKind;
use posthouse_node::broker::restored;
use posthouse_storage::engine::{Appended, Mirror, Promotion, Slot, SourceDefinitions};
use posthouse_storage::meta::MetaTable;
use posthouse_vhosts::definitions::records;
use posthouse_vhosts::queue::role::QueueRole;
use posthouse_vhosts::store::put_identity;

use super::commits::{Copied, NodeTrace, places_of, torn_by};
use super::plan::Plan;
use super::{Restored, Result, count_messages};
use crate::actions::registry::skip_lost_ids;

/// A source of a mirror, and what it has of the primary.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// Its slot.
    pub slot: Slot,
    /// Its node and groups.
    pub image: &'a NodeImage,
    /// Its journal is wholly applied up to here.
    pub position: u64,
    /// Transactions that were decided up to here count.
    pub cutoff: Option<u64>,
    /// Whether the other sources were followed without it.
    pub is_absent: bool,
}

impl Source<'_> {
    fn trace(&self, mirror: &Mirror) -> Result<NodeTrace> {
        let own: Vec<_> = places_of(self.image).collect();
        Ok(NodeTrace {
            places: mirror
                .ids(self.slot)
                .filter(|(there, _)| own.contains(there))
                .map(|(_, here)| here)
                .collect(),
            trace: mirror.trace(self.slot, self.position)?,
            cutoff: self.cutoff,
            is_absent: self.is_absent,
        })
    }
}

/// Promotes a standby with these sources, of which the first has the definitions that count. Messages that the queues
/// have removed since the `earlier` sources return to them. If the primary `may_still_run`, the broker is paused as a
/// restored one is. It gets the `identity` under which the standby has held the objects of tiered streams.
///
/// # Errors
/// The definitions cannot be read, or the directory not written.
pub fn promote(
    mirror: Mirror,
    identity: u64,
    sources: &[Source<'_>],
    earlier: &[Source<'_>],
    may_still_run: bool,
) -> Result<Restored> {
    let found = sources.iter().map(|source| mirror.definitions(source.slot).map(|it| (it.entries, it.ids)));
    let (entries, given): (Vec<_>, Vec<_>) = found.collect::<Result<_>>()?;
    let images: Vec<_> = sources.iter().map(|source| source.image.clone()).collect();
    let plan = Plan::of(&images, &entries, Some((&given, mirror.next_queue_id())))?;
    let nodes = sources.iter().chain(earlier).map(|source| source.trace(&mirror)).collect::<Result<_>>()?;
    let absent = sources.iter().filter(|source| source.is_absent);
    let mut warnings = absent
        .map(|it| torn_by(&format!("the copy of node {} is older than the others", it.image.node)))
        .collect();
    let amendments =
        Copied { plan: &plan, notes: mirror.notes(), nodes, dir: mirror.path(), is_behind: may_still_run }
            .make_whole(&mut warnings)?;
    let Plan { mut definitions, ids, appended, queues, counted, .. } = plan;
    definitions.extend(may_still_run.then(|| skip_lost_ids(&definitions)));
    definitions.extend(may_still_run.then(|| restored::mark("standby")));
    definitions.push(put_identity(identity));
    let kept =
        ids.into_iter().flat_map(HashMap::into_values).chain(appended.iter().map(|it| it.to)).collect();
    let mut all = Vec::new();
    for Source { slot, image, .. } in earlier {
        all.extend(returning(image, mirror.definitions(*slot)?, (&images, &given))?);
    }
    all.extend(appended);
    let dir = mirror.path().to_owned();
    let written = mirror.promote(Promotion { definitions, kept, appended: all, amendments })?;
    Ok(Restored { queues, messages: count_messages(&dir, &written, &counted), warnings })
}

/// Pairs the queues of an earlier source with the same queues now. Nothing moves out of streams and of the broker's own
/// queues, whose old messages would do harm.
fn returning(
    earlier: &NodeImage,
    SourceDefinitions { entries, ids }: SourceDefinitions<'_>,
    (images, given): (&[NodeImage], &[HashMap<QueueId, QueueId>]),
) -> Result<Vec<Appended>> {
    let of_node = images.iter().position(|image| image.node == earlier.node);
    let mut places: HashMap<_, _> = ids.keys().map(|id| (*id, of_node)).collect();
    for (_, key, value) in entries.iter().filter(|(table, ..)| *table == MetaTable::Queues) {
        let (id, definition, setup) = records::read_queue(key, value)?;
        let place = match definition.group.map(|group| group.get()) {
            _ if setup.kind() == QueueKind::Stream || QueueRole::of(&definition.name).is_internal() => None,
            Some(group) if earlier.groups.contains(&group) => {
                images.iter().position(|it| it.groups.contains(&group))
            }
            Some(_) => None,
            None => of_node,
        };
        places.insert(id, place);
    }
    let pairs = ids.iter().filter_map(|(id, &from)| Some((from, *given[places[id]?].get(id)?)));
    let returning =
        |(from, to)| Appended { from, to, backlog: Box::new(|backlog, _| backlog), is_earlier: true };
    Ok(pairs.filter(|(from, to)| from != to).map(returning).collect())
}
