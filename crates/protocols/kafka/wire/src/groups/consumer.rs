//! The subscriptions and assignments of consumers in the classic protocol. A classic group rebalances without reading
//! them; listings, the expiry of offsets and modern groups do.
//!
//! ```text
//! subscription   version i16, [topic], user data, from 1: [topic, [partition i32]], from 2: generation i32,
//!                from 3: rack or null
//! assignment     version i16, [topic, [partition i32]], user data
//! ```

use super::modern::Share;
use crate::{Reader, WireError, Writer};

const LATEST_VERSION: i16 = 3;

/// The protocol type of groups whose members have these formats.
pub const PROTOCOL_TYPE: &str = "consumer";

/// The topics of a subscription; none if it is malformed.
pub fn subscribed_topics(metadata: &[u8]) -> Option<Vec<&str>> {
    after_version(metadata)?.array(Reader::string).ok()
}

/// The partitions of an assignment by topic; none if it is malformed.
pub fn assigned_partitions(assignment: &[u8]) -> Option<Vec<(&str, Vec<i32>)>> {
    read_partitions(&mut after_version(assignment)?).ok()
}

/// What a consumer says when it joins.
#[derive(Debug)]
pub struct ConsumerSubscription<'a> {
    pub(super) topics: Vec<&'a str>,
    /// The partitions that it goes on reading.
    pub(super) owned: Vec<(&'a str, Vec<i32>)>,
    pub(super) rack: Option<&'a str>,
}

impl<'a> ConsumerSubscription<'a> {
    /// Reads the metadata of a member's protocol, and fails if that is no subscription.
    pub fn read(metadata: &'a [u8]) -> Result<Self, WireError> {
        let mut fields = after_version(metadata).ok_or(WireError::Null)?;
        let (topics, _user_data) = (fields.array(Reader::string)?, fields.nullable_bytes()?);
        // A client may name a later version without sending its fields.
        if fields.rest().is_empty() {
            return Ok(Self { topics, owned: Vec::new(), rack: None });
        }
        let (owned, _generation) =
            (fields.since(1, Vec::new(), read_partitions)?, fields.since(2, -1, Reader::i32)?);
        Ok(Self { topics, owned, rack: fields.since(3, None, Reader::nullable_string)? })
    }
}

/// Whether an assignment tells its member more than partitions.
pub(super) fn has_user_data(assignment: &[u8]) -> bool {
    let data = after_version(assignment)
        .and_then(|mut it| read_partitions(&mut it).and(it.nullable_bytes()).ok()?);
    data.is_some_and(|data| !data.is_empty())
}

/// Writes an assignment in the version of the member's subscription.
pub(super) fn write_assignment(subscription: &[u8], shares: &[Share<'_>]) -> Vec<u8> {
    let mut writer = Writer::new(0, false);
    writer.i16(after_version(subscription).map_or(0, |it| it.version().clamp(0, LATEST_VERSION)));
    writer
        .array(shares, |writer, share| _ = writer.string(share.topic).numbers(&share.indexes))
        .nullable_bytes(None);
    writer.into_bytes()
}

fn read_partitions<'a>(fields: &mut Reader<'a>) -> Result<Vec<(&'a str, Vec<i32>)>, WireError> {
    fields.array(|topic| Ok((topic.string()?, topic.array(Reader::i32)?)))
}

fn after_version(bytes: &[u8]) -> Option<Reader<'_>> {
    let (version, fields) = bytes.split_first_chunk()?;
    Some(Reader::new(fields, i16::from_be_bytes(*version), false))
}
