//! Interns values that many objects share.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::sync::Mutex;

/// How many values are remembered.
const VALUES_MAX: usize = 16;

/// The latest values that objects were given, the last one at the end. Most objects have the same as some that were
/// made before them.
#[derive(Debug)]
pub struct Recent<T: ?Sized>(Mutex<VecDeque<Arc<T>>>);

impl<T: PartialEq + ?Sized> Recent<T> {
    /// Creates an empty cache.
    pub const fn new() -> Self {
        Self(Mutex::new(VecDeque::new()))
    }

    /// Returns an equal value that is in memory already, or else this one.
    pub fn share(&self, value: Arc<T>) -> Arc<T> {
        let mut recent = self.0.lock();
        if let Some(known) = recent.iter().find(|known| **known == value) {
            return known.clone();
        }
        if recent.len() == VALUES_MAX {
            recent.pop_front();
        }
        recent.push_back(value.clone());
        value
    }
}

impl<T: PartialEq + ?Sized> Default for Recent<T> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_values_are_shared_until_evicted() {
        let recent = Recent::<str>::new();
        let first = recent.share("a".into());
        assert!(Arc::ptr_eq(&first, &recent.share("a".into())));
        (0..VALUES_MAX).for_each(|number| drop(recent.share(number.to_string().into())));
        assert!(!Arc::ptr_eq(&first, &recent.share("a".into())));
    }
}
