//! The outcomes and the credit that publishers get. Both follow the messages that have become safe, once per batch.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use posthouse_amqp10::composites::performatives::Disposition;
use posthouse_amqp10::composites::states::{Accepted, Rejected, State};
use posthouse_amqp10::fault::Fault;
use posthouse_amqp10::frame::{self, Kind};
use posthouse_node::publish::Origin;
use posthouse_node::publish::confirms::Confirms;
use posthouse_node::publish::publishing;
use posthouse_node::session::positions::Positions;
use posthouse_node::vhost::activity::Counted;

use super::connection::Connection;
use super::links::{Link, Links};
use super::session::Session;
use super::transactions;

/// The messages that a link may have on their way or without an outcome.
const CREDIT: u32 = 4096;

/// Set in the channel of an [`Origin`] that is a commit of that session.
pub(super) const COMMITS: u16 = 1 << 15;

/// The credit of a link on which the client sends.
#[derive(Default)]
pub(super) struct Credit {
    delivery_count: u32,
    /// As the client was told last.
    left: u32,
    /// What it may still use of credit that was taken back: it may not have heard of that yet.
    tolerated: u32,
    unanswered: u32,
    /// Whether its session lists it as running short.
    is_listed: bool,
}

/// Consecutive deliveries of one link that wait for their outcome.
#[derive(Clone, Copy)]
struct Span {
    /// The number of the first among the session's publishes.
    number: u64,
    id: u32,
    count: u32,
    handle: u32,
}

/// What a session owes its publishers.
#[derive(Default)]
pub(super) struct Answers {
    confirms: Confirms,
    spans: VecDeque<Span>,
    /// The positions at which all of its commits are durable.
    committed: Positions,
    /// The handles of links that run short of credit.
    short: Vec<u32>,
    /// Whether its connection lists it.
    is_listed: bool,
}

impl Credit {
    pub(super) fn new(delivery_count: u32) -> Self {
        Self { delivery_count, ..Self::default() }
    }

    /// The delivery count and the credit.
    pub(super) fn state(&self) -> (u32, u32) {
        (self.delivery_count, self.left)
    }

    /// Counts a delivery. Returns false if the client had no credit for it.
    #[inline]
    pub(super) fn spend(&mut self) -> bool {
        let Some(tolerated) = self.tolerated.checked_sub(1) else { return false };
        (self.tolerated, self.left) = (tolerated, self.left.saturating_sub(1));
        self.delivery_count = self.delivery_count.wrapping_add(1);
        true
    }
}

impl Answers {
    /// The number of the next publish that gets an outcome.
    #[inline]
    pub(super) fn next_number(&self) -> u64 {
        self.confirms.last_published() + 1
    }

    pub(super) fn unanswered(&self) -> u64 {
        self.confirms.unconfirmed()
    }

    /// Records that the delivery with the next number waits for its outcome.
    #[inline]
    pub(super) fn add(&mut self, handle: u32, id: u32, credit: &mut Credit) {
        let number = self.next_number();
        self.confirms.published();
        credit.unanswered += 1;
        match self.spans.back_mut() {
            Some(last) if last.handle == handle && last.after(last.count).key() == (number, id) => {
                last.count += 1
            }
            _ => self.spans.push_back(Span { number, id, count: 1, handle }),
        }
    }

    /// Lets the deliveries since the last batch wait for these positions. Returns their number.
    fn note_batch(&mut self, needs: Positions) -> u64 {
        self.confirms.note_batch(needs.max(self.committed))
    }

    /// Lets the next batch also wait for a commit. It is no batch of its own: an earlier delivery may be a duplicate
    /// whose first copy is not decided yet.
    pub(super) fn note_commit(&mut self, needs: Positions) {
        self.committed = self.committed.max(needs);
    }

    /// Has the session looked at when the batch ends, and the link too if it runs short of credit.
    #[inline]
    pub(super) fn list(&mut self, answering: &mut Vec<u16>, channel: u16, handle: u32, credit: &mut Credit) {
        if credit.left <= CREDIT / 2 && !std::mem::replace(&mut credit.is_listed, true) {
            self.short.push(handle);
        }
        if !std::mem::replace(&mut self.is_listed, true) {
            answering.push(channel);
        }
    }

