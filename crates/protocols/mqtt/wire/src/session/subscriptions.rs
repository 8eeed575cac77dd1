//! A client's subscriptions, and the options with which it gets a message.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;

use foldhash::quality::RandomState;

use crate::packet::{Qos, SubscribeOptions};
use crate::topic;

/// Maximum topics whose terms are cached.
const REMEMBERED_MAX: usize = 4_096;

/// Approximate maximum bytes of those topics.
const REMEMBERED_BYTES_MAX: usize = 1 << 20;

/// A subscription.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Subscription {
    /// The client's options, with the granted QoS.
    pub options: SubscribeOptions,
    /// The identifier that deliveries have.
    pub id: Option<u32>,
}

/// The combined options of all subscriptions that match a topic.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Terms {
    /// Their highest QoS.
    pub qos: Qos,
    /// Whether any of them preserves the retain flag.
    pub retain_as_published: bool,
    /// Their identifiers.
    pub ids: Vec<u32>,
}

/// For messages of others, and for those of the client itself.
type OfTopic = [Option<Terms>; 2];

/// Maximum subscriptions in a linear list, which uses less memory than a map. Most clients have fewer.
const LISTED_MAX: usize = 8;

/// Sorted, so that the filters with the same first levels can be skipped together.
type ByFilter = BTreeMap<Box<str>, Subscription>;

/// The subscriptions of a client.
#[derive(Debug, Default)]
pub struct Subscriptions {
    /// All subscriptions; empty while there are more than [`LISTED_MAX`].
    list: Vec<(Box<str>, Subscription)>,
    map: Option<Box<ByFilter>>,
    remembered: HashMap<Box<str>, OfTopic, RandomState>,
    /// Bytes of all filters.
    bytes: u32,
}

impl Subscriptions {
    /// Adds a subscription or replaces it. Returns the one that had the same filter.
    pub fn insert(&mut self, filter: &str, subscription: Subscription) -> Option<Subscription> {
        self.remembered.clear();
        self.bytes += self.get(filter).map_or(filter.len() as u32, |_| 0);
        if let Some(map) = &mut self.map {
            return map.insert(filter.into(), subscription);
        }
        if let Some((_, known)) = self.list.iter_mut().find(|(known, _)| **known == *filter) {
            return Some(std::mem::replace(known, subscription));
        }
        self.list.reserve_exact(1);
        self.list.push((filter.into(), subscription));
        if self.list.len() > LISTED_MAX {
            self.map = Some(Box::new(std::mem::take(&mut self.list).into_iter().collect()));
        }
        None
    }

    /// Removes a subscription.
    pub fn remove(&mut self, filter: &str) -> Option<Subscription> {
        self.remembered.clear();
        self.bytes -= self.get(filter).map_or(0, |_| filter.len() as u32);
        match &mut self.map {
            Some(map) => map.remove(filter),
            None => {
                let place = self.list.iter().position(|(known, _)| **known == *filter)?;
                Some(self.list.swap_remove(place).1)
            }
        }
    }

    /// The subscription with this filter.
    pub fn get(&self, filter: &str) -> Option<Subscription> {
        match &self.map {
            Some(map) => map.get(filter).copied(),
            None => self.list.iter().find(|(known, _)| **known == *filter).map(|(_, known)| *known),
        }
    }

    /// Returns all subscriptions, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Subscription)> {
        let mapped = self.map.iter().flat_map(|map| map.iter());
        let all = self.list.iter().map(|(filter, subscription)| (filter, subscription)).chain(mapped);
        all.map(|(filter, subscription)| (&**filter, *subscription))
    }

    /// Number of subscriptions.
    pub fn count(&self) -> usize {
        self.map.as_ref().map_or(self.list.len(), |map| map.len())
    }

    /// Bytes of all filters.
    pub fn bytes(&self) -> usize {
        self.bytes as usize
    }

    /// Returns the terms for a message, `is_own` if the client has published it; none when it is not to get it.
    #[inline]
    pub fn terms(&mut self, name: &str, is_own: bool) -> Option<&Terms> {
        if !self.remembered.contains_key(name) {
            self.remember(name);
        }
        self.remembered.get(name)?[usize::from(is_own)].as_ref()
    }

    fn remember(&mut self, name: &str) {
        if self.remembered.len() >= REMEMBERED_MAX
            || self.remembered.len() * name.len() > REMEMBERED_BYTES_MAX
        {
            self.remembered.clear();
        }
        let mut found = OfTopic::default();
        self.for_matching(name, &mut |Subscription { options, id }| {
            let applies = if options.no_local { 1 } else { 2 };
            for terms in &mut found[..applies] {
                let terms = terms.get_or_insert_default();
                terms.qos = terms.qos.max(options.qos);
                terms.retain_as_published |= options.retain_as_published;
                terms.ids.extend(id);
            }
        });
        found.iter_mut().flatten().for_each(|terms| terms.ids.sort_unstable());
        self.remembered.insert(name.into(), found);
    }

    fn for_matching(&self, name: &str, found: &mut impl FnMut(Subscription)) {
        match &self.map {
            Some(map) => search(map, &mut String::new(), Some(name), found),
            None => {
                let matching = self.list.iter().filter(|(filter, _)| topic::matches(filter, name));
                matching.for_each(|(_, subscription)| found(*subscription));
            }
        }
    }
}

