//! What a consumer may expect of its queue, for protocols that tell their clients.

use crate::delivery::consumers::ConsumerId;
use crate::delivery::single_active::Activity;
use crate::machine::Machine;

/// What a consumer may expect of its queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Outlook {
    /// How many messages it could get; none where only a search could tell. A stream's filters are not applied.
    pub available: Option<u64>,
    /// Whether it is the single active consumer; none in a queue that has no such thing.
    pub is_active: Option<bool>,
}

impl<L: Copy, W: Clone> Machine<L, W> {
    /// Returns what a consumer may expect.
    pub fn outlook(&self, consumer: ConsumerId) -> Outlook {
        match self {
            Self::Stream(stream) => Outlook { available: stream.unread(consumer), is_active: None },
            Self::Queue(queue) => match queue.consumers.activity(consumer) {
                Activity::Waiting => Outlook { available: Some(0), is_active: Some(false) },
                activity => Outlook {
                    available: (!queue.has_selection(consumer)).then(|| queue.open()),
                    is_active: (activity == Activity::SingleActive).then_some(true),
                },
            },
        }
    }
}
