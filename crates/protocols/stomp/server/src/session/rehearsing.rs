//! Holds a frame back until the identity provider has said what its checks need to know.

use std::ops::ControlFlow;

use posthouse_node::session::permissions::Operation;
use posthouse_stomp::destination::{Destination, is_temporary};
use posthouse_stomp::error::StompError;
use posthouse_stomp::frame::{Command, Frame};
use posthouse_stomp::subscribe::Unsubscribe;

use super::Session;
use super::steps::{Pending, Step};
use crate::failure::Failure;

impl Session {
    /// Returns whether a frame can be handled now. If not, the session is woken when it can.
    #[inline(never)]
    pub(super) fn is_prepared_for(&mut self, frame: &Frame<'_>) -> Result<bool, Failure> {
        if let ControlFlow::Break(is_ready) = self.client.begin_rehearsal(&mut self.publishing)? {
            return Ok(is_ready);
        }
        // An invalid frame is refused when it is handled.
        let _ = self.rehearse(frame);
        Ok(self.client.end_rehearsal())
    }

    fn rehearse(&mut self, frame: &Frame<'_>) -> Result<(), StompError> {
        match frame.command {
            Command::Send => self.rehearse_send(frame)?,
            Command::Subscribe => self.rehearse_steps(&self.plan_subscription(frame)?),
            Command::Unsubscribe => {
                if let Some(name) = self.queue_to_delete(&Unsubscribe::read(frame, &self.agreed.client_id)?) {
                    self.client.rehearse(Operation::DeleteQueue(&name));
                }
            }
            Command::Commit => {
                let transaction = self.transactions.find(&frame.required("transaction")?)?;
                transaction.rehearse(&mut self.client, &mut self.publishing, None);
            }
            _ => {}
        }
        Ok(())
    }

    fn rehearse_send(&mut self, frame: &Frame<'_>) -> Result<(), StompError> {
        let send = self.read_send(frame)?;
        if let Some(reply_to) = send.reply_to.as_deref().filter(|reply_to| is_temporary(reply_to)) {
            self.prepare_replies(frame, reply_to)?.inspect(|pending| self.rehearse_steps(pending));
        }
        for member in self.members_of(&send.destination)? {
            let destination = Destination::read(&member)?;
            self.missing_queue(frame, &destination)?.inspect(|request| request.rehearse(&mut self.client));
            let (exchange, key) = destination.route(&self.agreed.settings.topic_exchange)?;
            // Its headers are texts, so they name no further keys.
            let publishing = self.publishing.get(&self.client);
            publishing.rehearse(&mut self.client, (member.as_bytes(), exchange, key), None, None);
        }
        Ok(())
    }

    fn rehearse_steps(&mut self, pending: &Pending) {
        for step in pending.steps() {
            match step {
                Step::Define(defining) | Step::DefineTemporary(_, defining) => {
                    defining.request().rehearse(&mut self.client)
                }
                Step::Consume(new) => self.client.rehearse(Operation::Consume(&new.queue)),
                Step::Renew(binding) => {
                    self.client.rehearse(Operation::DeleteQueue(binding.destination.name()))
                }
                Step::UnbindOthers(kept) => {
                    self.other_bindings(kept)
                        .iter()
                        .for_each(|binding| self.client.rehearse(Operation::Unbind(binding)));
                }
                _ => {}
            }
        }
    }
}
