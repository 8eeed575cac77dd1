//! Receipts, in the order of their frames. That of a SEND, a COMMIT or a DISCONNECT is a confirm of all messages so
//! far.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use posthouse_node::publish::confirms::Confirms;
use posthouse_node::publish::publishing::Answers;
use posthouse_stomp::error::StompError;
use posthouse_stomp::write;
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::sender::Origin;
use posthouse_vhosts::vhost::activity::Counted;

use super::Session;
use crate::failure::Failure;

/// The input stops while the receipts that wait take more bytes than this.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// The frame that a receipt is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Of {
    /// The last publish, which is a SEND.
    Send,
    /// The last publish, which is a COMMIT.
    Commit,
    /// A later frame.
    Other,
}

#[derive(Clone, Copy, Debug)]
struct Waiting {
    /// The last publish that it waits for.
    through: u64,
    of: Of,
    id_bytes: usize,
}

/// The publishes of a connection, numbered from 1, and the receipts that wait for them. A commit is one publish.
#[derive(Debug, Default)]
pub(super) struct Receipts {
    confirms: Confirms,
    waiting: VecDeque<Waiting>,
    /// Their identifiers, one after the other from `first_id`.
    ids: Vec<u8>,
    first_id: usize,
    /// How many of them are of a SEND, and how many of those the virtual host has not counted yet.
    of_sends: u64,
    uncounted: u64,
    /// The positions at which all commits are durable.
    committed: Positions,
    /// The first publish that a queue has refused.
    refused: Option<u64>,
}

impl Receipts {
    /// Returns the number of the next publish.
    #[inline]
    pub(super) fn next_number(&self) -> u64 {
        self.confirms.last_published() + 1
    }

    /// Counts a SEND.
    #[inline]
    pub(super) fn published(&mut self) {
        self.confirms.published();
    }

    /// Counts a commit, which is durable at these positions.
    pub(super) fn committed(&mut self, needs: Positions) {
        self.committed = self.committed.max(needs);
        self.confirms.published();
    }

    /// Adds a receipt that waits for all publishes so far.
    #[inline]
    pub(super) fn confirm_with(&mut self, id: &str, of: Of) {
        self.add(id, self.confirms.last_published(), of);
    }

