//! Serving subscriptions: messages go from their stream into chunks in the connection's output.

use posthouse_model::message::entry_details::EntryDetails;
use posthouse_model::message::pack::Pack;
use posthouse_net::outbox::{BY_REFERENCE_BYTES, Outbox};
use posthouse_node::log::{LogError, LogResult};
use posthouse_queue::delivery::run::{Limits, Run};
use posthouse_stream::Code;
use posthouse_stream::chunk::{Chunk, Terms};

use super::subscriptions::{State, Subscription};
use super::{Refusal, Session};

/// What a subscription with an exact filter takes at once. Each of these may need a chunk of its own.
const FILTERED_MESSAGES: u32 = 512;

/// The same if each chunk costs a credit. A message keeps its block in memory until there is credit for it.
const UNSHARED_MESSAGES: u32 = 64;

impl Session {
    /// Lets a subscription be served, if it may have something to send.
    pub(super) fn schedule(&mut self, id: u8) {
        let Some(subscription) = self.subscriptions.get_mut(&id) else { return };
        if !subscription.is_ready && subscription.may_send() && subscription.may_have_more() {
            subscription.is_ready = true;
            self.ready.push_back(id);
        }
    }

    /// Serves the ready subscriptions in turn, until the output is half full. Filling the rest would take ever smaller
    /// chunks, each of which costs a credit.
    pub(super) fn deliver(&mut self) {
        while self.out.capacity() > self.out.pending()
            && let Some(id) = self.ready.pop_front()
        {
            let Some(subscription) = self.subscriptions.get_mut(&id) else { continue };
            subscription.is_ready = false;
            if !subscription.may_send() {
                continue;
            }
            let frame_max = self.agreed.frame_max;
            if let Err(error) = subscription.take(self.out.capacity().min(frame_max as usize)) {
                let stream = subscription.watch.log().name().to_owned();
                match error {
                    // On MetadataUpdate, libraries would subscribe again for ever and report nothing.
                    LogError::Unreadable(reason) => self.fail(Refusal::new(Code::InternalError, reason)),
                    _ => self.end_streams([stream].into()),
                }
                continue;
            }
            let last_offset = self.wants_last_offset.then(|| subscription.end.saturating_sub(1));
            let terms = Terms { subscription: id, last_offset, epoch: subscription.epoch, frame_max };
            let sent = subscription.send(&mut self.out, terms);
            self.counts.delivered.deliver_no_ack += sent;
            match subscription.may_have_more() {
                false => {}
                true if subscription.credit.available() == 0 => subscription.rest(),
                // A filter that matches nothing must not keep the task from everything else.
                true if sent == 0 => self.client.waker().ready(id.into()),
                true => self.schedule(id),
            }
        }
    }
}

impl Subscription {
    pub(super) fn may_send(&self) -> bool {
        self.credit.available() > 0 && matches!(self.state, State::Reading)
    }

    /// Gives up what its stream keeps in memory for it. No wake-up comes until it takes again.
    pub(super) fn rest(&mut self) {
        self.is_parked = false;
        self.reader.rest();
    }

    fn may_have_more(&self) -> bool {
        !self.is_parked || !self.runs.is_empty()
    }

    /// Takes up to so many bytes of records, unless some are left from the last time.
    fn take(&mut self, bytes: usize) -> LogResult<()> {
        if !self.runs.is_empty() {
            return Ok(());
        }
        let messages = match (self.is_filtered, self.shares_credit) {
            (true, true) => FILTERED_MESSAGES,
            (true, false) => UNSHARED_MESSAGES,
            (false, _) => u16::MAX.into(),
        };
        let mut runs = Vec::from(std::mem::take(&mut self.runs));
        let taken = self.reader.take(Limits { messages, bytes }, &mut runs)?;
        (self.runs, self.is_parked, self.end) = (runs.into(), !taken.has_more, taken.ends.stable);
        Ok(())
    }

    /// Appends as many chunks as there are messages and credit for. Returns the number of messages.
    fn send(&mut self, out: &mut Outbox, terms: Terms) -> u64 {
        let (before, mut chunks) = (self.delivered, 0);
        while self.credit.available() > 0 && !self.runs.is_empty() {
            let mut chunk = Chunk::new(&mut out.bytes, terms);
            while self.runs.front_mut().is_some_and(|run| fill(&mut chunk, out, run)) {
                self.runs.pop_front();
            }
            let offsets = chunk.finish(&mut out.bytes);
            chunks += 1;
            if !self.shares_credit || self.runs.is_empty() {
                self.credit.spend(std::mem::take(&mut chunks));
            }
            self.delivered += offsets.end - offsets.start;
            self.last_delivered = offsets.last();
        }
        self.delivered - before
    }
}

/// Moves messages from the start of a run into a chunk. Returns whether that has taken all.
#[inline]
fn fill(chunk: &mut Chunk, out: &mut Outbox, run: &mut Run) -> bool {
    if let Some(record) = run.chunk.record_at(run.offset)
        && let Some(pack) = Pack::of(&record)
        && let Some(details) = EntryDetails::of(&pack)
    {
        let (first, is_referred) =
            ((run.first_seq, record.received_ms()), pack.body.len() >= BY_REFERENCE_BYTES);
        let is_added = chunk.push_pack(&mut out.bytes, first, (&pack, &details), is_referred);
        if is_added && is_referred {
            let at = run.offset as usize;
            out.push_piece(&run.chunk, at + record.body_offset(), at + record.len());
        }
        return is_added;
    }
    while run.count > 0
        && let Some(record) = run.chunk.record_at(run.offset)
    {
        if !chunk.push(&mut out.bytes, run.first_seq, &record) {
            return false;
        }
        run.offset += record.len() as u32;
        run.first_seq += 1;
        run.count -= 1;
    }
    true
}
