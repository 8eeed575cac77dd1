//! Decides which packs a reader gets as they are. The others are unpacked for it.

use posthouse_model::message::entry_details::EntryDetails;
use posthouse_model::message::pack::{Form, Pack};

use super::filter::Filter;

/// The packs that a client can use.
#[derive(Clone, Copy, Debug)]
pub enum PackTerms {
    /// The batches of Kafka that the function accepts.
    Kafka(fn(&Pack<'_>) -> bool),
    /// Entries of the stream protocol.
    Entries {
        /// The most bytes of entries that fit its frames.
        max_bytes: u32,
        /// Whether it decompresses sub-entries.
        takes_sub_entries: bool,
        /// Whether it drops the messages that do not match its filter.
        filters_again: bool,
    },
}

impl PackTerms {
    pub(super) fn allow(self, pack: &Pack<'_>, filter: Option<&Filter>) -> bool {
        match (self, pack.form) {
            (Self::Kafka(accepts), Form::Kafka) => filter.is_none() && accepts(pack),
            (Self::Entries { max_bytes, takes_sub_entries, filters_again }, Form::Entries) => {
                let Some(details) = EntryDetails::of(pack) else { return false };
                pack.body.len() <= max_bytes as usize
                    && (takes_sub_entries || !details.has_sub_entries)
                    && filter.is_none_or(|filter| filters_again || filter.matches_all(&details))
            }
            _ => false,
        }
    }
}
