//! Stream readers do not own their messages, so a leader that loses a reader requeues nothing. It only needs the resume
//! position, which the node appends to the arguments when it attaches the reader.
//!
//! ```text
//! progress: next message u64 | oldest returned message u64 | ranges that are not settled, as in `frames` |
//! ```
//!
//! An absent number is encoded as the maximum value.
//!
//! Browsers of queues own nothing either. Their ranges are what they have passed, one for each priority.

use bytes::{Buf, BufMut, Bytes};
use posthouse_model::ids::{Seq, backlog_of, first_of_backlog};
use posthouse_queue::stream::progress::Progress;

use super::frames::{read_ranges, write_ranges};
use crate::link::body::{self, Malformed};

const NONE: Seq = Seq::MAX;

/// A reader that consumes from a stream which another node leads.
#[derive(Clone, Default, Debug)]
pub(super) struct Reading {
    /// Whether the stream stores its offset.
    pub(super) is_named: bool,
    /// Whether it browses a queue instead.
    pub(super) browses: bool,
    pub(super) progress: Progress,
}

impl Reading {
    /// Records messages that its client has taken.
    pub(super) fn take(&mut self, first: Seq, last: Seq) {
        match self.browses {
            true => self.progress.take(first_of_backlog(backlog_of(first)), last, true),
            false => self.progress.take(first, last, self.is_named),
        }
    }

    /// Returns the reader's arguments followed by its progress, for a leader that does not know it.
    pub(super) fn terms(&self, arguments: &Bytes) -> Bytes {
        let mut terms = arguments.to_vec();
        terms.put_u64_le(self.progress.next.unwrap_or(NONE));
        terms.put_u64_le(self.progress.returned.unwrap_or(NONE));
        write_ranges(&mut terms, &self.progress.held.iter().collect::<Vec<_>>());
        terms.into()
    }
}

/// Decodes a reader's progress from the rest of its arguments.
///
/// # Errors
/// The bytes are malformed.
pub fn read_progress(mut from: Bytes) -> Result<Progress, Malformed> {
    let mut number = || Ok::<_, Malformed>(Some(from.try_get_u64_le()?).filter(|number| *number != NONE));
    let mut progress = Progress { next: number()?, returned: number()?, ..Progress::default() };
    for &(first, last) in &*read_ranges(&mut from)? {
        progress.held.take_within(first, last);
        progress.held.insert(first, last);
    }
    body::end(&from)?;
    Ok(progress)
}
