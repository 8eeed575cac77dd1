//! The messages that are taken for delivery, how many, and why taking ends.

use std::sync::Arc;

use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::Chunk;
use posthouse_model::message::pack::Pack;
use posthouse_model::message::record::Record;
use posthouse_model::queue_record::attempts::Attempts;

/// Consecutive messages of one chunk.
#[derive(Clone, Debug)]
pub struct Run {
    /// Their records' chunk.
    pub chunk: Arc<Chunk>,
    /// The first one's number; the others follow without a gap.
    pub first_seq: Seq,
    /// Where the first one's record starts.
    pub offset: u32,
    /// How many messages.
    pub count: u32,
    /// Whether they may have been delivered before.
    pub redelivered: bool,
    /// How each one's earlier deliveries ended, where the queue counts that.
    pub attempts: Attempts,
}

impl Run {
    /// Returns the last message's number.
    pub fn last_seq(&self) -> Seq {
        self.first_seq + Seq::from(self.count) - 1
    }

    /// Returns the bytes of the messages' records.
    pub fn bytes(&self) -> usize {
        self.chunk.bytes_of(self.offset, self.count)
    }

    /// Returns the pack that is all of the run. Only a stream's reader that asks for packs gets such runs.
    pub fn pack(&self) -> Option<Pack<'_>> {
        Pack::of(&self.chunk.record_at(self.offset)?)
    }

    /// Returns the messages and their numbers. The run must not be a [pack](Self::pack).
    pub fn records(&self) -> impl Iterator<Item = (Seq, Record<'_>)> {
        debug_assert!(self.pack().is_none());
        let mut offset = self.offset;
        (self.first_seq..=self.last_seq()).map_while(move |seq| {
            let record = self.chunk.record_at(offset)?;
            offset += record.len() as u32;
            Some((seq, record))
        })
    }
}

/// How much may be taken.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Messages.
    pub messages: u32,
    /// Bytes of records. One message is taken even if it is larger.
    pub bytes: usize,
}

/// Why taking ended.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum TakeEnd {
    /// Nothing is left, or not for this consumer: it is parked.
    #[default]
    Parked,
    /// A limit was reached.
    Limit,
    /// The next message must be read from its segment first; the consumer is parked.
    NeedsPageIn,
    /// A selector was compared with as many messages as one turn allows; the consumer is woken for the next turn.
    Searching,
}

/// Maximum messages per turn while several consumers share a queue: enough to amortize the wake-up.
const TURN_MESSAGES: u64 = 64;

/// With selectors or message groups, it is not known beforehand how many messages a consumer can get. Such consumers
/// take turns: in a round each may take as much as the others.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Round {
    /// Messages of one turn.
    share: u32,
    /// Turns left.
    turns: u32,
}

impl Round {
    /// Begins the next turn and returns how many messages it may take.
    pub(crate) fn next_share(&mut self, ready: u64, sharers: usize) -> u32 {
        if self.turns == 0 {
            self.share = ready.div_ceil(sharers as u64).clamp(1, TURN_MESSAGES) as u32;
            self.turns = sharers as u32;
        }
        self.turns -= 1;
        self.share
    }
}
