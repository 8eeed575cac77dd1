//! Reads the messages of buffers for their way home. They stay in their proxy queues until they have arrived.

use std::sync::Arc;

use bytes::Bytes;
use posthouse_cluster::lanes::{Messages, Refused};
use posthouse_model::ids::{Seq, join};
use posthouse_model::message::chunk::ChunkBuilder;
use posthouse_model::message::record::{FLAG_MAYBE_DELIVERED, stamp};
use posthouse_queue::queue::browse::Which;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::queue::walk::walk;
use posthouse_vhosts::queue::{operations, paging};
use posthouse_vhosts::vhost::replies;

use super::buffers::{Buffer, Destination};

/// Messages in a proxy queue that are on their way to another node, too.
pub(crate) struct Copies {
    pub(crate) proxy: Arc<QueueHandle>,
    pub(super) ranges: Vec<(Seq, Seq)>,
}

impl Copies {
    /// Has them marked as redelivered if they are read once more, because they may arrive without an answer.
    pub(crate) fn note_sent(&self) {
        if let Some((queue, (_, last))) = self.proxy.lock().machine.queue().zip(self.ranges.last()) {
            queue.maybe_moved(*last);
        }
    }

    /// Removes those that have arrived.
    pub(crate) fn remove(&self, services: &Services, refused: &Refused) {
        let (mut arrived, mut refused) = (Vec::new(), refused.positions().peekable());
        for (position, seq) in (0..).zip(self.ranges.iter().flat_map(|&(first, last)| first..=last)) {
            if refused.next_if_eq(&position).is_none() {
                join(&mut arrived, seq, seq);
            }
        }
        operations::remove(services, &self.proxy, &arrived);
    }
}

impl Buffer {
    /// The number of its first message; `None` if it is empty.
    pub(super) fn first(&self) -> Option<Seq> {
        self.proxy.lock().machine.nth(Which::Ready, 0).filter(|first| *first < self.end)
    }

    /// Reads about a megabyte of messages; `None` if none can be read now.
    pub(super) fn read(&self, services: &Services, from: Seq) -> Option<(Messages, Copies)> {
        let (proxy, mut records, mut ranges) = (self.proxy.clone(), ChunkBuilder::default(), Vec::new());
        // A crash may leave the messages in both buffers, and the home node may get either copy first.
        let is_handed_on = matches!(self.destination, Destination::Node(_));
        let walked = walk(services, &proxy, Which::Ready, from, &mut |seq, run, record| {
            if seq < self.end {
                let mark = if is_handed_on || run.redelivered { FLAG_MAYBE_DELIVERED } else { 0 };
                let flags = record.flags() | mark;
                let stamp = stamp(record.received_ms(), record.publisher());
                records.push(flags, stamp, record.routes(), record.header(), record.body());
                join(&mut ranges, seq, seq);
            }
            seq < self.end
        });
        if walked.is_err() {
            // The pager reports and drops a chunk that is damaged.
            paging::request_page_in(services, &proxy, &mut proxy.lock());
        }
        let messages = Messages {
            queues: [proxy.id].into(),
            replies_in: replies::vhost_of_way(&proxy),
            is_numbered: proxy.is_numbered,
            // They are confirmed.
            must_enter: true,
            count: records.count(),
            records: Bytes::copy_from_slice(records.bytes()),
            ..Messages::default()
        };
        (!records.is_empty()).then_some((messages, Copies { proxy, ranges }))
    }
}
