//! The leader of a moving queue: it gives out portions, and seals the queue before the last. It remembers nothing
//! between two requests, so any leader can answer the next.

use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::fail_points;
use posthouse_model::ids::{QueueId, Seq, backlog_of, first_of_backlog};
use posthouse_model::queue_record::QueueRecord;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::moving::QueueMoves;
use posthouse_node::cluster::replicated::leaving::PAUSE;
use posthouse_node::cluster::replicated::roles;
use posthouse_node::cluster::requests::relay::{Attached, CallError, CallResult, Command};
use posthouse_node::cluster::shared::moves::Source;
use posthouse_storage::wal::EntryBuffer;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::paging::Unread;
use posthouse_vhosts::replication::lanes;
use posthouse_vhosts::replication::seals::Seal;
use serde::{Deserialize, Serialize};

use super::Led;

/// How long transactions and dead letters are held up for a seal.
const CLOSING_TIME: Duration = Duration::from_millis(500);

/// Asks for the next portion of a queue.
#[derive(Serialize, Deserialize)]
pub(super) struct Fetch {
    pub(super) queue: u64,
    pub(super) successor: u64,
    /// The successor's next number in each backlog.
    pub(super) next: Vec<Seq>,
    /// The next stamp of the deduplication window, after the term for which that holds.
    pub(super) stamp: (u32, u64),
    /// The portion ends with the chunk that reaches this size.
    pub(super) bytes: usize,
    /// Whether the queue is to be sealed if the portion reaches its end.
    pub(super) seals: bool,
    /// Whether its publishers are to be [slowed](posthouse_vhosts::replication::braking), unless the portion has few
    /// messages.
    pub(super) brakes: bool,
}

impl Command for Fetch {
    const NAME: &str = "fetch_portion";
    type Output = Portion;
}

#[derive(Serialize, Deserialize)]
pub(super) struct Portion {
    pub(super) source: Source,
    /// Records for the successor, as in an entry.
    pub(super) records: Attached,
    /// See [`Fetch::next`], after these records.
    pub(super) next: Vec<Seq>,
    /// See [`Fetch::stamp`], likewise.
    pub(super) stamp: (u32, u64),
    /// The [numbers that the queue has used](numbers_below).
    pub(super) published: u64,
    /// Whether the queue had no further messages.
    pub(super) is_at_the_end: bool,
    /// Present in the last portion: how far messages may have been delivered in each backlog.
    pub(super) bounds: Option<Vec<u64>>,
}

/// A portion that is being made.
struct Giving<'a> {
    led: Led<'a>,
    queue: Arc<QueueHandle>,
    fetch: Fetch,
    entry: EntryBuffer,
    bytes: usize,
}

impl Fetch {
    pub(super) fn run(self, broker: &Broker) -> CallResult<Portion> {
        let queue = broker.vhosts().queue_by_id(QueueId(self.queue)).filter(|queue| !queue.is_dormant());
        let (queue, moves) = queue.zip(broker.queue_moves.get()).ok_or(CallError::NotLeader)?;
        let led = Led::of(broker, &queue).ok_or(CallError::NotLeader)?;
        let published = numbers_below(&queue.lock().machine.next_seqs());
        let mut giving = Giving { led, queue, fetch: self, entry: EntryBuffer::default(), bytes: 0 };
        let have_fitted = giving.add_messages()?;
        // While the deduplication window is copied, the messages only keep pace. If they are few, that is fast enough.
        if giving.fetch.brakes && giving.bytes >= giving.fetch.bytes / 4 {
            giving.queue.brake.apply();
        }
        let (mut is_at_the_end, mut bounds) = (have_fitted && giving.add_values(), None);
        if is_at_the_end && giving.fetch.seals {
            giving.seal(moves)?;
            is_at_the_end = giving.add_messages()? && giving.add_values();
            bounds = is_at_the_end.then(|| giving.add_rest());
        }
        // A deleted queue seems empty, and so does a replica that was discarded.
        let is_deleted = giving.queue.lock().deleted;
        if is_deleted || led.has_ended() {
            return Err(CallError::NotLeader);
        }
        let records = Attached(giving.entry.take().map(|(records, _)| records).unwrap_or_default());
        Ok(Portion {
            source: led.source(),
            records,
            next: giving.fetch.next,
            stamp: giving.fetch.stamp,
            published,
            is_at_the_end,
            bounds,
        })
    }
}

