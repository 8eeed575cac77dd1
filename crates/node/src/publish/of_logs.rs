//! A publisher's part in [logs](crate::log): it is charged and throttled for batches as for any messages.

use std::sync::Arc;

use posthouse_model::ids::QueueId;
use posthouse_model::message::record::{FLAG_MOVED, FLAG_PERSISTENT, Record};
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::connection::sender::Origin;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::vhost::activity::Sizes;

use crate::log::Appended;
use crate::publish::publishing::Publishing;
use crate::session::client::Client;

impl Publishing {
    /// The time of the present batch of input, in milliseconds since the Unix epoch.
    pub(crate) fn received_ms(&self) -> u64 {
        self.publisher.received_ms
    }

    /// Counts a batch that has entered a stream.
    pub(crate) fn note_appended(
        &mut self,
        client: &Client,
        stream: &Arc<QueueHandle>,
        exchange: &str,
        (appended, sizes): (&Appended, &Sizes),
    ) {
        client.vhost.activity().count_sizes(client.info.protocol, sizes);
        let place = self.by_exchange.place(client.vhost.activity().exchange(exchange));
        self.by_exchange.published_all(place, appended.messages.into());
        self.publisher.note_appended(stream, appended);
    }

    /// Gathers a message of a stream for another queue, in the name of its publisher. A deleted queue gets nothing.
    pub(crate) fn forward(&mut self, client: &Client, queue: QueueId, record: &Record<'_>, origin: Origin) {
        let Some(slot) = self.slot_for(client, &[queue]) else { return };
        self.publisher.user = record.publisher();
        let flags = FLAG_PERSISTENT | FLAG_MOVED;
        self.publisher.append_flagged(slot, flags, record.route(), record.header(), record.body());
        if self.publisher.may_refuse(slot) {
            self.publisher.note_origin(slot, origin);
        }
    }

    /// Whether a queue or the disk holds up a publisher that is no session.
    pub(crate) fn must_wait(&mut self) -> bool {
        self.publisher.must_wait(now_ms())
    }
}
