//! Finds the objects that the original has uploaded since a backup, and attaches them to the restored streams.
//!
//! Several objects can begin at one offset. An upload that was repeated has the same messages, so the longest chain of
//! adjacent objects is taken. But a stream that has lost messages uses their offsets again, and its two histories must
//! not be mixed: only orphans of the same hold follow an orphan, and [`Continuation`] compares the times of arrival.

use std::collections::{BTreeMap, HashMap};

use posthouse_backup::Repository;
use posthouse_backup::manifest::Manifest;
use posthouse_backup::tiered::{Handle, Name, Tier};
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::queue_record::QueueRecord;
use posthouse_model::support::sort::ColdSort;
use posthouse_queue::durable::DurableQueue;
use posthouse_queue::stream::tier::{Continuation, Misfit};
use posthouse_storage::engine::Amendments;
use posthouse_storage::keys::Keyring;
use posthouse_storage::segment::Location;
use posthouse_tiering::object_of_note;

use super::commits::{Copied, noting};
use super::plan::Target;
use super::{RestoreOptions, Result};
use crate::backup::losses::{named_stream, unknown_stream};
use crate::losses::Loss;

const WHAT: &str = "tiered messages";

/// What a restore has done with the objects that are newer than its backup.
#[derive(Debug, Default)]
pub struct Attached {
    /// The objects that streams have gained.
    pub objects: Vec<Handle>,
    /// How many messages that has added.
    pub messages: u64,
    /// The messages that the store has and the restored broker lacks.
    pub left: Vec<Loss>,
}

impl Attached {
    /// Returns a warning for each stream whose messages are left out.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let left = self.left.iter().filter(|loss| !loss.is_nothing());
        left.map(|Loss { count, what, of }| format!("leaving out {what} ({}) of {of}", count.unwrap_or(0)))
    }
}

/// The objects in the folder of the original.
pub(super) struct LaterObjects {
    tier: Tier,
    owner: u64,
    /// By the id of their stream, and then in the order of their first offsets.
    by_stream: BTreeMap<u64, Vec<Name>>,
    /// See [`Tier::orphans`].
    orphans: BTreeMap<u64, usize>,
    keys: Option<Keyring>,
    is_encrypted: bool,
    options: RestoreOptions,
}

impl LaterObjects {
    /// Lists the objects. A restore that attaches none does not depend on that, and gets none if the listing fails.
    pub(super) fn list(
        repository: &Repository,
        manifest: &Manifest,
        keys: Option<Keyring>,
        options: RestoreOptions,
    ) -> Result<Option<Self>> {
        let list = || -> Result<Self> {
            if !repository.knows_tier_of(manifest) {
                return Err("--attach-tiered needs a configuration with the original's tiering.to".into());
            }
            let (tier, owner) = (repository.tier_of(manifest)?, u64::from_str_radix(&manifest.broker, 16)?);
            let mut by_stream = BTreeMap::<_, Vec<_>>::new();
            tier.each_object(owner, &mut |name, _| by_stream.entry(name.stream).or_default().push(name))?;
            by_stream.values_mut().for_each(|names| names.cold_sort_by_key(|name| name.first));
            let (orphans, is_encrypted) = (tier.orphans()?, manifest.key.is_some());
            Ok(Self { tier, owner, by_stream, orphans, keys, is_encrypted, options })
        };
        if options.attaches_tiered { list().map(Some) } else { Ok(list().ok()) }
    }

    /// Adds the notes of the objects to the amendments if the options ask for that, and counts what is left.
    pub(super) fn attach(
        &self,
        copied: &Copied<'_>,
        amendments: &mut Amendments,
        warnings: &mut Vec<String>,
    ) -> Result<Attached> {
        let (mut attached, mut users, empty) =
            (Attached::default(), HashMap::<_, u32>::new(), DurableQueue::default());
        let streams = copied.plan.streams.iter();
        let streams: Vec<_> = streams.map(|target| (target, newest_object(copied, target.id))).collect();
        for id in streams.iter().flat_map(|(target, newest)| self.ids_of(target, *newest)) {
            *users.entry(id).or_default() += 1;
        }
        for (target, newest) in streams {
            let Some((definition, setup)) = &target.defined else { continue };
            let ids = self.ids_of(target, newest);
            let mut names: Vec<_> =
                ids.iter().filter_map(|id| self.by_stream.get(id)).flatten().copied().collect();
            names.cold_sort_by_key(|name| name.first);
            let state = copied.notes.stream(target.id).unwrap_or(&empty);
            let mut stream = Continuation::of(state, setup.settings().initial_offset);
            let mut end = state.next_seq().max(stream.end());
            let reason = if offsets_from(end, &names) == 0 {
                continue;
            } else if ids.iter().any(|id| users[id] > 1) {
                "release 0.4 has named the objects of two streams alike"
            } else if self.options.attaches_tiered {
                // Retention may have removed the first objects, which leaves no gap in a stream that is empty.
                let oldest = names.iter().find(|name| name.end > end).map(|name| name.first);
                let floor = oldest.filter(|first| state.live() == 0 && *first > end);
                floor.into_iter().for_each(|floor| stream.skip_to(floor));
                let objects = self.follow(&mut stream, &names, newest, warnings)?;
                if !objects.is_empty() && stream.end() > end {
                    let removal = |floor: Seq| (target.id, QueueRecord::Removed(vec![(0, floor - 1)].into()));
                    amendments.records.extend(floor.map(removal));
                    attached.objects.extend(objects);
                    attached.messages += stream.end() - floor.unwrap_or(end);
                    end = stream.end();
                    amend(amendments, target.id, stream);
                }
                "their objects do not continue the stream"
            } else {
                "newer than the backup, see --attach-tiered"
            };
            let of = format!("{}: {reason}", named_stream(definition));
            attached.left.push(Loss::new(offsets_from(end, &names), WHAT, of));
        }
        for (id, names) in self.by_stream.iter().filter(|(id, _)| !users.contains_key(*id)) {
            let of = format!("{}: the backup has no such stream", unknown_stream(self.owner, *id));
            attached.left.push(Loss::new(offsets_from(0, names), WHAT, of));
        }
        Ok(attached)
    }

