//! Writes a metric with many series part by part, as the client reads it.

use std::sync::Arc;

use super::text::{Family, Text};
use crate::http::response::body::Parts;

/// Bytes of lines that are written at a time.
pub(super) const PART_BYTES: usize = 32 << 10;

/// Writes the lines of the next object. Returns `None` if no object is left.
pub(super) type WriteNext = Box<dyn FnMut(&mut Text) -> Option<()> + Send>;

/// Writes a metric with the lines of all objects.
pub(super) fn of_family(prefix: &'static str, family: Family, mut write_next: WriteNext) -> Parts {
    let mut head = Some(family);
    Box::new(std::iter::from_fn(move || {
        let mut text = Text::new(prefix);
        if let Some(family) = head.take() {
            text.family(family);
        }
        while text.len() < PART_BYTES && write_next(&mut text).is_some() {}
        Some(String::from(text)).filter(|text| !text.is_empty())
    }))
}

/// Writes a metric for the objects of a list that several metrics share.
pub(super) fn of_each<T: Send + Sync + 'static>(
    prefix: &'static str,
    family: Family,
    objects: &Arc<Vec<T>>,
    write: impl Fn(&mut Text, &T) + Send + 'static,
) -> Parts {
    let (objects, mut places) = (objects.clone(), 0..objects.len());
    of_family(prefix, family, Box::new(move |text| places.next().map(|at| write(text, &objects[at]))))
}
