//! A deque whose clones share most of their items.
//!
//! The newest items, up to a page of them, are in a plain deque, so a short queue pays for no sharing. Older ones are
//! in pages behind pointers. A clone copies the newest items and the pointers. A page is copied when one side changes
//! it while the other still has it.

use std::collections::VecDeque;
use std::sync::Arc;

/// The most items of a page, and so the most that a clone or a change copies.
pub(crate) const PAGE: usize = 512;

/// Minimum number of items allocated at once.
pub(crate) const GROW_MIN: usize = 4;

/// Items whose memory is never freed.
pub(crate) const KEPT_MAX: usize = 64;

/// Items in order. Its *parts* are the pages, numbered from 0, and after them the newest items.
#[derive(Debug)]
pub(crate) struct Pages<T> {
    older: Option<Box<Older<T>>>,
    newest: VecDeque<T>,
}

/// At least one page.
#[derive(Clone, Debug)]
struct Older<T> {
    pages: VecDeque<Page<T>>,
    len: usize,
}

/// At least one item.
#[derive(Clone, Debug)]
struct Page<T> {
    /// The index of its first item, plus the `start` of the first page.
    start: u64,
    items: Arc<VecDeque<T>>,
}

impl<T> Default for Pages<T> {
    fn default() -> Self {
        Self { older: None, newest: VecDeque::new() }
    }
}

impl<T: Clone> Clone for Pages<T> {
    fn clone(&self) -> Self {
        count_touched(self.newest.len());
        Self { older: self.older.clone(), newest: self.newest.clone() }
    }
}

impl<T: Clone> FromIterator<T> for Pages<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut pages = Self::default();
        items.into_iter().for_each(|item| pages.push_back(item));
        pages
    }
}

impl<T: Clone> Pages<T> {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.older.as_ref().map_or(0, |older| older.len) + self.newest.len()
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.newest.is_empty() && self.older.is_none()
    }

    /// Returns for how many items it has memory at most.
    #[inline]
    pub(crate) fn capacity(&self) -> usize {
        self.older.as_ref().map_or(0, |older| older.pages.len() * PAGE) + self.newest.capacity()
    }

    #[inline]
    pub(crate) fn front(&self) -> Option<&T> {
        match &self.older {
            None => self.newest.front(),
            Some(older) => older.pages.front()?.items.front(),
        }
    }

    pub(crate) fn back(&self) -> Option<&T> {
        self.get(self.len().checked_sub(1)?)
    }

    #[inline]
    pub(crate) fn get(&self, index: usize) -> Option<&T> {
        count_touched(1);
        match &self.older {
            None => self.newest.get(index),
            Some(older) if index >= older.len => self.newest.get(index - older.len),
            Some(older) => older.get(index),
        }
    }

    /// Copies the item's page if a clone has it too.
    #[inline]
    pub(crate) fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        match &mut self.older {
            None => self.newest.get_mut(index),
            Some(older) if index >= older.len => self.newest.get_mut(index - older.len),
            Some(older) => older.get_mut(index),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.iter_from(0)
    }

    /// Returns the items from an index on.
    #[inline]
    pub(crate) fn iter_from(&self, index: usize) -> impl Iterator<Item = &T> {
        let (mut number, mut at) = self.locate(index);
        let mut part = self.part(number);
        std::iter::from_fn(move || {
            count_touched(1);
            while at >= part?.len() {
                (number, at) = (number + 1, 0);
                part = self.part(number);
            }
            at += 1;
            part?.get(at - 1)
        })
    }

    /// Returns the index of the first item of which `is_before` is false. It must be false of all later ones.
    #[inline]
    pub(crate) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let Some(older) = &self.older else { return self.newest.partition_point(is_before) };
        older
            .partition_point(&is_before)
            .unwrap_or_else(|| older.len + self.newest.partition_point(is_before))
    }

    #[inline]
    pub(crate) fn push_back(&mut self, item: T) {
        if self.newest.len() == self.newest.capacity() {
            self.make_room();
        }
        self.newest.push_back(item);
    }

    /// Inserts an item at an index, which is at most their number.
    pub(crate) fn insert(&mut self, index: usize, item: T) {
        if self.newest.len() == self.newest.capacity() {
            self.make_room();
        }
        match &mut self.older {
            None => self.newest.insert(index, item),
            Some(older) if index >= older.len => self.newest.insert(index - older.len, item),
            Some(older) => older.insert(index, item),
        }
    }

    #[inline]
    pub(crate) fn remove(&mut self, index: usize) -> Option<T> {
        if self.older.is_some() {
            return self.remove_among_many(index);
        }
        let item = self.newest.remove(index);
        if self.newest.capacity() > KEPT_MAX.max(4 * self.newest.len()) {
            self.newest.shrink_to(2 * self.newest.len());
        }
        item
    }

    #[inline(never)]
    fn remove_among_many(&mut self, index: usize) -> Option<T> {
        let older = self.older.as_mut()?;
        let item =
            if index < older.len { older.remove(index) } else { self.newest.remove(index - older.len) };
        if older.len == 0 {
            self.older = None;
        } else if older.len + self.newest.len() <= PAGE / 2 {
            let mut all = VecDeque::with_capacity(older.len + self.newest.len());
            older.pages.iter_mut().for_each(|page| all.append(page.items_mut()));
            all.append(&mut self.newest);
            *self = Self { older: None, newest: all };
        }
        item
    }

    /// Makes room for one more of the newest items. A full page of them becomes the last of the older pages.
    #[cold]
    fn make_room(&mut self) {
        if self.newest.len() >= PAGE {
            let items = Arc::new(std::mem::take(&mut self.newest));
            let older = self.older.get_or_insert_with(|| Box::new(Older { pages: VecDeque::new(), len: 0 }));
            let start = older.base() + older.len as u64;
            older.len += items.len();
            older.pages.push_back(Page { start, items });
        }
        // Grows by less than doubling: descriptors are the only memory that scales with a long backlog.
        self.newest.reserve_exact((self.len() / 8).max(GROW_MIN).min(PAGE - self.newest.len()));
    }

    /// Returns the number of an item's part, and its index there.
    #[inline]
    fn locate(&self, index: usize) -> (usize, usize) {
        match &self.older {
            None => (0, index),
            Some(older) if index >= older.len => (older.pages.len(), index - older.len),
            Some(older) => older.locate(index),
        }
    }

    #[inline]
    fn part(&self, number: usize) -> Option<&VecDeque<T>> {
        match &self.older {
            Some(older) if number != older.pages.len() => older.pages.get(number).map(|page| &*page.items),
            None if number > 0 => None,
            _ => Some(&self.newest),
        }
    }
}