    /// Returns the ids that a stream may have in the [names](Name::stream) of its later objects.
    fn ids_of(&self, target: &Target, newest: Option<Name>) -> Vec<u64> {
        let used = newest.filter(|name| name.owner == self.owner).map(|name| name.stream);
        let mut ids: Vec<_> = target.lasting_id.map(|id| id.0).into_iter().chain(used).collect();
        ids.dedup();
        ids
    }

    /// Adds objects to a stream, whose newest object is `last`, for as long as one fits.
    fn follow(
        &self,
        stream: &mut Continuation<'_, Location>,
        names: &[Name],
        mut last: Option<Name>,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<Handle>> {
        // The offset that the longest chain from each object reaches.
        let mut reach = HashMap::<u64, Seq>::new();
        for name in names.iter().rev() {
            let next = self.successors(names, Some(*name), (name.end, name.end));
            let furthest = next.iter().filter_map(|next| reach.get(&next.id).copied()).max();
            reach.insert(name.id, furthest.unwrap_or(name.end));
        }
        let mut added = Vec::new();
        'chain: loop {
            let (mut choices, mut failure) =
                (self.successors(names, last, stream.next_start().into_inner()), None);
            // An orphan wins a tie, because the other object may reach as far only through orphans that do not fit.
            choices.cold_sort_by_key(|name| (reach[&name.id], self.orphans.contains_key(&name.id)));
            for name in choices.into_iter().rev() {
                match self.add(stream, name) {
                    Ok(Some(handle)) => {
                        added.push(handle);
                        last = Some(name);
                        continue 'chain;
                    }
                    Ok(None) => {}
                    Err(problem) => failure = Some(problem),
                }
            }
            match failure {
                Some(problem) if !self.options.partial => {
                    return Err(format!("{problem}; --partial attaches the objects before it").into());
                }
                _ => warnings.extend(failure.map(|problem| problem.to_string())),
            }
            return Ok(added);
        }
    }

    /// Returns the objects that may follow `last`, begin within `from..=to`, and end later.
    fn successors(&self, names: &[Name], last: Option<Name>, (from, to): (Seq, Seq)) -> Vec<Name> {
        let hold = last.and_then(|last| self.orphans.get(&last.id));
        let later = names[names.partition_point(|name| name.first < from)..].iter().copied();
        let adjacent = later.take_while(|name| name.first <= to).filter(|name| name.end > to);
        adjacent.filter(|name| hold.is_none() || hold == self.orphans.get(&name.id)).collect()
    }

    /// Reads an object and adds it to a stream. Returns none if the object belongs to another history.
    fn add(&self, stream: &mut Continuation<'_, Location>, name: Name) -> Result<Option<Handle>> {
        let (handle, units) = self.tier.read_whole(name, self.keys.as_ref())?;
        // Otherwise anyone who can write to the store could add messages to an encrypted broker.
        if self.is_encrypted && handle.key.is_none() {
            return Err(format!("{} is not encrypted, unlike the backup", self.tier.place(name)).into());
        }
        match stream.add(name.first..name.end, &handle.encode(), units, self.orphans.contains_key(&name.id)) {
            Ok(()) => Ok(Some(handle)),
            Err(Misfit::OtherHistory) => Ok(None),
            Err(Misfit::Malformed) => {
                Err(format!("{} is incomplete, or of a newer version", self.tier.place(name)).into())
            }
        }
    }
}

fn newest_object(copied: &Copied<'_>, stream: QueueId) -> Option<Name> {
    let objects = copied.notes.of(stream).filter_map(|(key, value)| object_of_note(0, key, value));
    objects.last().map(|object| object.name)
}

fn amend(amendments: &mut Amendments, id: QueueId, stream: Continuation<'_, Location>) {
    let amended = amendments.records.iter().filter_map(|(queue, record)| match record {
        QueueRecord::Note { key, .. } if *queue == id => Some(&key[..]),
        _ => None,
    });
    let notes = stream.finish(&Vec::from_iter(amended));
    amendments.records.extend(notes.into_iter().map(|note| (id, noting(note))));
}

/// Counts the offsets from `next` on that these objects cover. They are ordered by their first offsets.
fn offsets_from(mut next: Seq, names: &[Name]) -> u64 {
    let mut count = 0;
    for name in names {
        count += name.end.saturating_sub(next.max(name.first));
        next = next.max(name.end);
    }
    count
}