/// Finds the filters that begin with `prefix`, which is empty or ends with `/`, and whose other levels match `rest`.
/// The cost grows with the filters that match so far, not with the others.
fn search(map: &ByFilter, prefix: &mut String, rest: Option<&str>, found: &mut impl FnMut(Subscription)) {
    let mut later = map.range::<str, _>((Bound::Included(&**prefix), Bound::Unbounded));
    if !later.next().is_some_and(|(filter, _)| filter.starts_with(&**prefix)) {
        return;
    }
    let start = prefix.len();
    let mut levels = rest.into_iter().flat_map(|rest| rest.splitn(2, '/'));
    let (level, rest) = (levels.next(), levels.next());
    // MQTT-4.7.2-1
    let takes_wildcards = start > 0 || !level.is_some_and(|level| level.starts_with('$'));
    let literal = level.filter(|level| !matches!(*level, "+" | "#"));
    let [one, many] = [level.map(|_| "+"), Some("#")].map(|wildcard| wildcard.filter(|_| takes_wildcards));
    for next in [literal, one, many].into_iter().flatten() {
        prefix.push_str(next);
        if next == "#" || rest.is_none() {
            map.get(&**prefix).copied().into_iter().for_each(&mut *found);
        }
        if next != "#" {
            prefix.push('/');
            search(map, prefix, rest, found);
        }
        prefix.truncate(start);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn search_finds_the_filters_that_match(
            filters in prop::collection::btree_set("((a|b|\\$a|\\+|)/){0,3}(a|b|\\$a|\\+|#|)", LISTED_MAX + 1..60),
            name in "((a|b|\\$a|\\+|#|)/){0,3}(a|b|\\$a|#|)",
        ) {
            let (mut all, numbered) = (Subscriptions::default(), || filters.iter().zip(0..));
            numbered().for_each(|(filter, id)| _ = all.insert(filter, subscription(Qos::AtMostOnce, id)));
            let matching = numbered().filter(|(filter, _)| topic::matches(filter, &name));
            let found = all.terms(&name, false).map(|terms| terms.ids.clone()).unwrap_or_default();
            prop_assert_eq!(found, matching.map(|(_, id)| id).collect::<Vec<u32>>());
        }
    }

    fn subscription(qos: Qos, id: u32) -> Subscription {
        Subscription { options: SubscribeOptions { qos, ..SubscribeOptions::default() }, id: Some(id) }
    }

    #[test]
    fn terms_combine_all_matching_subscriptions() {
        let mut all = Subscriptions::default();
        all.insert("a/#", subscription(Qos::AtMostOnce, 9));
        all.insert("a/+", subscription(Qos::ExactlyOnce, 3));
        all.insert("b", subscription(Qos::AtLeastOnce, 1));
        let terms = all.terms("a/x", false).unwrap();
        assert_eq!((terms.qos, &terms.ids[..]), (Qos::ExactlyOnce, &[3, 9][..]));
        assert_eq!(all.terms("c", false), None);
        all.insert("c", subscription(Qos::AtMostOnce, 1));
        assert!(all.terms("c", false).is_some(), "the cache is invalidated");
        assert!(all.remove("a/+").is_some());
        assert_eq!(all.terms("a/x", false).unwrap().ids, [9]);
    }

    #[test]
    fn own_messages_come_only_by_subscriptions_that_want_them() {
        let mut all = Subscriptions::default();
        let options = SubscribeOptions { no_local: true, ..SubscribeOptions::default() };
        all.insert("a", Subscription { options, id: Some(1) });
        assert_eq!(all.terms("a", true), None, "MQTT-3.8.3-3");
        all.insert("#", subscription(Qos::AtMostOnce, 2));
        assert_eq!(all.terms("a", true).unwrap().ids, [2]);
        assert_eq!(all.terms("a", false).unwrap().ids, [1, 2]);
    }

    #[test]
    fn any_number_of_subscriptions_is_found() {
        let mut all = Subscriptions::default();
        for number in 0..3 * LISTED_MAX as u32 {
            assert_eq!(all.insert(&number.to_string(), subscription(Qos::AtMostOnce, number)), None);
            assert_eq!((all.count(), all.iter().count()), (number as usize + 1, number as usize + 1));
        }
        for number in 0..3 * LISTED_MAX as u32 {
            let (filter, before) = (number.to_string(), subscription(Qos::AtMostOnce, number));
            assert_eq!(all.insert(&filter, subscription(Qos::AtMostOnce, 99)), Some(before));
            assert_eq!(all.get(&filter).and_then(|found| found.id), Some(99));
            assert!(
                all.remove(&filter).is_some() && all.get(&filter).is_none() && all.remove(&filter).is_none()
            );
        }
        assert_eq!(all.count(), 0);
    }

    #[test]
    fn cache_of_terms_is_bounded() {
        let mut all = Subscriptions::default();
        all.insert("#", subscription(Qos::AtMostOnce, 1));
        (0..REMEMBERED_MAX + 1).for_each(|number| assert!(all.terms(&number.to_string(), false).is_some()));
        assert_eq!(all.remembered.len(), 1);
    }
}
