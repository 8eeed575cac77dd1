//! Fetches new images of the nodes that have no feed any more, or must give other replication groups. The last copy
//! stays whole until they have caught up.

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use posthouse_admin::backup::feeds::protocol::{Answer, Description, Step, kind_of};
use posthouse_backup::manifest::{Kind, NodeImage};
use posthouse_storage::engine::{Part, RestoreError, Slot};
use posthouse_vhosts::clock::now_ms;

use crate::primary::{Answered, unexpected};
use crate::standing::{Copy, Frozen, Source, present};
use crate::{Site, Trouble, check_room};

/// How often nodes that are not being read get a sign of life.
const HOLD_PERIOD: Duration = Duration::from_secs(3);

/// Fetches the images that are new in a copy.
pub(crate) fn fetch(site: &mut Site, copy: &Copy) -> Result<(), Trouble> {
    let as_of_ms = site.standing.as_of_ms();
    let new = copy.sources.iter().filter(|source| source.session == copy.number);
    if new.clone().next().is_none() {
        return Ok(());
    }
    let begin = |source: &Source| Step::Begin {
        groups: source.image.groups.iter().copied().collect(),
        as_of: site.primary.moment(&source.image.node, as_of_ms),
    };
    let begun = site.primary.ask_all(new.clone().map(|source| (source.feed(), begin(source))));
    let files = begun.into_iter().map(|answer| match answer?.0 {
        Answer::Begun(files) => Ok(files.into_iter().collect()),
        _ => Err(unexpected()),
    });
    let files: Vec<HashMap<Kind, u64>> = files.collect::<Result<_, _>>()?;
    let left =
        Cell::new(files.iter().flat_map(HashMap::values).fold(0, |sum: u64, it| sum.saturating_add(*it)));
    let nodes = new.clone().map(|source| &*source.image.node).collect::<Vec<_>>().join(", ");
    tracing::info!(nodes, bytes = left.get(), "the standby fetches new images");
    check_room(&site.mirror, site.disk_free_bytes, left.get())?;
    let held_at = Cell::new(Instant::now());
    let Site { primary, mirror, operator, .. } = site;
    operator.report_copying(left.get());
    for (source, files) in new.zip(&files) {
        let read = |kind: Kind, sink: &mut dyn FnMut(&[u8]) -> Result<(), RestoreError>| {
            let length = *files.get(&kind).ok_or_else(unexpected)?;
            primary.read(source.feed(), (kind, 0..length), &mut |piece| {
                left.set(left.get().saturating_sub(piece.len() as u64));
                operator.report_copying(left.get());
                if held_at.get().elapsed() > HOLD_PERIOD {
                    primary.ask_all(present(copy).map(|source| (source.feed(), Step::Describe)));
                    held_at.set(Instant::now());
                }
                sink(piece)
            })
        };
        let mut definitions = Vec::new();
        read(Kind::Definitions, &mut |piece| {
            definitions.extend_from_slice(piece);
            Ok(())
        })?;
        mirror.add_image(source.slot, &|part: Part, sink| read(kind_of(part), sink), &definitions)?;
    }
    Ok(())
}

fn described(answer: Answered) -> Result<Description, Trouble> {
    match answer?.0 {
        Answer::Described(description) => Ok(description),
        _ => Err(unexpected()),
    }
}

/// Says which node gives what.
pub(crate) fn plan(site: &Site) -> Result<Copy, Trouble> {
    let last = site.standing.copy.as_ref();
    let Description { broker, nodes, groups, .. } = described(site.primary.describe())?;
    let (number, earlier) = last.map_or((0, &[][..]), |last| (last.number + 1, &last.sources));
    let (number, mut slot) = (number.max(now_ms()), last.map_or(0, Copy::last_slot));
    let earlier = |node: &str| earlier.iter().find(|source| source.image.node == node);
    let feeds = nodes.iter().map(|node| (earlier(node).map_or(0, |source| source.session), &**node));
    let answers = site.primary.ask_all(feeds.map(|feed| (feed, Step::Describe)));
    let answers: Vec<_> = answers.into_iter().map(described).collect();
    // A standalone broker may have become a node of a cluster.
    let is_known = |id: &String| *id == broker || answers.iter().flatten().any(|node| node.store == *id);
    if last.is_some_and(|last| !is_known(&last.broker)) {
        return Err(Trouble::Passing(format!(
            "{} is not the broker that this standby has copied; posthouse ctl reset would delete that copy",
            site.primary.url()
        )));
    }
    let (mut shares, mut absent) = (Vec::new(), Vec::new());
    for (node, answer) in nodes.iter().zip(answers) {
        match (answer, earlier(node)) {
            (Ok(description), earlier) => {
                slot += 1;
                let new = source_of(site, (slot, number), &description)?;
                let fed = earlier.filter(|source| {
                    description.is_feeding && !source.is_absent && !site.scrubber.is_damaged(source)
                });
                shares.push(Share { new, fed, replicas: description.offer.replicas });
            }
            (Err(Trouble::OfNode(_)), Some(source)) => {
                let image = NodeImage { groups: Vec::new(), ..source.image.clone() };
                absent.push(Source { image, is_absent: true, ..source.clone() });
            }
            (Err(trouble), _) => return Err(trouble),
        }
    }
    let frozen = last.map(|last| freeze(last, &absent)).unwrap_or_default();
    for share in &mut shares {
        share
            .fed
            .take_if(|fed| frozen.iter().flat_map(|it| &it.sources).any(|source| source.slot == fed.slot));
    }
    for (&group, &majority) in &groups {
        let is_away = majority == 1 && shares.iter().all(|share| !share.replicas.contains(&group));
        if !(is_away && stays_with_absent(last, &mut absent, group)) {
            assign(&mut shares, group, majority)?;
        }
    }
    let sources = shares.into_iter().map(Share::into_source).chain(absent).collect();
    Ok(Copy { broker, number, groups: groups.into_keys().collect(), sources, frozen })
}

