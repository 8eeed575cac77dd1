//! The backlogs that a queue had under the types it was converted from.
//!
//! A conversion moves no message: messages in the queue keep their backlog and number, and the new type gets empty
//! backlogs. This module defines the order in which all backlogs are served: existing messages keep their order, and
//! precede later ones of the same priority.
//!
//! The backlogs of the oldest types are forgotten when they are empty, and can be used for a new type.

use std::fmt;
use std::sync::Arc;

use crate::queue_settings::priorities::Priorities;

/// Backlogs that a queue can have: their numbers are bytes.
const BACKLOGS_MAX: usize = 256;

/// The backlogs that a queue had under earlier types. Empty for one that was never converted.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct FormerPriorities(Option<Arc<Former>>);

#[derive(PartialEq, Eq)]
struct Former {
    /// The backlogs of each type, the oldest first.
    types: Box<[Priorities]>,
    /// The first backlog of the current type.
    base: u8,
}

/// The order in which a converted queue's backlogs are served. A *place* is a backlog's rank in it: the backlog at the
/// highest place is first.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServingOrder {
    /// By place.
    backlogs: Vec<u8>,
    /// By backlog.
    places: Vec<u8>,
    /// The current priority of the messages of a backlog, by place.
    priorities: Vec<u8>,
}

impl FormerPriorities {
    /// Returns the backlogs of former types, the oldest first, in a queue whose own backlogs begin at `base`; none when
    /// they overlap, or exceed the backlogs of a queue.
    pub fn of(types: &[Priorities], base: u8) -> Option<Self> {
        if types.is_empty() && base == 0 {
            return Some(Self::default());
        }
        let mut taken = [false; BACKLOGS_MAX];
        for backlog in types.iter().flat_map(|priorities| priorities.backlogs()) {
            let taken = taken.get_mut(backlog)?;
            if std::mem::replace(taken, true) {
                return None;
            }
        }
        let is_free = !taken.get(usize::from(base)).copied().unwrap_or_default();
        is_free.then(|| Self(Some(Arc::new(Former { types: types.into(), base }))))
    }

    /// Returns the backlogs of former types, the oldest first.
    pub fn types(&self) -> &[Priorities] {
        self.0.as_ref().map(|former| &former.types[..]).unwrap_or_default()
    }

    /// Returns whether the queue was never converted.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the first backlog of the queue's type.
    pub fn base(&self) -> u8 {
        self.0.as_ref().map_or(0, |former| former.base)
    }

    /// Returns the former priorities of a queue that is converted from `now` to `next`; `is_empty` tells whether a
    /// backlog has no messages. `None` if there are not enough consecutive free backlogs for the priorities of `next`.
    pub fn converted(
        &self,
        now: Priorities,
        next: Priorities,
        is_empty: impl Fn(u8) -> bool,
    ) -> Option<Self> {
        if (now.max, now.effective_default()) == (next.max, next.effective_default()) {
            return Some(self.clone());
        }
        let has_none = |backlog: usize| u8::try_from(backlog).is_ok_and(&is_empty);
        // The types after one that stays are needed for the current priority of its messages.
        let left = self.types().iter().copied().skip_while(|priorities| priorities.backlogs().all(has_none));
        let types: Vec<Priorities> = left.chain([Priorities { base: self.base(), ..now }]).collect();
        let is_free = |backlog: usize| {
            has_none(backlog) && !types.iter().any(|priorities| priorities.backlogs().contains(&backlog))
        };
        let fits = |base: &u8| Priorities { base: *base, ..next }.backlogs().all(is_free);
        let base = (0..=u8::MAX).find(fits)?;
        Some(Self(Some(Arc::new(Former { types: types.into(), base }))))
    }

