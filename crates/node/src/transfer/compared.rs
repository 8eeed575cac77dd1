//! Moves messages that exchanges compare: deduplication exchanges learn the result for each, and their notes are logged
//! in one record with the move. In a cluster the transfer holds a claim, whose end remembers the values.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::chunk::Chunk;
use posthouse_queue::notes::Note;
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::waker::SessionWaker;
use posthouse_vhosts::replication::recorder::{Places, Recorder};
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::claims::Claim;
use posthouse_vhosts::vhost::deduplication::{AcceptedEntry, EntriesOfBatch, EntriesOfMessage, Fate};

use super::Transfer;
use super::commit::Logged;
use super::group::Group;

/// How often a transfer that waits for its claim checks whether the broker is stopping.
const INTERVAL: Duration = Duration::from_millis(100);

/// Deduplication entries of the messages of a transfer, until it is decided.
#[derive(Debug)]
pub(super) struct Compared<'a> {
    vhost: &'a VirtualHost,
    entries: EntriesOfBatch,
    /// Sessions to notify: they wait for the result of these messages.
    decided: Vec<Arc<SessionWaker>>,
    /// Takes the place of `entries` in a cluster.
    claimed: Option<ClaimedEntries>,
}

#[derive(Debug)]
struct ClaimedEntries {
    claim: Box<dyn Claim>,
    unmoved: BTreeMap<Seq, Vec<AcceptedEntry>>,
    moved: Vec<AcceptedEntry>,
}

impl<'a> Compared<'a> {
    pub(super) fn vhost(&self) -> &'a VirtualHost {
        self.vhost
    }

    /// Whether the transfer has claimed anything of exchanges.
    pub(super) fn has_claim(&self) -> bool {
        self.claimed.is_some()
    }
}

impl<'a> Transfer<'a> {
    /// Prepares the transfer for messages that exchanges of a virtual host may record.
    pub(crate) fn entering(self, vhost: &'a VirtualHost) -> Self {
        let (entries, decided) = Default::default();
        Self { compared: Some(Compared { vhost, entries, decided, claimed: None }), ..self }
    }

    /// In a cluster, waits for the claim on what the messages will use of exchanges. If the broker stops first, the
    /// messages stay in their queue.
    pub(super) fn claim_exchanges(&mut self) {
        let vhost = self.compared.as_ref().map(Compared::vhost);
        let Some((claims, vhost)) = self.mover.exchange_claims.get().zip(vhost) else { return };
        let uses = self.uses(vhost);
        let Some(compared) = self.compared.as_mut().filter(|_| !uses.is_empty()) else { return };
        let (mut reply, waker) = (claims.claim(vhost.name(), uses), Arc::default());
        let claim = loop {
            if let Some(claim) = reply.check(&waker) {
                break claim;
            }
            if !waker.wait_at_most(INTERVAL) && self.mover.workers.are_stopping() {
                return self.groups.clear();
            }
        };
        compared.claimed = Some(ClaimedEntries { claim, unmoved: BTreeMap::new(), moved: Vec::new() });
    }

    /// Adds the deduplication entries of a message that is about to enter its targets.
    pub(super) fn add_entries(&mut self, seq: Seq, entries: EntriesOfMessage, is_persistent: bool) {
        match &mut self.compared {
            Some(Compared { claimed: Some(claimed), .. }) => {
                let entries = entries.into_iter().map(|entry| AcceptedEntry { entry, is_persistent });
                claimed.unmoved.insert(seq, entries.collect());
            }
            Some(compared) => compared.entries.push(seq, entries),
            None => {}
        }
    }

    /// Makes exchanges forget messages that were not moved, and finishes the claim. Returns the sessions to notify.
    pub(super) fn forget_unmoved(&mut self) -> Vec<Arc<SessionWaker>> {
        self.settle_entries(|_| Fate::Refused, false);
        let Some(Compared { vhost, decided, claimed, .. }) = self.compared.take() else { return Vec::new() };
        if let Some(ClaimedEntries { claim, unmoved, moved }) = claimed {
            let unmoved: Vec<_> = unmoved.into_values().flatten().map(|value| value.entry).collect();
            vhost.forget_entries(&unmoved);
            // Other nodes have answered for their queues already.
            let lsn = self.mover.services.wal().map_or(0, |wal| wal.appended());
            drop(claim.finish(moved, Positions { lsn, ..Positions::default() }));
        }
        decided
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
        if let Some(Compared { claimed: Some(claimed), .. }) = &mut self.compared {
            let moved = group.ranges.iter().flat_map(|&(first, last)| first..=last);
            claimed.moved.extend(moved.filter_map(|seq| claimed.unmoved.remove(&seq)).flatten());
        }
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
