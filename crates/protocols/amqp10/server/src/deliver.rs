//! Serving outbound links: messages go from their queue's chunks into the connection's outbox.

use std::task::Poll;

use posthouse_amqp10::composites::Flag;
use posthouse_amqp10::composites::performatives::{Activity, Flow};
use posthouse_amqp10::fault::{Fault, condition};
use posthouse_amqp10::frame;
use posthouse_amqp10::message::{self, Delivery, Rest};
use posthouse_net::outbox::{BY_REFERENCE_BYTES, Outbox};
use posthouse_node::session::consuming::Consuming;
use posthouse_node::session::consuming::consumers::Consumer;
use posthouse_node::session::consuming::settling::Verdict;
use posthouse_queue::delivery::outlook::Outlook;
use posthouse_queue::delivery::run::Run;

use super::connection::Connection;
use super::links::{At, Link, Member, Outbound};
use super::outgoing::{Label, Outgoing, Payload};
use super::session::Session;
use super::timeouts::Pauses;

/// The deliveries of one turn of a link.
struct Turn<'a> {
    out: &'a mut Outbox,
    outgoing: &'a mut Outgoing,
    link: &'a mut Outbound,
    /// The tag and the size of the first message that the client does not take. It and the later ones are aborted.
    oversize: Option<(u64, usize)>,
}

impl Connection {
    /// Serves the ready consumers while the outbox has capacity.
    pub(super) fn deliver(&mut self) {
        while self.out.capacity() > 0 {
            let Some((slot, _)) = self.consuming.next_ready() else { break };
            if let Some(at) = self.link_of(slot) {
                self.tell_activity(at, slot);
                self.serve(at, slot);
            }
        }
        // Some links settle their deliveries themselves.
        self.consuming.flush(&self.client);
    }

    /// The link of the consumer in a slot.
    pub(super) fn link_of(&mut self, slot: u32) -> Option<At> {
        self.consuming
            .consumer(slot)
            .map(|consumer| At { channel: consumer.channel - 1, handle: consumer.writer })
    }

    fn serve(&mut self, at: At, slot: u32) {
        let Some(session) = self.sessions.get(at.channel) else { return };
        let Session { links, deliveries, outgoing, pauses, .. } = &mut *session;
        let Some(Link::Outbound(link)) = links.get(at.handle) else { return };
        let (bytes, first_tag) = (self.out.capacity(), deliveries.unacked.last_tag() + 1);
        let room = if pauses.contains(slot) {
            pauses.make_way(&self.client, &mut self.consuming, slot);
            0
        } else {
            self.consuming.consumer(slot).map_or(0, |consumer| room_of(consumer))
        };
        self.consuming.grant(slot, link.credit.left.min(outgoing.room()).min(room));
        let mut turn = Turn { out: &mut self.out, outgoing, link, oversize: None };
        let write = |consumer: &Consumer<u32>, run: &Run, tag| turn.write(consumer, run, tag);
        self.consuming.serve(&self.client, &mut self.publishing, deliveries, slot, bytes, write);
        let Turn { link, outgoing, oversize, .. } = turn;
        if link.members.len() > 1 && deliveries.unacked.last_tag() >= first_tag {
            link.pass_turn(&mut self.consuming, slot);
        }
        if link.is_settled {
            let last_tag = oversize.map_or(deliveries.unacked.last_tag(), |(tag, _)| tag - 1);
            for run in deliveries.unacked.take_all(first_tag..=last_tag, |_| true) {
                self.consuming.settle(&self.client, deliveries, &run, Verdict::Acknowledge);
            }
        }
        if let Some((_, size)) = oversize {
            let why = format!("a message has {size} bytes, and the link takes {}", link.max_message_bytes);
            return self.fail_link(at, &Fault::new(condition::MESSAGE_SIZE_EXCEEDED, why));
        }
        // The link is served again when its session's window opens.
        if !outgoing.is_behind() && link.credit.owes_answer(link.is_at_end(&mut self.consuming, pauses)) {
            self.answer_flow(at, slot);
        }
    }

    /// Answers a drain or an echo, once it is known how many messages are left.
    fn answer_flow(&mut self, at: At, slot: u32) {
        let Some(session) = self.sessions.get(at.channel) else { return };
        let Some(Link::Outbound(link)) = session.links.get(at.handle) else { return };
        let (is_at_end, is_empty) =
            (link.is_at_end(&mut self.consuming, &session.pauses), self.consuming.is_at_end(slot));
        let Some(consumer) = self.consuming.consumer(slot).filter(|consumer| consumer.has_started) else {
            return;
        };
        let available = match link.members.len() {
            1 if is_empty => Poll::Ready(Some(0)),
            1 => consumer.available(&self.client),
            _ => Poll::Ready(None),
        };
        let Poll::Ready(available) = available else { return };
        let Some((count, credit, drain)) = link.credit.take_answer(is_at_end) else { return };
        if drain.0 && credit == 0 {
            for &Member { slot, .. } in &link.members {
                self.consuming.forget_end(slot);
                // Its queue must learn that it has no credit.
                self.consuming.revoke_credit(&self.client, slot);
                self.consuming.schedule_consumer(slot);
            }
        }
        let flow =
            Flow { drain, available: available.map(capped), ..session.flow_of(at.handle, count, credit) };
        self.send(at.channel, &flow);
    }