    /// Returns the order in which these backlogs and those of the queue's type are served. With each conversion a
    /// message keeps its priority, but gets at least the default priority of the new type and at most its highest one.
    /// Within a priority, existing messages go first, in their order.
    pub fn order(&self, now: Priorities) -> ServingOrder {
        // Priorities and backlogs by place.
        let mut served: Vec<(u8, u8)> = Vec::new();
        for &Priorities { base, max, default } in
            self.types().iter().chain([&Priorities { base: self.base(), ..now }])
        {
            let former = served.iter().map(|&(priority, backlog)| (priority.max(default).min(max), backlog));
            let mut all: Vec<_> =
                (0..=max).map(|own| (own, base.saturating_add(own))).chain(former).collect();
            all.sort_by_key(|&(priority, _)| priority);
            served = all;
        }
        // Messages in other backlogs were acknowledged before the backlog was forgotten, which a crash has undone.
        let is_known = |backlog: u8| served.iter().any(|&(_, known)| known == backlog);
        let forgotten: Vec<_> =
            (0..=u8::MAX).filter(|&backlog| !is_known(backlog)).map(|backlog| (now.max, backlog)).collect();
        served.extend(forgotten);
        let mut places = vec![0; BACKLOGS_MAX];
        for (place, &(_, backlog)) in (0..=u8::MAX).zip(&served) {
            places[usize::from(backlog)] = place;
        }
        let (priorities, backlogs) = served.into_iter().unzip();
        ServingOrder { backlogs, places, priorities }
    }
}

impl ServingOrder {
    /// Returns the backlog at a place.
    pub fn backlog(&self, place: u8) -> u8 {
        self.backlogs.get(usize::from(place)).copied().unwrap_or(place)
    }

    /// Returns the place of a backlog.
    pub fn place(&self, backlog: u8) -> u8 {
        self.places.get(usize::from(backlog)).copied().unwrap_or(backlog)
    }

    /// Returns the current priority of the messages at a place.
    pub fn priority(&self, place: u8) -> u8 {
        self.priorities.get(usize::from(place)).copied().unwrap_or(place)
    }

    /// Returns its memory use in bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.backlogs.capacity() + self.places.capacity() + self.priorities.capacity()
    }
}