    /// Forgets a link, whose handle may be used again.
    pub(super) fn forget_link(&mut self, handle: u32) {
        self.spans.retain(|span| span.handle != handle);
        self.short.retain(|other| *other != handle);
    }

    /// Takes out the delivery with a number, unless it has had its outcome.
    fn refuse(&mut self, number: u64) -> Option<Span> {
        self.confirms.refuse(number)?;
        let index = self.spans.partition_point(|span| span.number + u64::from(span.count) <= number);
        let span = *self.spans.get(index).filter(|span| span.number <= number)?;
        let before = (number - span.number) as u32;
        self.spans.remove(index);
        for part in [span.after(before + 1), Span { count: before, ..span }] {
            if part.count > 0 {
                self.spans.insert(index, part);
            }
        }
        Some(Span { count: 1, ..span.after(before) })
    }

    /// Takes out the first deliveries, as far as their numbers are at most `through`.
    fn take_front(&mut self, through: u64) -> Option<Span> {
        let first = self.spans.front_mut().filter(|span| span.number <= through)?;
        let count = u64::from(first.count).min(through - first.number + 1) as u32;
        let taken = Span { count, ..*first };
        *first = first.after(count);
        self.spans.pop_front_if(|span| span.count == 0);
        Some(taken)
    }
}

impl Span {
    /// What remains without its first deliveries.
    fn after(self, count: u32) -> Self {
        let (number, id) = (self.number + u64::from(count), self.id.wrapping_add(count));
        Self { number, id, count: self.count - count, ..self }
    }

    fn key(self) -> (u64, u32) {
        (self.number, self.id)
    }

    /// Gives its link room for as many new deliveries.
    fn release(self, links: &mut Links) {
        if let Some(Link::Inbound(link)) = links.get(self.handle) {
            link.credit.unanswered -= self.count;
        }
    }
}

