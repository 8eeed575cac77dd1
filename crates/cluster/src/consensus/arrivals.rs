//! The receiving end of [a snapshot's transfer](super::copies).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use tracing::warn;

use super::copies::{Offer, encode_need};
use crate::copying::{Incoming, Need, Reuse};
use crate::group::is_new_era;
use crate::tasks::spawn_blocking;

/// How long a snapshot that is no longer needed is kept after its last request. Its sender may still complete it.
const IDLE_TIME: Duration = Duration::from_secs(3);

/// Starts receiving a snapshot.
type Begin = dyn Fn() -> io::Result<Box<dyn Incoming>> + Send + Sync;

/// The incoming snapshot of a group. A new snapshot takes over the messages of an incomplete one.
#[derive(Clone)]
pub(crate) struct Arrivals {
    group: u16,
    begin: Arc<Begin>,
    current: Arc<Mutex<Option<Arriving>>>,
    shown: watch::Sender<Option<Receiving>>,
}

/// How far a snapshot has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Receiving {
    /// The index of its last entry, and the bytes of the messages that are still to come, once it is offered.
    pub(crate) rest: Option<(u64, u64)>,
    /// The disk space that was missing for the last offer.
    pub(crate) missing_space: u64,
}

struct Arriving {
    /// The number of the snapshot and of its next part; `None` after a failure or a refusal.
    next: Option<(u64, u32)>,
    incoming: Box<dyn Incoming>,
    /// The last offer, which may be that of an interrupted snapshot.
    offer: Option<Offer>,
    /// Whether the offer is that of this snapshot.
    is_offered: bool,
    /// A replica that has applied so many entries has caught up in another way.
    useless_from: Option<u64>,
    asked_at: Instant,
    shown: Receiving,
}

impl Arrivals {
    pub(crate) fn new(
        group: u16,
        begin: impl Fn() -> io::Result<Box<dyn Incoming>> + Send + Sync + 'static,
    ) -> Self {
        Self { group, begin: Arc::new(begin), current: Arc::default(), shown: watch::Sender::new(None) }
    }

    /// Describes the snapshot that is arriving, interrupted or refused.
    pub(crate) fn receiving(&self) -> Option<Receiving> {
        *self.shown.borrow()
    }

    /// Stores a part. Rejects it if an earlier one was lost with its connection.
    pub(super) async fn take(self, mut part: Bytes) -> Option<Bytes> {
        let (copy, number) = (part.try_get_u64_le().ok()?, part.try_get_u32_le().ok()?);
        let store = move |arriving: &mut Arriving| {
            arriving.incoming.take(part)?;
            arriving.next = Some((copy, number + 1));
            Ok(Bytes::new())
        };
        self.step((copy, number), store).await
    }

    /// Answers an offer, for a replica whose last applied entry is of this term.
    pub(super) async fn compare(self, offer: Offer, applied_term: Option<u32>) -> Option<Bytes> {
        let (group, place) = (self.group, (offer.copy, offer.parts));
        let compare = move |arriving: &mut Arriving| {
            let is_of_era = |term: u32| !is_new_era(term, offer.term) && !is_new_era(offer.term, term);
            let interrupted = arriving.offer.replace(offer).is_some_and(|before| is_of_era(before.term));
            (arriving.is_offered, arriving.useless_from) = (true, Some(offer.last.saturating_add(1)));
            let need =
                arriving.incoming.compare(Reuse { own: applied_term.is_some_and(is_of_era), interrupted })?;
            match need {
                Need::Messages(_) => (arriving.next, arriving.shown.missing_space) = (Some(place), 0),
                Need::Space(missing_bytes) => {
                    if std::mem::replace(&mut arriving.shown.missing_space, missing_bytes) == 0 {
                        warn!(
                            group,
                            missing_bytes, "replica cannot catch up: its snapshot does not fit on the disk"
                        );
                    }
                }
            }
            Ok(encode_need(&need))
        };
        self.step(place, compare).await
    }

