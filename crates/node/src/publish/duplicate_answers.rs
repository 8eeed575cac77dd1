//! Answers publishes that deduplication exchanges dropped.
//!
//! A confirmed duplicate gives the same guarantee as the first message, so it gets the same answer: it is confirmed
//! when the log is on disk up to the first message, and refused when no queue accepted that one. The first message may
//! still be in this batch, or in that of another connection.

use std::collections::HashSet;
use std::sync::Arc;

use posthouse_vhosts::connection::sender::{Origin, Sender};
use posthouse_vhosts::connection::waker::SessionWaker;
use posthouse_vhosts::vhost::VirtualHost;
use posthouse_vhosts::vhost::deduplication::{Awaited, WindowEntry};

use crate::publish::publishing::Publishing;
use crate::session::client::Client;

/// Publishes that were dropped.
#[derive(Debug, Default)]
pub(super) struct Duplicates {
    /// The unanswered ones, each with the messages that decide its answer.
    open: Vec<(Origin, Awaited)>,
    /// Whether there were any since the last answers.
    any: bool,
}

impl Duplicates {
    /// Notes that exchanges dropped a publish.
    pub(super) fn note(&mut self, origin: Origin, awaited: Awaited) {
        self.open.push((origin, awaited));
        self.any = true;
    }

    /// Forgets those of a sender.
    pub(super) fn forget(&mut self, sender: Sender) {
        self.open.retain(|(origin, _)| Sender::of(*origin) != sender);
    }

    /// Whether the originals of a channel's duplicates have all entered queues, apart from those with the `own`
    /// entries. Returns none while that is undecided.
    pub(super) fn have_originals<'a>(
        &self,
        vhost: &VirtualHost,
        channel: u16,
        own: impl Iterator<Item = &'a WindowEntry>,
    ) -> Option<bool> {
        if self.open.is_empty() {
            return Some(true);
        }
        let windows = vhost.windows();
        let own: HashSet<_> = own.filter_map(|entry| windows.verdict_on(entry)).map(Arc::as_ptr).collect();
        let awaited = self.open.iter().filter(|((of, _), _)| *of == channel).flat_map(|(_, awaited)| awaited);
        let mut others = awaited.filter(|verdict| !own.contains(&Arc::as_ptr(verdict)));
        others.try_fold(true, |all, verdict| Some(all && verdict.has_place()?))
    }

    /// Appends the duplicates of refused messages to `refused`. Returns whether all are decided; if not, `waker` is
    /// woken.
    pub(super) fn settle(
        &mut self,
        vhost: &VirtualHost,
        waker: &Arc<SessionWaker>,
        refused: &mut Vec<Origin>,
    ) -> bool {
        let open = &mut self.open;
        vhost.wait_for(open.iter().flat_map(|(_, awaited)| awaited), waker);
        open.retain(|(origin, awaited)| {
            let has_place = |place| awaited.iter().any(|verdict| verdict.has_place() == place);
            if has_place(Some(false)) {
                refused.push(*origin);
                return false;
            }
            has_place(None)
        });
        // The open duplicates were still undecided when the session registered its waker, so it will be woken.
        open.is_empty()
    }
}

/// A condition for answering a batch, besides its own messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wait {
    /// None.
    No,
    /// The log is on disk up to its present end.
    ForLog,
    /// Messages of other connections are decided. The session is woken for that.
    ForOthers,
}

impl Publishing {
    /// Decides the answers to duplicates, after all gathered messages were enqueued. Appends those that may be sent
    /// again to `refused`.
    pub(super) fn settle_duplicates(&mut self, client: &Client, refused: &mut Vec<Origin>) -> Wait {
        if !self.duplicates.any {
            return Wait::No;
        }
        std::hint::cold_path();
        self.duplicates.any = !self.duplicates.settle(&client.vhost, client.waker(), refused);
        if self.duplicates.any { Wait::ForOthers } else { Wait::ForLog }
    }

    /// Like [`Self::settle_duplicates`], for a channel that must be answered at once: undecided duplicates may be sent
    /// again.
    pub(super) fn settle_duplicates_now(&mut self, client: &Client, channel: u16, refused: &mut Vec<Origin>) {
        let any = self.duplicates.any;
        if self.settle_duplicates(client, refused) == Wait::ForOthers {
            let undecided = self.duplicates.open.extract_if(.., |((of, _), _)| *of == channel);
            refused.extend(undecided.map(|(origin, _)| origin));
        }
        // The confirms of other channels wait for the log as well.
        self.duplicates.any = any;
    }

    /// Forgets the publishes of a closed channel or link, which must get no confirm after this.
    pub fn forget_sender(&mut self, client: &Client, sender: Sender) {
        self.duplicates.forget(sender);
        client.waker().forget_sender(sender);
    }
}