/// The frame that settles consecutive deliveries of the client.
pub(super) fn disposition(first: u32, count: u32, state: State<'_>) -> Disposition<'_> {
    let last = (count > 1).then(|| first.wrapping_add(count - 1));
    Disposition { is_receiver: true, first, last, settled: true, state: Some(state) }
}

impl Session {
    /// Accepts the deliveries that are safe. Returns their number.
    fn accept(&mut self, out: &mut Vec<u8>, channel: u16, passed: Positions) -> u64 {
        let Some(answer) = self.answers.confirms.confirm(passed) else { return 0 };
        let mut write = |(first, count)| {
            frame::write(out, Kind::Amqp, channel, &disposition(first, count, State::Accepted(Accepted {})));
        };
        let mut range: Option<(u32, u32)> = None;
        while let Some(span) = self.answers.take_front(answer.number) {
            span.release(&mut self.links);
            match &mut range {
                Some((first, count)) if first.wrapping_add(*count) == span.id => *count += span.count,
                _ => range.replace((span.id, span.count)).into_iter().for_each(&mut write),
            }
        }
        range.into_iter().for_each(write);
        let count = self.answers.confirms.take_count();
        self.published.confirm += count;
        count
    }

    /// Renews the credit of the links that run short and have room. In an alarm only those that do not publish get any.
    fn renew_credit(&mut self, out: &mut Vec<u8>, channel: u16, is_in_alarm: bool) {
        let mut short = std::mem::take(&mut self.answers.short);
        short.retain(|&handle| {
            let Some(Link::Inbound(link)) = self.links.get(handle) else { return false };
            if is_in_alarm && link.publishes() || link.credit.left + link.credit.unanswered > CREDIT / 2 {
                return true;
            }
            let credit = &mut link.credit;
            (credit.left, credit.is_listed) = (CREDIT - credit.unanswered, false);
            credit.tolerated = credit.tolerated.max(credit.left);
            let (count, left) = credit.state();
            frame::write(out, Kind::Amqp, channel, &self.flow_of(handle, count, left));
            false
        });
        self.answers.short = short;
    }
}

impl Connection {
    /// Records the positions that the publishes since the last call wait for, and sends the outcomes and the credit
    /// that are due.
    pub(super) fn note_answers(&mut self) {
        let publishing::Answers { refused, needs } = self.publishing.take_answers(&self.client);
        self.reject_refused(refused);
        let (passed, refused) = self.client.passed_and_refused();
        self.reject_refused(refused);
        if self.answering.is_empty() {
            return;
        }
        let (mut wanted, mut confirmed, mut unconfirmed, mut next) = (0, 0, 0, None::<Positions>);
        self.answering.retain(|&channel| {
            let Some(session) = self.sessions.get(channel) else { return false };
            wanted += needs.map_or(0, |needs| session.answers.note_batch(needs));
            confirmed += session.accept(&mut self.out.bytes, channel, passed);
            session.renew_credit(&mut self.out.bytes, channel, self.bytes_in_alarm.is_some());
            let answers = &mut session.answers;
            if let Some(needs) = answers.confirms.waits_for() {
                next = Some(next.filter(|other| other.passed_by(needs)).unwrap_or(needs));
            }
            unconfirmed += answers.unanswered();
            answers.is_listed = answers.unanswered() > 0 || !answers.short.is_empty();
            answers.is_listed
        });
        self.client.count(Counted::ConfirmWanted, wanted);
        self.client.count(Counted::Confirmed, confirmed);
        self.client.info.unconfirmed.store(unconfirmed, Relaxed);
        // They may have passed since they were read.
        if next.is_some_and(|needs| self.client.has_passed(needs)) {
            self.client.waker().position_passed();
        }
    }

    /// Rejects the publishes and commits that a queue has refused.
    pub(super) fn reject_refused(&mut self, refused: Vec<Origin>) {
        for (origin, number) in refused {
            let channel = (origin & !COMMITS).wrapping_sub(1);
            let Some(session) = self.sessions.get(channel) else { continue };
            let Some(span) = session.answers.refuse(number) else { continue };
            span.release(&mut session.links);
            let full = || Fault::limit("a queue is full or unavailable, and has refused the message");
            self.reject(
                channel,
                span.id,
                &if origin & COMMITS == 0 { full() } else { transactions::rolled_back() },
            );
        }
    }

    /// Settles a delivery of the client as rejected.
    pub(super) fn reject(&mut self, channel: u16, id: u32, fault: &Fault) {
        self.send(channel, &disposition(id, 1, State::Rejected(Rejected { error: Some(fault.error()) })));
    }

    /// Takes the credit of publishers back when an alarm begins. They get new credit when it has ended.
    pub(super) fn review_alarm(&mut self) {
        let is_blocked = self.publishing.is_blocked();
        if is_blocked == self.bytes_in_alarm.is_some() {
            return;
        }
        self.bytes_in_alarm = is_blocked.then_some(0);
        for channel in self.sessions.channels().filter(|_| is_blocked) {
            let Some(session) = self.sessions.get(channel) else { continue };
            for handle in session.links.handles() {
                if let Some(Link::Inbound(link)) = session.links.get(handle)
                    && link.publishes()
                    && std::mem::take(&mut link.credit.left) > 0
                {
                    session.answers.list(&mut self.answering, channel, handle, &mut link.credit);
                    let count = link.credit.delivery_count;
                    frame::write(
                        &mut self.out.bytes,
                        Kind::Amqp,
                        channel,
                        &session.flow_of(handle, count, 0),
                    );
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_accepts_no_earlier_delivery_that_is_undecided_and_is_accepted_once_it_is_durable() {
        let (mut answers, mut credit) = (Answers::default(), Credit::default());
        let at = |lsn| Positions { lsn, ..Positions::default() };
        // A duplicate, for which no batch is noted while its first copy is undecided, and then a commit.
        (0..2).for_each(|id| answers.add(id, id, &mut credit));
        answers.note_commit(at(20));
        assert_eq!(answers.confirms.confirm(at(30)), None);
        assert_eq!(answers.note_batch(at(10)), 2);
        assert_eq!(answers.confirms.confirm(at(19)), None);
        assert_eq!(answers.confirms.confirm(at(20)).map(|answer| answer.number), Some(2));
    }
}
