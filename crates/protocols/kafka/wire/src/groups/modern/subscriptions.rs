//! The topics that members subscribe to. Most members of a group have the same, so each list is kept once.

use std::collections::{BTreeMap, BTreeSet};

use super::{stored, unused_number};
use crate::ErrorCode;
use crate::groups::{MAX_MEMBER_BYTES, OVERHEAD_BYTES, Step};

/// The bytes that a name counts for beside its text. They also keep a list within [`crate::MAX_ELEMENTS`].
const NAME_OVERHEAD_BYTES: usize = 16;

/// Identifies a list in its group. The empty list has 0, and is not stored.
pub(super) type ListNumber = u16;

pub(super) static NO_TOPICS: BTreeSet<String> = BTreeSet::new();

/// The topics that a member has named, and those that its pattern matches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Subscription {
    pub(super) named: ListNumber,
    pub(super) matched: ListNumber,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TopicLists(pub(super) BTreeMap<ListNumber, BTreeSet<String>>);

impl TopicLists {
    pub(super) fn get(&self, number: ListNumber) -> &BTreeSet<String> {
        self.0.get(&number).unwrap_or(&NO_TOPICS)
    }

    pub(super) fn includes(&self, subscription: Subscription, topic: &str) -> bool {
        self.get(subscription.named).contains(topic) || self.get(subscription.matched).contains(topic)
    }

    /// The topics of all lists.
    pub(super) fn topics(&self) -> BTreeSet<&str> {
        self.0.values().flatten().map(String::as_str).collect()
    }

    /// The bytes that [`Self::add`] would take. It refuses a list that is too long.
    pub(super) fn growth(&self, group: &str, topics: &BTreeSet<String>) -> Result<usize, ErrorCode> {
        let bytes = self.find(topics).map_or_else(|| weigh(group, topics), |_| 0);
        if bytes > MAX_MEMBER_BYTES { Err(ErrorCode::MessageTooLarge) } else { Ok(bytes) }
    }

    pub(super) fn add(&mut self, topics: &BTreeSet<String>, step: &mut Step<'_>) -> ListNumber {
        self.find(topics).unwrap_or_else(|| {
            let number = unused_number(self.0.keys().copied().collect());
            stored::put_list(step, number, Some(topics));
            self.0.insert(number, topics.clone());
            number
        })
    }

    /// Keeps only the lists of these subscriptions.
    pub(super) fn retain(&mut self, used: impl Iterator<Item = Subscription>, step: &mut Step<'_>) {
        let used: BTreeSet<_> = used.flat_map(|it| [it.named, it.matched]).collect();
        for (number, _) in self.0.extract_if(.., |number, _| !used.contains(number)) {
            stored::put_list(step, number, None);
        }
    }

    pub(super) fn bytes(&self, group: &str) -> usize {
        self.0.values().map(|topics| weigh(group, topics)).sum()
    }

    fn find(&self, topics: &BTreeSet<String>) -> Option<ListNumber> {
        let known = self.0.iter().find(|(_, known)| *known == topics);
        known.map(|(number, _)| *number).or(topics.is_empty().then_some(0))
    }
}

fn weigh(group: &str, topics: &BTreeSet<String>) -> usize {
    OVERHEAD_BYTES + group.len() + topics.iter().map(|name| NAME_OVERHEAD_BYTES + name.len()).sum::<usize>()
}
