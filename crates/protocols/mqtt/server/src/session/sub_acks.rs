//! SUBACK, which waits until queues of other nodes have accepted or refused their consumers. No input is read
//! meanwhile.

use posthouse_model::errors::BrokerError;
use posthouse_mqtt::packet::{Kind, write_sub_ack};
use posthouse_mqtt::reason::Reason;
use posthouse_vhosts::connection::reply::Reply;

use crate::failure::Failure;
use crate::session::Session;
use crate::trace::ShownResults;

/// A consumer whose queue has not answered yet.
pub(crate) struct Undecided {
    pub(super) filter: Box<str>,
    pub(super) slot: u32,
    pub(super) decision: Reply<Result<(), BrokerError>>,
}

pub(super) struct SubAck {
    pub(super) id: u16,
    pub(super) reasons: Vec<Reason>,
    /// With the indexes of their reasons.
    pub(super) undecided: Vec<(usize, Undecided)>,
}

impl Session {
    /// Sends SUBACK, or keeps it until the session is woken.
    pub(super) fn answer_subscribe(&mut self, mut ack: SubAck) -> Result<(), Failure> {
        while let Some((index, Undecided { filter, decision, .. })) = ack.undecided.last_mut() {
            let Some(decision) = decision.check(self.client.waker()) else {
                self.sub_ack = Some(Box::new(ack));
                return Ok(());
            };
            if let Err(refusal) = decision {
                ack.reasons[*index] = self.note_refusal(filter, &refusal.into(), Kind::SubAck);
                self.unsubscribe(filter)?;
                self.wait_for_definitions();
            }
            ack.undecided.pop();
        }
        let start = self.out.bytes.len();
        write_sub_ack(&mut self.out.bytes, ack.id, self.version, &ack.reasons);
        self.check_size(start)?;
        self.note_sent(ShownResults(Kind::SubAck, ack.id, &ack.reasons));
        for slot in self.consuming.slots() {
            if self.consuming.consumer(slot).is_some_and(|consumer| !consumer.has_started) {
                self.consuming.start(&self.client, slot);
                if self.consuming.has_ended(&self.client, slot) {
                    self.on_queue_gone(slot)?;
                }
            }
        }
        Ok(())
    }
}