impl<T: Clone> Older<T> {
    fn base(&self) -> u64 {
        self.pages.front().map_or(0, |first| first.start)
    }

    /// Returns the number of an item's page, and its index there.
    #[inline]
    fn locate(&self, index: usize) -> (usize, usize) {
        // Consumers work at the front.
        if self.pages.front().is_none_or(|first| index < first.items.len()) {
            return (0, index);
        }
        let place = self.base() + index as u64;
        let number = self.pages.partition_point(|page| page.start <= place) - 1;
        (number, (place - self.pages[number].start) as usize)
    }

    fn get(&self, index: usize) -> Option<&T> {
        let (number, at) = self.locate(index);
        self.pages.get(number)?.items.get(at)
    }

    fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        let (number, at) = self.locate(index);
        self.pages.get_mut(number)?.items_mut().get_mut(at)
    }

    /// As [`Pages::partition_point`]; none if it is after the pages.
    fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> Option<usize> {
        let ends_before = |page: &Page<T>| page.items.back().is_some_and(&is_before);
        let page = match self.pages.front() {
            Some(first) if !ends_before(first) => first,
            _ => self.pages.get(self.pages.partition_point(ends_before))?,
        };
        Some((page.start - self.base()) as usize + page.items.partition_point(is_before))
    }

    fn insert(&mut self, index: usize, item: T) {
        let (number, _) = self.locate(index);
        let page = &mut self.pages[number];
        if page.items.len() >= PAGE {
            let items = Arc::new(page.items_mut().split_off(PAGE / 2));
            let start = page.start + (PAGE / 2) as u64;
            self.pages.insert(number + 1, Page { start, items });
        }
        let (number, at) = self.locate(index);
        let items = self.pages[number].items_mut();
        items.reserve_exact(PAGE - items.len());
        items.insert(at, item);
        self.pages.range_mut(number + 1..).for_each(|later| later.start += 1);
        self.len += 1;
    }

    fn remove(&mut self, index: usize) -> Option<T> {
        let (number, at) = self.locate(index);
        let item = self.pages.get_mut(number)?.items_mut().remove(at)?;
        self.len -= 1;
        if number <= self.pages.len() / 2 {
            self.pages.range_mut(..=number).for_each(|earlier| earlier.start += 1);
        } else {
            self.pages.range_mut(number + 1..).for_each(|later| later.start -= 1);
        }
        if self.pages[number].items.is_empty() {
            self.pages.remove(number);
        } else {
            self.join_with_next(number);
        }
        number.checked_sub(1).into_iter().for_each(|before| self.join_with_next(before));
        Some(item)
    }

    /// Joins two pages if they fit into one, so that removals in the middle leave pages half full on average.
    fn join_with_next(&mut self, number: usize) {
        let len = |number| self.pages.get(number).map_or(PAGE, |page: &Page<T>| page.items.len());
        if len(number) + len(number + 1) <= PAGE
            && let Some(mut next) = self.pages.remove(number + 1)
        {
            let items = self.pages[number].items_mut();
            items.reserve_exact(next.items.len());
            items.append(next.items_mut());
        }
    }
}

impl<T: Clone> Page<T> {
    #[inline]
    fn items_mut(&mut self) -> &mut VecDeque<T> {
        if cfg!(test) && Arc::strong_count(&self.items) > 1 {
            count_touched(self.items.len());
        }
        Arc::make_mut(&mut self.items)
    }
}

/// Tells tests how many items are read or copied.
#[inline]
fn count_touched(_items: usize) {
    #[cfg(test)]
    super::tests::TOUCHED.with(|touched| touched.set(touched.get() + _items));
}
