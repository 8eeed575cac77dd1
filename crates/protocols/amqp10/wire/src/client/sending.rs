//! A link that sends: frames within the peer's limits, and its answers. A delivery id is a message's number less 1.

use super::{Answer, Client, Event, Problem};
use crate::composites::performatives::{Disposition, Transfer};
use crate::composites::states::{Outcome, State};
use crate::composites::{Binary, Flag};
use crate::frame::{self, Kind};

/// No transfer is added to so much output.
const OUTPUT_BYTES: usize = 256 << 10;

/// More than a transfer's frame has before its payload.
const TRANSFER_BYTES: usize = 64;

impl Client {
    /// Whether [`Self::send`] may be called.
    pub fn can_send(&self) -> bool {
        self.has_credit() && self.link.leaving.is_none() && self.has_room()
    }

    fn has_room(&self) -> bool {
        self.session.room > 0 && self.out.len() < OUTPUT_BYTES
    }

    /// Sends the next message.
    pub fn send(&mut self, payload: Vec<u8>) {
        debug_assert!(self.can_send());
        let link = &mut self.link;
        (link.credit, link.delivery_count) = (link.credit - 1, link.delivery_count.wrapping_add(1));
        (link.last, link.leaving) = (link.last + 1, Some((payload, 0)));
        link.unanswered.insert(link.last);
        self.write_transfers();
    }

    pub(super) fn write_transfers(&mut self) {
        while self.has_room()
            && let Some((payload, done)) = self.link.leaving.take()
        {
            let end = payload.len().min(done + self.frame_max_out - TRANSFER_BYTES);
            let tag = self.link.last.to_be_bytes();
            let transfer = Transfer {
                delivery_id: Some((self.link.last - 1) as u32),
                delivery_tag: Some(Binary(&tag)),
                message_format: Some(0),
                more: Flag(end < payload.len()),
                ..Transfer::default()
            };
            let start = frame::write(&mut self.out, Kind::Amqp, 0, &transfer);
            self.out.extend_from_slice(&payload[done..end]);
            let bytes = self.out.len() - start;
            frame::set_size(&mut self.out, start, bytes);
            self.session.next_outgoing_id = self.session.next_outgoing_id.wrapping_add(1);
            self.session.room -= 1;
            self.link.leaving = transfer.more.0.then_some((payload, end));
        }
    }

    pub(super) fn on_disposition(
        &mut self,
        got: &Disposition<'_>,
        events: &mut Vec<Event>,
    ) -> Result<(), Problem> {
        let answer = match got.state.as_ref().and_then(State::outcome) {
            _ if !got.is_receiver => return Ok(()),
            None if !got.settled => return Ok(()),
            None => Answer::Refused(Problem::of("it settles them without an outcome")),
            Some(Outcome::Accepted(_)) => Answer::Accepted,
            Some(Outcome::Released(_)) => Answer::Released,
            Some(Outcome::Modified(_)) => Answer::Refused(Problem::of("its outcome is 'modified'")),
            Some(Outcome::Rejected(it)) => Answer::Refused(Problem::of_peer(it.error, "it gives no reason")),
        };
        // Ids wrap around, so they are counted back from the newest.
        let newest = self.link.last;
        let number = |id: u32| newest.saturating_sub((newest as u32).wrapping_sub(id).wrapping_sub(1).into());
        let (first, last) = (number(got.first), number(got.last.unwrap_or(got.first)));
        let is_early = answer == Answer::Accepted && last == newest && self.link.leaving.is_some();
        if first == 0 || first > last || is_early {
            return Err(Problem::of("the server answered a message that was not sent"));
        }
        let answered = self.link.unanswered.extract_if(first..=last, |_| true);
        events.extend(answered.map(|number| Event::Answer(number, answer.clone())));
        if !got.settled {
            self.write(&Disposition {
                first: got.first,
                last: got.last,
                settled: true,
                ..Disposition::default()
            });
        }
        Ok(())
    }
}
