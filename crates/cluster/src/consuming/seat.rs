//! One consumer as its leader knows it.

use std::collections::VecDeque;

use bytes::Bytes;
use posthouse_model::ids::{QueueId, Seq};

use super::{Credit, Delivered, Ranges, Settlement, Standing};

#[derive(Debug)]
pub(super) struct Seat {
    pub(super) queue: QueueId,
    pub(super) phase: Phase,
    /// See [`Standing::rank`].
    pub(super) rank: u64,
    pub(super) is_reader: bool,
    pub(super) credit: Credit,
    /// The amount delivered so far.
    pub(super) sent: Credit,
    /// How many messages its client is known to have taken; none while its node would not recall the others.
    taken: Option<u64>,
    /// The deliveries after those, oldest first.
    pub(super) untaken: VecDeque<SentRun>,
    /// The number of a probe that is not answered.
    pub(super) probe: Option<u64>,
    /// Whether an inquiry is not answered.
    pub(super) is_asked: bool,
    /// Whether it is active, as its node was told last.
    pub(super) told_active: Option<bool>,
}

#[derive(Debug)]
pub(super) enum Phase {
    /// It enters its queue when the roll call ends.
    Waiting(Box<Application>),
    Attached,
    /// It is in its queue, but its node has not attached it on the present connection.
    Suspended,
    /// Its queue has cancelled it, and its node has yet to recall its last deliveries.
    Ended,
}

/// What a node has said of a consumer that is not in its queue yet.
#[derive(Debug)]
pub(super) struct Application {
    pub(super) arguments: Bytes,
    pub(super) standing: Option<Standing>,
    /// What a reader has settled meanwhile.
    pub(super) read: Vec<(Ranges, Settlement)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct SentRun {
    pub(super) first: Seq,
    pub(super) last: Seq,
    pub(super) redelivered: bool,
}

impl Seat {
    pub(super) fn new(queue: QueueId, application: Application) -> Self {
        let (credit, sent, untaken) = Default::default();
        let phase = Phase::Waiting(Box::new(application));
        Self {
            queue,
            phase,
            rank: 0,
            is_reader: false,
            credit,
            sent,
            taken: None,
            untaken,
            probe: None,
            is_asked: false,
            told_active: None,
        }
    }

    pub(super) fn is_attached(&self) -> bool {
        matches!(self.phase, Phase::Attached)
    }

    pub(super) fn is_suspended(&self) -> bool {
        matches!(self.phase, Phase::Suspended)
    }

    pub(super) fn is_in_queue(&self) -> bool {
        self.is_attached() || self.is_suspended()
    }

    pub(super) fn note_sent(&mut self, run: &Delivered) {
        self.sent.messages += u64::from(run.count);
        self.sent.bytes += run.records.len() as u64;
        if self.is_reader || self.taken.is_none() {
            return;
        }
        let (first, last, redelivered) = (run.first, run.last(), run.redelivered);
        match self.untaken.back_mut() {
            Some(before) if before.last + 1 == first && before.redelivered == redelivered => {
                before.last = last
            }
            _ => self.untaken.push_back(SentRun { first, last, redelivered }),
        }
    }

    /// Records that its client has taken so many messages in all.
    pub(super) fn note_taken(&mut self, taken: u64) {
        let mut more = taken.saturating_sub(self.taken.replace(taken).unwrap_or(0));
        while let Some(run) = self.untaken.pop_front_if(|run| run.last - run.first < more) {
            more -= run.last - run.first + 1;
        }
        if let Some(run) = self.untaken.front_mut() {
            run.first += more;
        }
    }

    /// Ends its credit and begins to count anew. Returns the deliveries that are not known to be taken.
    pub(super) fn reset(&mut self) -> VecDeque<SentRun> {
        (self.credit, self.sent, self.taken) = Default::default();
        std::mem::take(&mut self.untaken)
    }
}