impl fmt::Debug for FormerPriorities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.types()).entry(&self.base()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Priorities = Priorities { base: 0, max: 0, default: 0 };
    const QUORUM: Priorities = Priorities { base: 0, max: 31, default: 4 };

    /// Returns the backlogs in the order in which they are served, but for those that were forgotten.
    fn served(former: &FormerPriorities, now: Priorities) -> Vec<u8> {
        let order = former.order(now);
        let served: Vec<u8> = (0..=u8::MAX).rev().map(|place| order.backlog(place)).collect();
        for (distance, &backlog) in served.iter().enumerate() {
            assert_eq!(usize::from(order.place(backlog)), served.len() - 1 - distance);
        }
        let now = Priorities { base: former.base(), ..now };
        let known: Vec<usize> =
            former.types().iter().chain([&now]).flat_map(|priorities| priorities.backlogs()).collect();
        served.into_iter().filter(|&backlog| known.contains(&usize::from(backlog))).collect()
    }

    /// A conversion of a queue with messages in all backlogs up to this one.
    fn filled_to(last: u8) -> impl Fn(u8) -> bool {
        move |backlog| backlog > last
    }

    #[test]
    fn old_messages_of_a_queue_without_priorities_come_before_new_ones_without() {
        let former = FormerPriorities::default().converted(PLAIN, QUORUM, filled_to(0)).unwrap();
        assert_eq!((former.base(), former.types()), (1, &[PLAIN][..]));
        let mut expected: Vec<u8> = (6..=32).rev().collect(); // priorities 31 to 5
        expected.extend([0, 5, 4, 3, 2, 1]);
        assert_eq!(served(&former, QUORUM), expected);
        assert_eq!(former.order(QUORUM).priority(former.order(QUORUM).place(0)), 4);
    }

    #[test]
    fn old_messages_come_first_and_in_order_when_priorities_are_removed() {
        let former = FormerPriorities::default().converted(QUORUM, PLAIN, filled_to(31)).unwrap();
        assert_eq!(former.base(), 32);
        let expected: Vec<u8> = (0..32).rev().chain([32]).collect();
        assert_eq!(served(&former, PLAIN), expected);
        // And back: all of it counts as being without a priority, in the same order.
        let former = former.converted(PLAIN, QUORUM, filled_to(32)).unwrap();
        let mut expected: Vec<u8> = (33 + 5..=33 + 31).rev().collect();
        expected.extend((0..33).rev().skip_while(|&backlog| backlog == 32));
        expected.extend([32, 33 + 4, 33 + 3, 33 + 2, 33 + 1, 33]);
        assert_eq!(served(&former, QUORUM), expected);
    }

    #[test]
    fn priorities_of_both_types_are_unchanged() {
        let (classic, quorum) = (Priorities { max: 9, ..PLAIN }, Priorities { max: 9, ..QUORUM });
        let former = FormerPriorities::default().converted(classic, quorum, filled_to(9)).unwrap();
        // Priority 5 of before, 5 of later; below it what is at least 4 by now, in the order it had.
        let served = served(&former, quorum);
        assert_eq!(served[..10], [9, 19, 8, 18, 7, 17, 6, 16, 5, 15]);
        assert_eq!(served[10..], [4, 3, 2, 1, 0, 14, 13, 12, 11, 10]);
    }

    #[test]
    fn types_with_the_same_priorities_need_no_other_backlogs() {
        let none = Priorities { default: 4, ..PLAIN };
        assert!(FormerPriorities::default().converted(PLAIN, none, |_| false).unwrap().is_empty());
    }

    #[test]
    fn empty_backlogs_are_reused() {
        let (mut former, mut types) = (FormerPriorities::default(), [PLAIN, QUORUM]);
        for conversion in 0..1_000 {
            former = former.converted(types[0], types[1], |_| true).unwrap();
            types.reverse();
            assert_eq!(FormerPriorities::of(former.types(), former.base()), Some(former.clone()));
            // Messages may still come for the type that it had until now.
            assert!(former.types().len() == 1 && former.base() <= 33, "{conversion}: {former:?}");
        }
        // Backlogs with messages stay, and those after them for their sake.
        let has_message = former.base();
        let former = former.converted(types[0], types[1], |_| true).unwrap();
        let former = former.converted(types[1], types[0], |backlog| backlog != has_message).unwrap();
        assert_eq!((former.types().len(), former.types()[0].base), (2, has_message));
        let former = former.converted(types[0], types[1], |backlog| backlog != has_message).unwrap();
        assert_eq!((former.types().len(), former.types()[0].base), (3, has_message));
        assert_eq!(former.converted(types[1], types[0], |_| true).unwrap().types().len(), 1);
    }

    #[test]
    fn conversions_are_bounded_while_the_oldest_messages_stay() {
        let (mut former, mut types, mut conversions) = (FormerPriorities::default(), [PLAIN, QUORUM], 0);
        while let Some(next) = former.converted(types[0], types[1], |backlog| backlog != 0) {
            (former, conversions) = (next, conversions + 1);
            types.reverse();
        }
        assert_eq!(conversions, 14);
        let most = Priorities { max: 255, ..PLAIN };
        assert_eq!(FormerPriorities::default().converted(most, PLAIN, |_| true), None);
    }

    #[test]
    fn overlapping_backlogs_are_refused() {
        let at = |base, max| Priorities { base, max, default: 0 };
        assert!(FormerPriorities::of(&[at(0, 31), at(40, 0)], 32).is_some());
        assert_eq!(FormerPriorities::of(&[at(0, 31), at(31, 0)], 40), None);
        assert_eq!(FormerPriorities::of(&[at(0, 31)], 31), None);
        assert_eq!(FormerPriorities::of(&[at(240, 31)], 0), None);
        assert_eq!(FormerPriorities::of(&[], 0), Some(FormerPriorities::default()));
        assert_eq!(FormerPriorities::of(&[], 7).map(|former| former.base()), Some(7));
    }

    #[test]
    fn messages_of_an_unknown_backlog_are_delivered_first() {
        let former = FormerPriorities::of(&[Priorities { base: 40, ..PLAIN }], 1).unwrap();
        let order = former.order(QUORUM);
        assert!(order.place(0) > order.place(32) && order.place(255) > order.place(40));
    }
}
