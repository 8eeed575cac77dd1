//! One sort for listings and other work that is not done per message.
//!
//! The standard sorts are compiled again for each closure, to about 7 KB of code. This one is compiled once. In return
//! it allocates an index for each element, and compares by an indirect call.

use std::cmp::Ordering;

/// Stable sorts that take little code.
pub trait ColdSort<T> {
    /// Like [`slice::sort_by`].
    fn cold_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    /// Like [`slice::sort_by_key`].
    fn cold_sort_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        self.cold_sort_by(|a, b| key(a).cmp(&key(b)));
    }
}

impl<T> ColdSort<T> for [T] {
    fn cold_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        let order = sorted_indexes(self.len(), &|a, b| compare(&self[a], &self[b]));
        permute(order, &mut |a, b| self.swap(a, b));
    }
}

fn sorted_indexes(count: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..count).collect();
    order.sort_by(|a, b| compare(*a, *b));
    order
}

/// Moves the element at `order[i]` to `i`, one cycle after the other.
fn permute(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut at = start;
        loop {
            let from = std::mem::replace(&mut order[at], at);
            if from == start {
                break;
            }
            swap(at, from);
            at = from;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn agrees_with_the_standard_stable_sort(mut pairs: Vec<(u8, u32)>) {
            let mut expected = pairs.clone();
            expected.sort_by_key(|(key, _)| key % 16);
            pairs.cold_sort_by_key(|(key, _)| key % 16);
            prop_assert_eq!(pairs, expected);
        }
    }
}
