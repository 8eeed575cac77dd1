//! The beginnings of consumers' subscriptions and assignments, which are the same in all versions. Rebalancing does
//! not depend on them; listings and the expiry of offsets do.
//!
//! ```text
//! subscription   version i16, [topic], ...
//! assignment     version i16, [topic, [partition i32]], ...
//! ```

use crate::Reader;

/// The protocol type of groups whose members have these formats.
pub const PROTOCOL_TYPE: &str = "consumer";

/// The topics of a subscription; none if it is malformed.
pub fn subscribed_topics(metadata: &[u8]) -> Option<Vec<&str>> {
    after_version(metadata)?.array(Reader::string).ok()
}

/// The partitions of an assignment by topic; none if it is malformed.
pub fn assigned_partitions(assignment: &[u8]) -> Option<Vec<(&str, Vec<i32>)>> {
    after_version(assignment)?.array(|topic| Ok((topic.string()?, topic.array(Reader::i32)?))).ok()
}

fn after_version(bytes: &[u8]) -> Option<Reader<'_>> {
    Some(Reader::new(bytes.get(2..)?, 0, false))
}