    /// Does the work for a request, if that is the next one. The snapshot goes on only if the work says how.
    async fn step(
        self,
        (copy, parts): (u64, u32),
        work: impl FnOnce(&mut Arriving) -> io::Result<Bytes> + Send + 'static,
    ) -> Option<Bytes> {
        // The lock is fair, so requests are served in their order.
        let mut current = self.current.clone().lock_owned().await;
        let now = Instant::now();
        let step = move || {
            if current.is_none() && parts == 0 {
                *current = Some(Arriving::new(self.report((self.begin)())?, now));
            }
            let arriving = current.as_mut()?;
            if arriving.next.take_if(|next| *next == (copy, parts)).is_none() {
                if parts > 0 {
                    return None;
                }
                arriving.incoming.restart();
                (arriving.next, arriving.is_offered) = (None, false);
            }
            arriving.asked_at = now;
            let answer = self.report(work(arriving));
            if let Some(offer) = arriving.offer.filter(|_| arriving.is_offered) {
                arriving.shown.rest = Some((offer.last, arriving.incoming.lacking_bytes()));
            }
            self.shown.send_replace(Some(arriving.shown));
            answer
        };
        spawn_blocking(step).await.ok()?
    }

    /// Takes the snapshot that the final request names, if it is whole.
    pub(super) async fn complete(self, mut rest: Bytes) -> Option<Box<dyn Incoming>> {
        let mut current = self.current.lock().await;
        let place = (rest.try_get_u64_le().ok()?, rest.try_get_u32_le().ok()?);
        let arrived = current.take_if(|arriving| rest.is_empty() && arriving.next == Some(place))?.incoming;
        self.shown.send_replace(None);
        Some(arrived)
    }

    /// Discards an interrupted snapshot, if the replica has caught up without it and applied so many entries.
    pub(crate) fn discard_useless(&self, applied: u64) {
        let Ok(mut current) = self.current.try_lock() else { return };
        let is_useless = |arriving: &mut Arriving| {
            // Without an offer, any progress shows that entries arrive.
            *arriving.useless_from.get_or_insert(applied + 1) <= applied
                && arriving.asked_at.elapsed() > IDLE_TIME
        };
        if current.take_if(is_useless).is_some() {
            self.shown.send_replace(None);
        }
    }

    fn report<T>(&self, result: io::Result<T>) -> Option<T> {
        let report = |problem: &io::Error| {
            warn!(group = self.group, %problem, "cannot receive a queue snapshot from another node");
        };
        result.inspect_err(report).ok()
    }
}

impl Arriving {
    fn new(incoming: Box<dyn Incoming>, asked_at: Instant) -> Self {
        let (next, offer, is_offered, useless_from, shown) = Default::default();
        Self { next, incoming, offer, is_offered, useless_from, asked_at, shown }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::next_era;
    use crate::log::entry::EntryId;

    /// Answers with what it may reuse.
    struct Echo;

    impl Incoming for Echo {
        fn take(&mut self, _: Bytes) -> io::Result<()> {
            Ok(())
        }

        fn restart(&mut self) {}

        fn compare(&mut self, reuse: Reuse) -> io::Result<Need> {
            Ok(Need::Messages(vec![reuse.own.into(), reuse.interrupted.into()].into()))
        }

        fn lacking_bytes(&self) -> u64 {
            0
        }

        fn install(self: Box<Self>, _: EntryId) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn nothing_of_another_era_is_reused() {
        let (arrivals, later) = (Arrivals::new(1, || Ok(Box::new(Echo))), next_era(4) + 1);
        for (copy, (term, reused)) in (0..).zip([(3, [1, 0]), (4, [1, 1]), (later, [0, 0]), (later, [0, 1])])
        {
            let answer = arrivals.clone().compare(Offer { copy, parts: 0, term, last: 9 }, Some(2)).await;
            assert_eq!(answer.unwrap()[1..], reused, "offer {copy}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn interrupted_snapshot_is_kept_until_the_replica_has_caught_up() {
        let arrivals = Arrivals::new(1, || Ok(Box::new(Echo)));
        arrivals.clone().compare(Offer { copy: 1, parts: 0, term: 1, last: 9 }, None).await.unwrap();
        tokio::time::advance(2 * IDLE_TIME).await;
        arrivals.discard_useless(9);
        assert!(arrivals.receiving().is_some());
        arrivals.discard_useless(10);
        assert_eq!(arrivals.receiving(), None);
    }
}
