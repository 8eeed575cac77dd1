//! Fetches new images of all nodes. The last copy stays as it is until they have caught up.

use std::cell::Cell;
use std::collections::HashMap;

use posthouse_backup::manifest::{Kind, NodeImage};
use posthouse_node::backup::feeds::protocol::{Answer, Description, Step, kind_of};
use posthouse_node::clock::now_ms;
use posthouse_storage::engine::{Part, RestoreError};

use crate::primary::{Answered, unexpected};
use crate::standing::{Copy, Source};
use crate::{Site, Trouble, no_space};

/// Returns a copy that has images and nothing of their journals.
pub(crate) fn fetch(site: &mut Site) -> Result<Copy, Trouble> {
    let copy = plan(site)?;
    let (present, lag_ms) = (copy.sources.iter().filter(|source| !source.is_absent), site.standing.lag_ms());
    let begin =
        |source: &Source| Step::Begin { groups: source.image.groups.iter().copied().collect(), lag_ms };
    let begun = site.primary.ask_all(copy.session, present.clone().map(|it| (&*it.image.node, begin(it))));
    let files = begun.into_iter().map(|answer| match answer?.0 {
        Answer::Begun(files) => Ok(files.into_iter().collect()),
        _ => Err(unexpected()),
    });
    let files: Vec<HashMap<Kind, u64>> = files.collect::<Result<_, _>>()?;
    let left =
        Cell::new(files.iter().flat_map(HashMap::values).fold(0, |sum: u64, it| sum.saturating_add(*it)));
    tracing::info!(primary = site.primary.url(), bytes = left.get(), "the standby fetches new images");
    let room = Cell::new(site.mirror.free_space().map(|free| free.saturating_sub(site.disk_free_bytes)));
    let Site { primary, mirror, operator, .. } = site;
    operator.report_copying(left.get());
    for (source, files) in present.zip(&files) {
        let read = |kind: Kind, sink: &mut dyn FnMut(&[u8]) -> Result<(), RestoreError>| {
            let length = *files.get(&kind).ok_or_else(unexpected)?;
            room.set(room.get().map(|room| room.checked_sub(length).ok_or_else(no_space)).transpose()?);
            primary.read((copy.session, &source.image.node), (kind, 0..length), sink)?;
            left.set(left.get().saturating_sub(length));
            operator.report_copying(left.get());
            Ok(())
        };
        let mut definitions = Vec::new();
        read(Kind::Definitions, &mut |piece| {
            definitions.extend_from_slice(piece);
            Ok(())
        })?;
        mirror.add_image(source.slot, &|part: Part, sink| read(kind_of(part), sink), &definitions)?;
    }
    Ok(copy)
}

fn described(answer: Answered) -> Result<Description, Trouble> {
    match answer?.0 {
        Answer::Described(description) => Ok(description),
        _ => Err(unexpected()),
    }
}

/// Says which node gives what, as a backup does.
fn plan(site: &Site) -> Result<Copy, Trouble> {
    let last = site.standing.copy.as_ref();
    let session = now_ms().max(last.map_or(0, |last| last.session + 1));
    let Description { broker, nodes, groups, .. } =
        described(site.primary.ask(session, None, Step::Describe))?;
    if last.is_some_and(|last| last.broker != broker) {
        return Err(Trouble::Passing(format!(
            "{} is not the broker that this standby has copied: promote the standby, or empty it with posthouse ctl \
             reset",
            site.primary.url()
        )));
    }
    let earlier = last.map_or(&[][..], |last| &last.sources);
    let mut slot = earlier.iter().map(|source| source.slot).max().unwrap_or(0);
    let (mut present, mut absent) = (Vec::new(), Vec::new());
    let answers = site.primary.ask_all(session, nodes.iter().map(|node| (&**node, Step::Describe)));
    for (node, answer) in nodes.iter().zip(answers) {
        match (described(answer), earlier.iter().find(|source| source.image.node == *node)) {
            (Ok(description), _) => {
                slot += 1;
                present.push((source_of(site, slot, &description)?, description.offer.replicas));
            }
            (Err(Trouble::OfNode(_)), Some(source)) => {
                let image = NodeImage { groups: Vec::new(), ..source.image.clone() };
                absent.push(Source { image, is_absent: true, ..source.clone() });
            }
            (Err(trouble), _) => return Err(trouble),
        }
    }
    for (&group, &majority) in &groups {
        let mut replicas: Vec<_> =
            present.iter_mut().filter(|(_, replicas)| replicas.contains(&group)).collect();
        if replicas.len() < majority.max(1) {
            return Err(Trouble::Passing(format!("replication group {group} has no majority")));
        }
        replicas[0].0.image.groups.push(group);
    }
    let sources = present.into_iter().map(|(source, _)| source).chain(absent).collect();
    Ok(Copy { broker, session, groups: groups.into_keys().collect(), sources })
}

fn source_of(
    site: &Site,
    slot: u32,
    Description { node, offer, .. }: &Description,
) -> Result<Source, Trouble> {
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
    Ok(Source { slot, image, has_database: offer.has_database, position: 0, as_of_ms: 0, is_absent: false })
}
