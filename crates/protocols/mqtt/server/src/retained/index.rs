//! The topics that have a retained message, and a search whose cost follows what a filter matches.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::ops::{Bound, Deref};
use std::sync::Arc;

use crate::retained::Kept;

/// The levels of a topic by which it is found. Later ones are only compared.
const LEVELS_MAX: usize = 8;

/// About what a topic takes beside its name.
pub(super) const TOPIC_BYTES: usize = 64;

/// About what each level of a topic takes, once topics are found by their levels.
const LEVEL_BYTES: usize = 40;

/// Messages by topic.
#[derive(Debug, Default)]
pub(crate) struct Index {
    by_topic: BTreeMap<Box<str>, Kept>,
    /// Every topic once for each level but the first, by a hash of that level and its place. Made when a filter first
    /// names a level behind a wildcard: most brokers never see one.
    by_level: OnceCell<BTreeSet<(u64, Arc<str>)>>,
    hasher: RandomState,
    topic_bytes: usize,
}

impl Deref for Index {
    type Target = BTreeMap<Box<str>, Kept>;

    fn deref(&self) -> &Self::Target {
        &self.by_topic
    }
}

impl Index {
    /// Returns the message that it replaces.
    pub(super) fn insert(&mut self, topic: &str, message: Kept) -> Option<Kept> {
        let former = self.by_topic.insert(topic.into(), message);
        self.topic_bytes += if former.is_none() { topic.len() } else { 0 };
        if let (None, Some(by_level)) = (former, self.by_level.get_mut()) {
            by_level.extend(entries(&self.hasher, topic));
        }
        former
    }

    pub(super) fn remove(&mut self, topic: &str) -> Option<Kept> {
        if let Some(by_level) = self.by_level.get_mut() {
            entries(&self.hasher, topic).for_each(|entry| _ = by_level.remove(&entry));
        }
        self.by_topic.remove(topic).inspect(|_| self.topic_bytes -= topic.len())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let of_levels = self.by_level.get().map_or(0, |levels| levels.len() * LEVEL_BYTES + self.topic_bytes);
        self.by_topic.len() * TOPIC_BYTES + self.topic_bytes + of_levels
    }

    pub(super) fn retain(&mut self, mut stays: impl FnMut(&Kept) -> bool) {
        let gone = self.by_topic.iter().filter(|(_, kept)| !stays(kept)).map(|(topic, _)| topic.clone());
        gone.collect::<Vec<_>>().iter().for_each(|topic| _ = self.remove(topic));
    }

    /// Returns in order the topics behind `after` that a filter matches, and few others.
    pub(super) fn candidates<'a>(
        &'a self,
        filter: &str,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&'a str, &'a Kept)> {
        let literal = filter.split(['+', '#']).next().unwrap_or_default();
        let is_exact = literal.len() == filter.len();
        // `a/#` matches `a`, too.
        let begin = literal.strip_suffix('/').filter(|_| !is_exact).unwrap_or(literal);
        let levels = filter.split('/').enumerate().take(LEVELS_MAX).skip_while(|(_, level)| *level != "+");
        let named = levels.filter(|(_, level)| !matches!(*level, "+" | "#"));
        let named: Vec<u64> = named.map(|level| self.hasher.hash_one(level)).collect();
        let from = after.map_or(Bound::Included(begin), Bound::Excluded);
        let mut later = self.by_topic.range::<str, _>((from, Bound::Unbounded));
        let next = move || {
            let (mut topic, mut kept) = later.next()?;
            // A match has all of these levels, so it is not before the next topic that has any one of them.
            for &level in &named {
                let by_level = self.by_level.get_or_init(|| {
                    self.by_topic.keys().flat_map(|topic| entries(&self.hasher, topic)).collect()
                });
                let found = by_level.range((level, Arc::from(&**topic))..).next();
                let (_, found) = found.filter(|(of, _)| *of == level)?;
                later = self.by_topic.range::<str, _>((Bound::Included(&**found), Bound::Unbounded));
                (topic, kept) = later.next()?;
            }
            Some((&**topic, kept))
        };
        std::iter::from_fn(next)
            .take_while(move |(topic, _)| if is_exact { *topic == begin } else { topic.starts_with(begin) })
    }
}

fn entries(hasher: &RandomState, topic: &str) -> impl Iterator<Item = (u64, Arc<str>)> {
    let shared = Arc::<str>::from(topic);
    let levels = topic.split('/').enumerate().take(LEVELS_MAX).skip(1);
    levels.map(move |level| (hasher.hash_one(level), shared.clone()))
}

#[cfg(test)]
mod tests {
    use posthouse_mqtt::topic::matches;
    use proptest::prelude::*;

    use super::*;

    const KEPT: Kept = Kept { number: 0, payload_bytes: 1 };

    proptest! {
        #[test]
        fn candidates_include_every_match_while_topics_come_and_go(
            steps in prop::collection::vec(("[ab!]?(/[ab!]?){0,3}", any::<bool>(), "[ab+](/[ab+]){0,3}(/#)?"), 1..60),
        ) {
            let mut index = Index::default();
            for (topic, is_added, filter) in &steps {
                _ = if *is_added { index.insert(topic, KEPT) } else { index.remove(topic) };
                let is_match = |topic: &&str| matches(filter, topic);
                let all: Vec<_> = index.keys().map(|topic| &**topic).filter(is_match).collect();
                let found = |after| index.candidates(filter, after).map(|(topic, _)| topic).filter(is_match);
                prop_assert_eq!(&found(None).collect::<Vec<_>>(), &all);
                prop_assert!(found(all.first().copied()).eq(all.iter().copied().skip(1)));
            }
        }
    }

    #[test]
    fn filter_with_a_rare_level_visits_few_topics() {
        let mut index = Index::default();
        (0..5_000).for_each(|device| _ = index.insert(&format!("site{device}/d{device}/state"), KEPT));
        assert_eq!(index.candidates("+/d7/state", None).count(), 1);
        assert_eq!(index.candidates("+/+/config", None).count(), 0);
    }
}
