//! `MessageAck`: what a consumer says about its messages.

use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::headers::amendment::Amendment;
use posthouse_node::session::consuming::settling::Verdict;
use posthouse_node::session::consuming::unacked::Unacked;
use posthouse_openwire::convert::FAILURE_CAUSE;
use posthouse_openwire::{AckKind, Exception, MessageAck, exception};
use posthouse_queue::removal::removed::Reason;

use super::Browsing;
use super::dispatched::Mismatch;
use crate::answers::Caller;
use crate::connection::Connection;
use crate::fault::Fault;

impl Connection {
    #[inline]
    pub(crate) fn on_ack(&mut self, caller: Caller, ack: &MessageAck<'_>) {
        let is_awaited = caller.correlation_id().is_some();
        match self.acknowledge(ack) {
            Ok(()) if is_awaited => self.when_handled(move |this| this.answer(caller, Ok(()))),
            Ok(()) => {}
            // The message came on the earlier socket, and is delivered again. The program can do nothing about that.
            Err(_) if self.registration.is_reconnect && !is_awaited && ack.transaction_id.is_none() => {}
            Err(fault) => self.fail_in_transaction(caller, ack.transaction_id.as_ref(), fault),
        }
    }

    fn acknowledge(&mut self, ack: &MessageAck<'_>) -> Result<(), Fault> {
        let key = (ack.consumer_id.session_id, ack.consumer_id.value);
        let verdict = verdict_of(ack.kind);
        let transaction = ack.transaction_id.as_ref().filter(|_| verdict == Some(Verdict::Acknowledge));
        let [first, last] = [&ack.first_message_id, &ack.last_message_id]
            .map(|id| Some(self.subscribers.named(id.as_ref()?)));
        let Some((subscriber, last)) = self.subscribers.get(key).zip(last) else {
            // The messages of a closed consumer are requeued already, and advisories need no acknowledgement.
            return transaction.map_or(Ok(()), |_| Err(unmatched(ack, Mismatch::Unknown)));
        };
        let was_full = subscriber.credit() == 0;
        let (dispatched, slots) = (&mut subscriber.dispatched, &subscriber.slots);
        let take = |unacked: &mut Unacked, tags| {
            unacked.take_all(tags, |run| run.consumer.is_some_and(|it| slots.contains(&it)))
        };
        let Self { client, consuming, deliveries, .. } = self;
        if subscriber.browsing != Browsing::No {
            // Whatever a browser says, it is done with its copies.
            if let Some(position) = dispatched.position(last) {
                for run in take(&mut deliveries.unacked, dispatched.settle(0..=position)) {
                    consuming.settle(client, deliveries, &run, Verdict::Acknowledge);
                }
            }
        } else if let Some(verdict) = verdict {
            let (first, count) = match ack.kind {
                AckKind::Individual | AckKind::Unmatched => (Some(last), 1),
                _ => (first, ack.message_count.max(0) as usize),
            };
            let positions = dispatched.range((first, last), count, transaction.is_some());
            let positions = positions.map_err(|mismatch| unmatched(ack, mismatch))?;
            if let Some(id) = transaction {
                let (open, number) = self.transactions.find(id)?;
                open.add_consumer(key);
                let runs = take(&mut deliveries.unacked, dispatched.hold(positions, number));
                runs.into_iter().for_each(|run| open.transaction.settle(run, verdict));
            } else {
                let cause =
                    ack.poison_cause.as_ref().filter(|_| ack.kind == AckKind::Poison).and_then(amendment_of);
                for run in take(&mut deliveries.unacked, dispatched.settle(positions)) {
                    cause.iter().for_each(|cause| run.amend(client, cause));
                    consuming.settle(client, deliveries, &run, verdict);
                }
            }
        } else if let Some(position) = dispatched.position(last) {
            dispatched.note_seen(position);
        }
        slots.iter().filter(|_| was_full).for_each(|slot| consuming.schedule_consumer(*slot));
        Ok(())
    }
}

/// Returns none for the kinds that only say that the program has the messages.
fn verdict_of(kind: AckKind) -> Option<Verdict> {
    match kind {
        AckKind::Standard | AckKind::Individual | AckKind::Unmatched => Some(Verdict::Acknowledge),
        AckKind::Poison => Some(Verdict::Reject(Reason::Nacked)),
        AckKind::Expired => Some(Verdict::Reject(Reason::Expired)),
        AckKind::Delivered | AckKind::Redelivered => None,
    }
}

#[cold]
fn unmatched(ack: &MessageAck<'_>, mismatch: Mismatch) -> Fault {
    let last = ack.last_message_id.as_ref().map(ToString::to_string).unwrap_or_default();
    let text = format!(
        "Unmatched acknowledge: the consumer {:.300} does not have {} messages that end with {last:.300}",
        ack.consumer_id.to_string(),
        ack.message_count,
    );
    let fault = Fault::new(exception::JMS, text);
    // The client has its messages in another order, which only a new connection changes.
    if mismatch == Mismatch::Count && ack.transaction_id.is_some() { fault.transient() } else { fault }
}

/// The header with which a dead letter keeps the cause that its consumer has given.
#[cold]
fn amendment_of(cause: &Exception<'_>) -> Option<Amendment> {
    let text = format!("{:.1000}", cause.to_string());
    let mut table = Vec::new();
    FieldTable(vec![(FAILURE_CAUSE.to_owned(), FieldValue::string(&text))]).encode(&mut table);
    Amendment::new(&table[size_of::<u32>()..])
}
