//! ACK and NACK.

use posthouse_model::queue_record::attempts::Return;
use posthouse_model::queue_settings::presets::Preset;
use posthouse_node::session::consuming::settling::Verdict;
use posthouse_node::session::consuming::unacked::Outstanding;
use posthouse_queue::removal::removed::Reason;
use posthouse_stomp::error::StompError;
use posthouse_stomp::frame::{Command, Frame};
use posthouse_stomp::message::{named_delivery, named_message, requeues};
use posthouse_stomp::subscribe::AckMode;

use super::Session;
use crate::failure::Failure;

impl Session {
    /// Settles a delivery, with the earlier ones of its subscription if that is its mode. In a transaction the commit
    /// does that.
    pub(super) fn on_ack(&mut self, frame: &Frame<'_>) -> Result<(), Failure> {
        let by_id =
            self.ids.as_ref().and_then(|ids| Some(ids.find(&named_message(frame, self.agreed.version)?)));
        let tag = match by_id {
            // An unknown id is that of a message that is settled, like the number 0.
            Some(tag) => tag.unwrap_or(0),
            None => named_delivery(frame, self.agreed.version, &self.agreed.session)?,
        };
        let verdict = match frame.command {
            Command::Ack => Verdict::Acknowledge,
            _ if requeues(frame)? => Verdict::Return(Return::Nacked),
            _ => Verdict::Reject(Reason::Nacked),
        };
        let is_plain_nack = frame.command == Command::Nack && frame.header("requeue").is_none();
        let name = frame.header("transaction");
        let mut transaction = name.map(|name| self.transactions.find(&name)).transpose()?;
        let unacked = &mut self.deliveries.unacked;
        let Some(slot) = unacked.find(tag).map(|run| run.consumer) else {
            // It is settled already, or needs no settling, like the end of a browser.
            if tag == 0 || unacked.was_given(tag) {
                return Ok(());
            }
            let detail = format!("expected a message that was delivered, got number {tag}");
            return Err(StompError::new("Invalid header", detail).into());
        };
        let feed = slot.and_then(|slot| Some((slot, &mut self.consuming.consumer(slot)?.writer)));
        let earlier = feed.filter(|(_, feed)| feed.ack == AckMode::Client).map(|(slot, feed)| {
            // An ABORT may have put back deliveries of a sibling.
            let first = if feed.siblings.is_empty() {
                std::mem::replace(&mut feed.settled_through, tag) + 1
            } else {
                1
            };
            let is_own = |other| other == slot || feed.siblings.contains(&other);
            unacked.take_all(first..=tag - 1, |run| run.consumer.is_some_and(is_own))
        });
        let last: Option<Outstanding> = unacked.take_one(tag);
        for run in earlier.into_iter().flatten().chain(last) {
            // ActiveMQ dead-letters at a NACK.
            let is_poison = is_plain_nack
                && (!self.agreed.settings.nack_requeues || run.queue.preset() == Some(Preset::ActiveMq));
            let verdict = if is_poison { Verdict::Reject(Reason::Nacked) } else { verdict };
            match &mut transaction {
                Some(transaction) => transaction.settle(run, verdict),
                None => {
                    self.ids.iter_mut().for_each(|ids| ids.remove(&run));
                    self.consuming.settle(&self.client, &mut self.deliveries, &run, verdict);
                }
            }
        }
        Ok(())
    }
}
