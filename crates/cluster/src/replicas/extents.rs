//! The leader's side of measuring a follower's [lag](super::lag).

use std::sync::Arc;

use bytes::Buf;

use super::lag::end_of;
use super::slots::Slots;
use crate::link::Frame;
use crate::peers::{Answer, Service};

/// Answers the followers.
pub(super) struct LogExtents(pub(super) Arc<Slots>);

impl Service for LogExtents {
    fn answer(&self, _: u64, Frame { group, mut body, .. }: Frame) -> Answer {
        let replica = self.0.get(group).and_then(|slot| slot.replica());
        let extent = replica.zip(body.try_get_u64_le().ok()).map(|(replica, from)| {
            replica
                .log
                .with(|log| [log.purged().map_or(0, |id| id.index + 1), end_of(log), log.bytes_from(from)])
        });
        Box::pin(std::future::ready(
            extent.map(|numbers| numbers.into_iter().flat_map(u64::to_le_bytes).collect()),
        ))
    }
}