    fn add(&mut self, id: &str, through: u64, of: Of) {
        if self.refused.is_none_or(|refused| through < refused) {
            self.waiting.push_back(Waiting { through, of, id_bytes: id.len() });
            self.ids.extend_from_slice(id.as_bytes());
            self.of_sends += u64::from(of == Of::Send);
            self.uncounted += u64::from(of == Of::Send);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    #[inline]
    pub(super) fn are_too_many(&self) -> bool {
        self.ids.len() - self.first_id + self.waiting.len() * size_of::<Waiting>() > WAITING_BYTES_MAX
    }

    /// Returns how many SENDs wait for their receipt.
    pub(super) fn of_publishes(&self) -> u64 {
        self.of_sends
    }

    /// Drops the receipts that would cover a refused publish. Returns the error, unless an earlier publish has one.
    #[cold]
    fn refuse(&mut self, number: u64) -> Option<Failure> {
        if self.refused.is_some_and(|earlier| earlier <= number) {
            return None;
        }
        self.refused = Some(number);
        let mut own = None;
        while let Some(last) = self.waiting.pop_back_if(|last| last.through >= number) {
            let id = self.ids.split_off(self.ids.len() - last.id_bytes);
            self.of_sends -= u64::from(last.of == Of::Send);
            own = own.or((last.through == number && last.of != Of::Other).then_some(id));
        }
        let detail = format!(
            "a queue is full or cannot be reached, and has refused publish {number} of this connection, where a \
             COMMIT counts as one; later ones may not have arrived either"
        );
        let own = own.map(|id| String::from_utf8_lossy(&id).into_owned());
        Some(Failure::from(StompError::new("Message refused", detail)).of_frame(own.as_deref()))
    }

    /// Removes the receipts that are due. Returns how many were of a SEND.
    fn take_due(&mut self, passed: Positions, mut due: impl FnMut(&[u8])) -> u64 {
        self.confirms.confirm(passed);
        let (confirmed, before) =
            (self.confirms.last_published() - self.confirms.unconfirmed(), self.of_sends);
        while let Some(first) = self.waiting.pop_front_if(|first| first.through <= confirmed) {
            due(&self.ids[self.first_id..][..first.id_bytes]);
            self.first_id += first.id_bytes;
            self.of_sends -= u64::from(first.of == Of::Send);
        }
        if self.first_id > self.ids.len() / 2 {
            self.ids.drain(..std::mem::take(&mut self.first_id));
        }
        before - self.of_sends
    }
}

impl Session {
    /// Sends the receipt of a frame that has taken effect, after those of earlier frames.
    pub(super) fn send_receipt(&mut self, id: &str) {
        match self.receipts.waiting.back() {
            Some(last) => self.receipts.add(id, last.through, Of::Other),
            None if self.receipts.refused.is_some() => {}
            None => write::receipt(&mut self.out.bytes, self.agreed.version, id.as_bytes()),
        }
    }

    /// Notes what the enqueued publishes wait for, sends the receipts that are due, and asks to be woken for the rest.
    pub(super) fn note_answers(&mut self) {
        let Answers { refused, needs } = self.publishing.take_answers(&self.client);
        self.refuse(refused);
        if let Some(needs) = needs {
            self.receipts.confirms.note_batch(needs.max(self.receipts.committed));
        }
        if self.receipts.confirms.unconfirmed() == 0 && self.receipts.is_empty() {
            return;
        }
        let (passed, refused) = self.client.passed_and_refused();
        self.refuse(refused);
        let confirmed =
            self.receipts.take_due(passed, |id| write::receipt(&mut self.out.bytes, self.agreed.version, id));
        self.published.confirm += confirmed;
        self.client.count(Counted::ConfirmWanted, std::mem::take(&mut self.receipts.uncounted));
        self.client.count(Counted::Confirmed, confirmed);
        self.client.info.unconfirmed.store(self.receipts.of_sends, Relaxed);
        if let Some(needs) = self.receipts.confirms.waits_for().filter(|_| !self.receipts.is_empty()) {
            self.client.wake_after(needs);
        }
    }

    /// Ends the connection for publishes that a queue has refused: STOMP has no other way to say so.
    #[inline]
    pub(super) fn refuse(&mut self, refused: Vec<Origin>) {
        let first = refused.into_iter().map(|(_, number)| number).min();
        if let Some(failure) = first.and_then(|number| self.receipts.refuse(number)) {
            // It concerns an earlier frame than any other failure does.
            self.failure = Some(failure);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(lsn: u64) -> Positions {
        Positions { lsn, ..Positions::default() }
    }

    fn due(receipts: &mut Receipts, lsn: u64) -> Vec<String> {
        let mut ids = Vec::new();
        receipts.take_due(at(lsn), |id| ids.push(String::from_utf8(id.to_vec()).unwrap()));
        ids
    }

    fn sends(ids: &[(&str, u64)]) -> Receipts {
        let mut receipts = Receipts::default();
        for &(id, lsn) in ids {
            receipts.published();
            if !id.is_empty() {
                receipts.confirm_with(id, Of::Send);
            }
            receipts.confirms.note_batch(at(lsn));
        }
        receipts
    }

    #[test]
    fn receipt_of_a_disconnect_waits_for_sends_without_one() {
        let mut receipts = sends(&[("first", 10), ("", 20)]);
        receipts.confirm_with("bye", Of::Other);
        assert!(due(&mut receipts, 9).is_empty());
        assert_eq!(due(&mut receipts, 19), ["first"]);
        assert_eq!(due(&mut receipts, 20), ["bye"]);
    }

    #[test]
    fn no_receipt_covers_a_refused_send() {
        let mut receipts = sends(&[("first", 10), ("second", 10), ("third", 10), ("fourth", 10)]);
        assert!(receipts.refuse(3).is_some() && receipts.refuse(4).is_none());
        let mut error = Vec::new();
        receipts.refuse(2).unwrap().write(&mut error, posthouse_stomp::Version::V12);
        assert!(String::from_utf8(error).unwrap().contains("\nreceipt-id:second\n"));
        receipts.confirm_with("bye", Of::Other);
        assert_eq!((due(&mut receipts, 10), receipts.of_publishes()), (vec!["first".to_owned()], 0));
    }
}
