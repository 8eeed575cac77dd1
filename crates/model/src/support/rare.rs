//! Lazily allocated values, for fields that few objects use.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};

/// A value that takes no more than a pointer until it is changed for the first time. Changing it goes through
/// [`DerefMut`], which therefore allocates: readers must not borrow it mutably.
#[derive(Clone, Debug, Default)]
pub struct Rare<T>(Option<Box<T>>);

/// A type whose unchanged values are all the same.
pub trait Unchanged: Default + 'static {
    /// The same as its [`Default`].
    const UNCHANGED: &'static Self;
}

impl<T: 'static> Unchanged for Vec<T> {
    const UNCHANGED: &'static Self = &Self::new();
}

impl<T: 'static> Unchanged for VecDeque<T> {
    const UNCHANGED: &'static Self = &Self::new();
}

impl<T: Unchanged + PartialEq> From<T> for Rare<T> {
    fn from(value: T) -> Self {
        Self((value != *T::UNCHANGED).then(|| Box::new(value)))
    }
}

impl<T: Default> Rare<T> {
    /// Takes the value, and the memory with it.
    pub fn take(&mut self) -> T {
        self.0.take().map(|value| *value).unwrap_or_default()
    }
}

impl<T: Unchanged> Deref for Rare<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::UNCHANGED)
    }
}

impl<T: Unchanged> DerefMut for Rare<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_allocated_before_a_change() {
        let mut numbers = Rare::<Vec<u8>>::default();
        assert!(numbers.is_empty() && numbers.0.is_none());
        numbers.push(7);
        assert_eq!(numbers.take(), [7]);
        assert!(numbers.0.is_none());
    }
}
