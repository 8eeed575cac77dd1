//! `basic.get`

use posthouse_amqp::messages::content;
use posthouse_amqp::messages::deliver::GetOk;
use posthouse_amqp::method::Method;
use posthouse_model::errors::reply::ReplyError;
use posthouse_node::session::consuming::Got;
use posthouse_queue::delivery::run::Run;

use super::delivery_headers::with_attempts;
use super::push_body;
use crate::channel;
use crate::session::{Deferred, DeferredGet, Failure, Session};

const GET_IDS: (u16, u16) = (60, 70);

impl Session {
    /// `basic.get`
    pub(crate) fn basic_get(&mut self, number: u16, name: &str, no_ack: bool) -> Result<(), ReplyError> {
        let name = self.queue_name(number, name)?;
        let queue = self.client.queue_to_consume(&name)?;
        let Some(channel) = channel::find(&mut self.channels, number) else { return Ok(()) };
        if channel.last_got.replace(queue.id) != Some(queue.id) {
            self.client.audit("get", &name);
        }
        let (publishing, deliveries) = (&mut self.publishing, &mut channel.deliveries);
        match self.consuming.get(&self.client, publishing, deliveries, &queue, no_ack)? {
            Got::Nothing => self.send(number, &Method::BasicGetEmpty {}),
            Got::NotYet => {
                self.deferred = Some(Deferred::Get(DeferredGet { channel: number, queue: name, no_ack }));
                self.check_majority();
            }
            Got::Message { run, tag, left } => self.write_get_ok(number, &run, tag, left),
        }
        Ok(())
    }

    fn write_get_ok(&mut self, number: u16, run: &Run, delivery_tag: u64, left: u64) {
        let Some(record) = run.chunk.record_at(run.offset) else { return };
        let message_count = u32::try_from(left).unwrap_or(u32::MAX);
        let redelivered = run.redelivered || record.redelivered();
        let ok = GetOk { delivery_tag, redelivered, route: record.route(), message_count };
        ok.write_method(&mut self.out.bytes, number);
        let header = with_attempts(&record, run.attempts, self.peer.frame_max);
        content::write_header(&mut self.out.bytes, number, &header);
        push_body(&mut self.out, number, &run.chunk, run.offset, &record, self.peer.frame_max);
    }

    /// Retries a `basic.get` that waited for its message to be paged in.
    pub(crate) fn retry_get(
        &mut self,
        DeferredGet { channel, queue, no_ack }: DeferredGet,
    ) -> Result<(), Failure> {
        match self.basic_get(channel, &queue, no_ack) {
            Ok(()) => Ok(()),
            Err(error) => self.fail(channel, Failure { error, ids: GET_IDS }),
        }
    }
}
