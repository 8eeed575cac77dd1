//! Moves messages that exchanges compare: deduplication exchanges learn the result for each, and their notes are logged
//! in one record with the move.

use std::sync::Arc;

use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::chunk::Chunk;
use posthouse_queue::notes::Note;

use super::Transfer;
use super::commit::Logged;
use super::group::Group;
use crate::cluster::replicated::recorder::{Places, Recorder};
use crate::session::waker::SessionWaker;
use crate::vhost::VirtualHost;
use crate::vhost::deduplication::{EntriesOfBatch, EntriesOfMessage, Fate};

/// Deduplication entries of the messages of a transfer, until it is decided.
#[derive(Debug)]
pub(super) struct Compared<'a> {
    vhost: &'a VirtualHost,
    entries: EntriesOfBatch,
    /// Sessions to notify: they wait for the result of these messages.
    decided: Vec<Arc<SessionWaker>>,
}

impl<'a> Compared<'a> {
    pub(super) fn vhost(&self) -> &'a VirtualHost {
        self.vhost
    }
}

impl<'a> Transfer<'a> {
    /// Prepares the transfer for messages that exchanges of a virtual host may record.
    pub(crate) fn entering(self, vhost: &'a VirtualHost) -> Self {
        let (entries, decided) = Default::default();
        Self { compared: Some(Compared { vhost, entries, decided }), ..self }
    }

    /// Adds the deduplication entries of a message that is about to enter its targets.
    pub(super) fn add_entries(&mut self, seq: Seq, entries: EntriesOfMessage) {
        if let Some(compared) = &mut self.compared {
            compared.entries.push(seq, entries);
        }
    }

    /// Makes exchanges forget messages that were not moved. Returns the sessions to notify.
    pub(super) fn forget_unmoved(&mut self) -> Vec<Arc<SessionWaker>> {
        self.settle_entries(|_| Fate::Refused, false);
        self.compared.take().map(|compared| compared.decided).unwrap_or_default()
    }

    fn settle_entries(&mut self, fate: impl Fn(Seq) -> Fate, is_logged: bool) -> Vec<(QueueId, Note)> {
        let mut notes = Vec::new();
        if let Some(compared) = self.compared.as_mut().filter(|compared| !compared.entries.is_empty()) {
            compared.entries.settle(compared.vhost, fate, is_logged, &mut notes, &mut compared.decided);
        }
        notes
    }

    /// Logs the move of the messages, with the notes of exchanges on them.
    pub(super) fn log(
        &mut self,
        group: &Group,
        chunk: Option<&Arc<Chunk>>,
        entered: &Places,
        recorder: Option<&mut Recorder<'_>>,
    ) -> Logged {
        let notes = match &self.compared {
            Some(compared) if !compared.entries.is_empty() => {
                let mut moved = group.ranges.clone();
                moved.sort_unstable();
                let is_moved = |seq: Seq| {
                    let after = moved.partition_point(|&(first, _)| first <= seq);
                    after > 0 && seq <= moved[after - 1].1
                };
                let fate = |seq| if is_moved(seq) { Fate::Placed } else { Fate::Later };
                self.settle_entries(fate, !entered.is_empty())
            }
            _ => Vec::new(),
        };
        let Some(recorder) = recorder else { return Logged::default() };
        let logged = self.log_move(group, chunk, entered, &notes, recorder);
        if let Some(compared) = self.compared.as_mut().filter(|_| !notes.is_empty()) {
            compared.entries.logged(compared.vhost, recorder.position(), self.mover.services.completed());
        }
        logged
    }
}
