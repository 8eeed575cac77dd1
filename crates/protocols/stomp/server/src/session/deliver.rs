//! Serving subscriptions: messages go from their queue's chunks into the connection's output.

use std::ops::Range;

use posthouse_model::message::record::Record;
use posthouse_net::outbox::{BY_REFERENCE_BYTES, Outbox};
use posthouse_node::session::consuming::consumers::Consumer;
use posthouse_queue::delivery::run::Run;
use posthouse_stomp::message::Delivery;
use posthouse_stomp::subscribe::AckMode;
use posthouse_stomp::write::END;

use super::Session;
use super::message_ids::{MessageIds, id_in_queue};
use super::subscribing::{Browsing, Feed};

impl Session {
    /// Serves the ready subscriptions while the output has capacity.
    pub(super) fn deliver(&mut self) {
        while self.out.capacity() > 0 {
            let Some((slot, _)) = self.consuming.next_ready() else { break };
            let Some(browsing) = self.consuming.consumer(slot).map(|consumer| consumer.writer.browsing)
            else {
                continue;
            };
            if browsing == Browsing::Ended {
                continue;
            }
            let (bytes, out, ids) = (self.out.capacity(), &mut self.out, &mut self.ids);
            let write = |consumer: &Consumer<Feed>, run: &Run, first_tag| {
                write_run(out, ids.as_deref_mut(), consumer, run, first_tag)
            };
            self.consuming.serve(
                &self.client,
                &mut self.publishing,
                &mut self.deliveries,
                slot,
                bytes,
                write,
            );
            if browsing == Browsing::Running
                && self.consuming.is_at_end(slot)
                && let Some(consumer) = self.consuming.consumer(slot)
            {
                consumer.writer.browsing = Browsing::Ended;
                consumer.writer.writer.write_end(&mut self.out.bytes, &consumer.queue.definition.name);
            }
        }
    }
}

fn write_run(
    out: &mut Outbox,
    mut ids: Option<&mut MessageIds>,
    consumer: &Consumer<Feed>,
    run: &Run,
    first_tag: u64,
) {
    let (writer, is_stream) = (&consumer.writer.writer, consumer.queue.is_stream);
    let needs_acks = consumer.writer.ack != AckMode::Auto && !consumer.browses;
    let (attempts, known) = run.attempts.headers();
    // The last message, and where the end of its head is in the output. Most messages of a run are alike.
    let (mut offset, mut last) = (run.offset, None::<(Record<'_>, Range<usize>)>);
    for index in 0..u64::from(run.count) {
        let Some(record) = run.chunk.record_at(offset) else { return };
        let tag = first_tag + index;
        let id = ids.as_mut().and_then(|ids| {
            let id = id_in_queue(&record, consumer.queue.id, run.first_seq + index);
            (!needs_acks || ids.add(&id, tag)).then_some(id)
        });
        match id {
            Some(id) => writer.begin_with_id(&mut out.bytes, tag, &id),
            None => writer.begin(&mut out.bytes, tag),
        }
        match last.as_ref().filter(|(last, _)| !is_stream && last.is_like(&record)) {
            Some((_, head)) => out.bytes.extend_from_within(head.clone()),
            None => {
                let (start, number) = (out.bytes.len(), [("x-stream-offset", run.first_seq + index)]);
                let counts = if is_stream { &number[..] } else { &attempts[..known] };
                let is_repeated = run.redelivered || !is_stream && record.redelivered();
                writer.end_head(&mut out.bytes, &record, Delivery { is_repeated, counts });
                last = Some((record, start..out.bytes.len()));
            }
        }
        let body = record.body();
        if body.len() < BY_REFERENCE_BYTES {
            out.bytes.extend_from_slice(body);
        } else {
            let start = offset as usize + record.body_offset();
            out.push_piece(&run.chunk, start, start + body.len());
        }
        out.bytes.push(END);
        offset += record.len() as u32;
    }
}
