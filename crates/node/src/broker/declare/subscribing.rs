//! Adds consumers of streams, removes consumers, and deletes auto-delete queues with their last one.

use std::sync::Arc;

use posthouse_model::args::streams::StreamConsumerArguments;
use posthouse_model::errors::{BrokerError, Resource};
use posthouse_model::ids::Seq;
use posthouse_queue::delivery::consumers::ConsumerId;
use posthouse_queue::stream::ReaderOptions;
use posthouse_queue::stream::filter::Filter;
use posthouse_queue::stream::offsets::{NAMES_MAX, TooManyNames};
use posthouse_queue::stream::progress::Progress;
use posthouse_vhosts::connection::waker::ConsumerWaker;
use posthouse_vhosts::limits::Kind;
use posthouse_vhosts::queue::expiry;
use posthouse_vhosts::queue::handle::{QueueHandle, QueueState};
use posthouse_vhosts::queue::update::{Effects, update, update_in_log_order};
use posthouse_vhosts::vhost::VirtualHost;
use tracing::warn;

use crate::broker::Broker;
use crate::broker::declare::DeleteIf;

impl Broker {
    /// Adds a consumer to a stream. Its offset is stored under `name`, if that is given.
    ///
    /// # Errors
    /// When the stream was deleted, or when it or its virtual host stores the offsets of too many names.
    pub fn add_reader(
        &self,
        queue: &Arc<QueueHandle>,
        consumer: ConsumerId,
        waker: ConsumerWaker,
        arguments: &StreamConsumerArguments,
        name: Option<&[u8]>,
    ) -> Result<(), BrokerError> {
        self.resume_reader(queue, consumer, waker, arguments, (name, Progress::default())).map(drop)
    }

    /// Like [`Self::add_reader`], for a consumer that may already have made progress. Returns the number of its first
    /// message, if known.
    ///
    /// # Errors
    /// As [`Self::add_reader`].
    pub(crate) fn resume_reader(
        &self,
        queue: &Arc<QueueHandle>,
        consumer: ConsumerId,
        waker: ConsumerWaker,
        arguments: &StreamConsumerArguments,
        (name, progress): (Option<&[u8]>, Progress),
    ) -> Result<Option<Seq>, BrokerError> {
        let definition = &queue.definition;
        let vhost = self.vhost(&definition.vhost).ok();
        if let Some((vhost, name)) = vhost.as_ref().zip(name)
            && progress.next.is_none()
            && queue.lock().machine.stream().is_some_and(|stream| stream.stored_offset(name).is_none())
        {
            vhost.ledger().admit(Kind::StreamOffsets, name.len())?;
        }
        // The consumers of one group share the partitions of a super stream.
        let turn = match arguments.single_active {
            true => {
                let order =
                    |vhost: Arc<VirtualHost>| vhost.look(|inner| inner.topology.partition_order(queue.id));
                Some(vhost.clone().and_then(order).unwrap_or(0))
            }
            false => None,
        };
        let filter = (!arguments.filter.is_empty()).then(|| Filter {
            values: arguments.filter.iter().map(|value| value.as_slice().into()).collect(),
            match_unfiltered: arguments.match_unfiltered,
        });
        let (start, name) = (arguments.offset, name.map(Into::into));
        let selector = arguments.selector.clone();
        let options = ReaderOptions { start, filter, selector, name, turn, progress, ..Default::default() };
        let added = update_in_log_order(self.services(), queue, |state, effects| {
            let stream = state.machine.stream()?;
            let added = stream.add_reader(consumer, waker, options, &mut effects.consumers);
            Some(added.map(|()| (stream.next_seq(), stream.reads_from(consumer))))
        });
        match added.flatten() {
            Some(Ok((next_offset, offset))) => {
                if let Some(offset) = offset.filter(|&offset| offset > next_offset) {
                    warn!(
                        vhost = %definition.vhost,
                        queue = %definition.name,
                        offset,
                        next_offset,
                        "stream consumer waits for an offset beyond the end; a time must be an AMQP timestamp, not a \
                         number",
                    );
                }
                // The start is not known yet for a single active consumer, or for an offset beyond the end.
                Ok(offset.filter(|&offset| turn.is_none() && offset <= next_offset))
            }
            Some(Err(TooManyNames)) => {
                vhost.inspect(|vhost| vhost.ledger().note_refused(Kind::StreamOffsets));
                let resource = Resource::queue(&definition.vhost, &definition.name);
                Err(BrokerError::TooManyStoredOffsets { stream: resource.into(), limit: NAMES_MAX })
            }
            None => Err(BrokerError::no_queue(&definition.vhost, &definition.name)),
        }
    }

    /// Removes a consumer. An auto-delete queue is deleted with its last one.
    pub fn remove_consumer(&self, vhost: &VirtualHost, queue: &Arc<QueueHandle>, consumer: ConsumerId) {
        let remove = |state: &mut QueueState, effects: &mut Effects<'_>| {
            let unused = state.machine.remove_consumer(consumer, &mut effects.consumers);
            expiry::expire_now(self.services(), queue, state);
            if unused {
                expiry::begin_lease(effects, queue, state);
            }
            unused
        };
        // Another consumer of a stream may become active, at the offset that is stored under its name.
        let unused = match queue.has_stream_here {
            true => update_in_log_order(self.services(), queue, remove),
            false => update(self.services(), queue, remove),
        };
        let unused = unused.unwrap_or(false);
        let is_awaited = || self.absences.get().is_some_and(|absences| absences.awaits_consumers(queue.id));
        if unused && queue.definition.auto_delete && !is_awaited() {
            // The queue stays if another consumer was added meanwhile.
            let _ = self.remove_queue(vhost, queue, DeleteIf { unused: true, empty: false });
        }
    }
}