/// Leaves a group of one replica with its absent node, like that node's classic queues. Returns false if the copy would
/// then lose what it has of the group.
fn stays_with_absent(last: Option<&Copy>, absent: &mut [Source], group: u16) -> bool {
    let mut earlier = last.into_iter().flat_map(|last| &last.sources);
    let Some(giver) = earlier.find(|source| source.image.groups.contains(&group)) else {
        return !absent.is_empty();
    };
    let Some(source) = absent.iter_mut().find(|source| source.slot == giver.slot) else { return false };
    source.image.groups.push(group);
    true
}

/// Returns what must stay as it is while these sources are absent.
fn freeze(last: &Copy, absent: &[Source]) -> Vec<Frozen> {
    let is_absent = |node: &String| absent.iter().any(|source| source.image.node == *node);
    let nodes: Vec<_> = present(last).map(|source| source.image.node.clone()).filter(is_absent).collect();
    let all =
        [Frozen { nodes, sources: present(last).cloned().collect() }].into_iter().chain(last.frozen.clone());
    all.filter(|frozen| frozen.nodes.iter().any(is_absent)).collect()
}

/// A node that answers.
struct Share<'a> {
    /// What a new image of it would be.
    new: Source,
    /// The source that it still feeds.
    fed: Option<&'a Source>,
    replicas: BTreeSet<u16>,
}

impl Share<'_> {
    fn into_source(self) -> Source {
        let fits = |fed: &&Source| fed.image == self.new.image && fed.has_database == self.new.has_database;
        self.fed.filter(fits).cloned().unwrap_or(self.new)
    }
}

/// Gives a group to the node that feeds it, else to one that needs a new image anyway, else to the one with the
/// fewest groups to copy again.
fn assign(shares: &mut [Share<'_>], group: u16, majority: usize) -> Result<(), Trouble> {
    let replicas: Vec<_> = shares.iter_mut().filter(|share| share.replicas.contains(&group)).collect();
    let cost = |share: &&mut Share<'_>| {
        share
            .fed
            .map_or(1, |fed| if fed.image.groups.contains(&group) { 0 } else { 2 + fed.image.groups.len() })
    };
    let chosen =
        Some(replicas).filter(|all| all.len() >= majority).and_then(|all| all.into_iter().min_by_key(cost));
    let chosen =
        chosen.ok_or_else(|| Trouble::Passing(format!("replication group {group} has no majority")))?;
    chosen.new.image.groups.push(group);
    Ok(())
}

fn source_of(
    site: &Site,
    (slot, session): (Slot, u64),
    description: &Description,
) -> Result<Source, Trouble> {
    let Description { node, offer, .. } = description;
    let refusal = match site.is_encrypted {
        false => offer.is_encrypted.then_some("is encrypted: give the standby its keys in [encryption]"),
        true => {
            offer.has_database.then_some("has the database default, which an encrypted standby cannot take")
        }
    };
    if let Some(refusal) = refusal {
        return Err(Trouble::Passing(format!("node {node} {refusal}")));
    }
    let image = NodeImage { node: node.clone(), homes: offer.homes.clone(), ..NodeImage::default() };
    Ok(Source {
        slot,
        session,
        image,
        has_database: offer.has_database,
        position: 0,
        cutoff: None,
        as_of_ms: 0,
        is_absent: false,
    })
}
