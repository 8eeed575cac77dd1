//! A link that receives: credit, the parts of messages, and their acceptance.

use super::{Client, Event, Problem};
use crate::composites::Flag;
use crate::composites::performatives::{Disposition, Flow, Transfer};
use crate::composites::states::{Accepted, State};

impl Client {
    /// Gives credit for the messages up to this number. None is ever taken back.
    pub fn allow_up_to(&mut self, number: u64) {
        let begun = self.link.last + u64::from(self.link.arriving.is_some());
        let credit = number.saturating_sub(begun).min(i32::MAX as u64) as u32;
        if credit > self.link.credit {
            self.link.credit = credit;
            self.write(&self.flow());
        }
    }

    /// Asks for [`Peer::available`](super::Peer::available).
    pub fn ask_for_available(&mut self) {
        self.write(&Flow { echo: Flag(true), ..self.flow() });
    }

    /// The number of the last message that was accepted.
    pub fn accepted(&self) -> u64 {
        self.link.last - self.link.unaccepted.len() as u64
    }

    /// Accepts the messages up to this number.
    pub fn accept_up_to(&mut self, number: u64) {
        while self.accepted() < number
            && let Some(first) = self.link.unaccepted.pop_front()
        {
            let mut last = first;
            while self.accepted() < number
                && let Some(next) = self.link.unaccepted.pop_front_if(|id| Some(*id) == last.checked_add(1))
            {
                last = next;
            }
            let state = Some(State::Accepted(Accepted {}));
            self.write(&Disposition { is_receiver: true, first, last: Some(last), settled: true, state });
        }
    }

    pub(super) fn on_transfer(
        &mut self,
        transfer: &Transfer<'_>,
        part: &[u8],
    ) -> Result<Option<Event>, Problem> {
        self.session.next_incoming_id = self.session.next_incoming_id.wrapping_add(1);
        let link = &mut self.link;
        let (id, mut payload) = match (link.arriving.take(), transfer.delivery_id, transfer.message_format) {
            (Some((id, _)), Some(other), _) if other != id => {
                return Err(Problem::of(format_args!("expected the rest of the delivery {id}, got {other}")));
            }
            (Some(begun), ..) => begun,
            _ if link.credit == 0 => return Err(Problem::of("the server sent a message without credit")),
            (None, Some(id), None | Some(0)) => {
                (link.credit, link.delivery_count) = (link.credit - 1, link.delivery_count.wrapping_add(1));
                (id, Vec::new())
            }
            _ => return Err(Problem::of("expected a transfer with a delivery-id and the format 0")),
        };
        if transfer.aborted.0 {
            return Ok(None);
        }
        let (bytes, max) = (payload.len() + part.len(), self.request.message_max);
        if bytes > max {
            return Err(Problem::of(format_args!(
                "expected a message of at most {max} bytes, got {bytes} or more"
            )));
        }
        payload.extend_from_slice(part);
        if transfer.more.0 {
            link.arriving = Some((id, payload));
            return Ok(None);
        }
        payload.shrink_to_fit();
        link.unaccepted.push_back(id);
        link.last += 1;
        self.peer.available = self.peer.available.map(|count| count.saturating_sub(1));
        Ok(Some(Event::Message(link.last, payload)))
    }
}