impl Giving<'_> {
    fn add(&mut self, records: impl IntoIterator<Item = QueueRecord<'static>>) {
        let mut stage = self.entry.stage();
        let before = stage.position();
        records.into_iter().for_each(|record| _ = stage.record(QueueId(self.fetch.successor), record));
        self.bytes += (stage.position() - before) as usize;
    }

    /// Returns whether all committed messages have fitted.
    fn add_messages(&mut self) -> CallResult<bool> {
        let (ends, mut have_fitted) = (self.queue.lock().machine.next_seqs(), true);
        for end in ends {
            let known = self.fetch.next.extract_if(.., |next| backlog_of(*next) == backlog_of(end)).last();
            let mut next = known.unwrap_or(first_of_backlog(backlog_of(end)));
            while next < end && self.bytes < self.fetch.bytes {
                next = self.add_piece(next)?.unwrap_or(end);
            }
            have_fitted &= next >= end;
            self.fetch.next.push(next);
            let records = self.queue.lock().machine.records_up_to(next);
            self.add(records);
        }
        Ok(have_fitted)
    }

    /// Returns the number to go on with; none if no message follows.
    fn add_piece(&mut self, from: Seq) -> CallResult<Option<Seq>> {
        let Some(piece) = self.queue.lock().machine.next_piece(from) else { return Ok(None) };
        match self.led.chunk(&self.queue, piece.first_seq, &piece.page_state) {
            Ok(chunk) => self.add(piece.records(&chunk)),
            Err(Unread::Moved) => return Ok(Some(from)),
            Err(Unread::Later) => return Err(failed("some of its messages cannot be read now")),
        }
        Ok(Some(piece.numbers.end))
    }

    /// Returns whether all committed values of the deduplication window have fitted.
    fn add_values(&mut self) -> bool {
        let (term, next) = &mut self.fetch.stamp;
        if *term != self.led.leadership.term {
            (*term, *next) = (self.led.leadership.term, 0);
        }
        let room = self.fetch.bytes.saturating_sub(self.bytes).max(1);
        let records = self.queue.lock().machine.next_values(next, room, now_ms());
        let before = self.bytes;
        self.add(records);
        self.bytes - before < room
    }

    /// Adds all else that a sealed queue has, and returns its bounds.
    fn add_rest(&mut self) -> Vec<u64> {
        let records = self.queue.lock().machine.last_records();
        self.add(records);
        let bounds = self.led.broker.services().bounds(self.led.group.get());
        bounds.map(|bounds| bounds.used(self.queue.id)).unwrap_or_default()
    }

    /// Returns once the seal is applied.
    fn seal(&self, moves: &QueueMoves) -> CallResult<()> {
        let (Led { broker, seals, group, .. }, id) = (self.led, self.queue.id);
        let _turn = seals.turn.lock();
        if seals.of(id).is_none() {
            let (staging, deadline) = (broker.services().recorder(), Instant::now() + CLOSING_TIME);
            seals.close(Some(id));
            drop(staging);
            if moves.is_held() {
                seals.close(None);
                return Err(failed("a backup is beginning"));
            }
            let proposed = self.until_unprepared(deadline).and_then(|()| {
                broker.between_moves(group.get(), Instant::now() + CLOSING_TIME, || self.propose_seal(moves))
            });
            seals.close(None);
            if proposed.is_none() && !self.led.has_ended() {
                return Err(failed("transactions or moves of messages in its group are unfinished"));
            }
            fail_points::reach("queue_move.sealing");
        }
        if !self.led.until_applied() || seals.of(id) != Some(Seal::Applied) {
            return Err(CallError::NotLeader);
        }
        // Wakes those who have appended just before.
        roles::follow(broker.services(), &self.queue);
        fail_points::reach("queue_move.sealed");
        Ok(())
    }

    /// Waits until no prepared part of a transaction names the queue.
    fn until_unprepared(&self, deadline: Instant) -> Option<()> {
        let book = self.led.groups.lanes().book(self.led.group.get()).filter(|_| self.led.until_applied())?;
        while book.has_part_for(self.queue.id) {
            (Instant::now() < deadline).then(|| std::thread::sleep(PAUSE))?;
        }
        Some(())
    }

    /// The queue follows from here on. What it has proposed so far precedes the seal, and is applied as on any replica.
    fn propose_seal(&self, moves: &QueueMoves) -> Option<()> {
        let (Led { broker, seals, group, .. }, moving) = (self.led, moves.ids());
        let _between = broker.replicated_shard_of(&self.queue)?.between_turns();
        let _roles = seals.lock_roles();
        let mut recorder = broker.services().recorder().filter(|_| !self.led.has_ended())?;
        let notes = [seals.eviction(&moving), Some(seals.propose(self.queue.id))];
        let mut effects = roles::begin_to_follow(&self.queue);
        effects.noted((Some(group), lanes::queue_of(group)), notes.into_iter().flatten());
        effects.record(&mut recorder);
        drop(recorder);
        effects.finish(broker.services());
        Some(())
    }
}

/// Counts the numbers that backlogs have used, given their next ones.
pub(super) fn numbers_below(next: &[Seq]) -> u64 {
    next.iter().map(|next| next - first_of_backlog(backlog_of(*next))).sum()
}

fn failed(reason: &str) -> CallError {
    CallError::Failed(reason.to_owned())
}