    /// Tells the client when a link has become, or has ceased to be, its queue's single active consumer.
    fn tell_activity(&mut self, at: At, slot: u32) {
        let Some(session) = self.sessions.get(at.channel).filter(|it| !it.outgoing.is_behind()) else {
            return;
        };
        let Some(Link::Outbound(link)) = session.links.get(at.handle) else { return };
        if !link.is_watching {
            return;
        }
        let Some(consumer) = self.consuming.consumer(slot).filter(|consumer| consumer.has_started) else {
            return;
        };
        let Outlook { available, is_active } = consumer.watch(&self.client);
        if is_active.is_some() && std::mem::replace(&mut link.told_active, is_active) != is_active {
            let (count, credit, drain) =
                (link.credit.delivery_count, link.credit.left, Flag(link.credit.is_draining));
            let (available, properties) = (available.map(capped), Activity(is_active));
            let flow = Flow { drain, available, properties, ..session.flow_of(at.handle, count, credit) };
            self.send(at.channel, &flow);
        }
    }
}

impl Outbound {
    /// Whether none of its consumers can get anything more, so that a drain ends.
    fn is_at_end(&self, consuming: &mut Consuming<u32>, pauses: &Pauses) -> bool {
        self.members.iter().all(|&Member { slot, .. }| {
            consuming.is_at_end(slot)
                || pauses.contains(slot)
                || consuming.consumer(slot).is_some_and(|consumer| room_of(consumer) == 0)
        })
    }

    /// Puts a member that has used credit last in line for more. The queues of the others learn what is left.
    fn pass_turn(&mut self, consuming: &mut Consuming<u32>, slot: u32) {
        let served = self.members.iter().position(|member| member.slot == slot);
        self.members.rotate_left(served.map_or(0, |index| index + 1));
        self.members.iter().for_each(|member| consuming.schedule_consumer(member.slot));
    }
}

/// How many more deliveries the option `consumer.prefetchSize` allows.
fn room_of(consumer: &Consumer<u32>) -> u32 {
    match consumer.prefetch {
        0 => u32::MAX,
        prefetch => u32::from(prefetch).saturating_sub(consumer.unacked),
    }
}

/// A number of messages for a flow frame. Java has no larger integer.
fn capped(messages: u64) -> u32 {
    messages.min(i32::MAX as u64) as u32
}

impl Turn<'_> {
    fn write(&mut self, consumer: &Consumer<u32>, run: &Run, first_tag: u64) {
        self.link.credit.spend(run.count);
        let mut offset = run.offset as usize;
        for ((seq, record), tag) in run.records().zip(first_tag..) {
            let label =
                Label { handle: consumer.writer, id: (tag - 1) as u32, is_settled: self.link.is_settled };
            let stream_offset = consumer.queue.is_stream.then_some(seq);
            let (attempts, habits) = (run.attempts, self.link.habits);
            let delivery = Delivery { redelivered: run.redelivered, attempts, stream_offset, habits };
            let out = &mut self.out.bytes;
            let start = self.outgoing.begin(out, label, false, false);
            let head_at = out.len();
            let Rest { body, footer } = message::write_head(out, &record, delivery);
            let end = out.len() + body.len() + footer.len();
            if self.oversize.is_some() || (end - head_at) as u64 > self.link.max_message_bytes {
                self.oversize.get_or_insert((tag, end - head_at));
                out.truncate(start);
                self.outgoing.send(self.out, label, None);
            } else if body.len() < BY_REFERENCE_BYTES && self.outgoing.admit(end - start) {
                out.extend_from_slice(body);
                out.extend_from_slice(footer);
                frame::set_size(out, start, end - start);
            } else {
                let (head, body_at) = (out[head_at..].to_vec().into(), offset + record.body_offset());
                out.truncate(start);
                let body = Some((run.chunk.clone(), body_at..body_at + body.len()));
                self.outgoing.send(
                    self.out,
                    label,
                    Some(Payload { head, body, footer: footer.to_vec().into() }),
                );
            }
            offset += record.len();
        }
    }
}
