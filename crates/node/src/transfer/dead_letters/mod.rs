//! Dead-lettering: publishes messages removed from a queue to its dead-letter exchange.
//!
//! One thread does it for all queues, in turns. A queue has at most one request at a time, which
//! `vhosts/src/queue/update.rs` sends after a change that left dead letters.

mod chunks;
mod cycles;
mod letters;
mod retries;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use posthouse_model::ids::QueueId;
use posthouse_queue::removal::moves::stalled::Line;
use posthouse_vhosts::queue::dead_letter_requests::Request;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::random::Random;

use crate::transfer::losses::{Destination, Losses};
use crate::transfer::unfinished::Unfinished;
use crate::transfer::{self, Mover};
use cycles::Cycle;
use letters::{Batch, Moved};
use retries::{Retries, Retry};

/// Bytes of records moved in one turn of a queue.
const TURN_BYTES: usize = 1 << 20;

/// How long moves may wait for the disk while there is nothing else to do, before the log is synced.
const UNFINISHED_PAUSE: Duration = Duration::from_millis(5);

/// How long an orderly stop waits for dead letters to be moved.
const STOP_PATIENCE: Duration = Duration::from_secs(5);

/// The state of the thread, which `lifecycle/transfer_threads.rs` runs.
pub(crate) struct Worker {
    inbox: Receiver<Request>,
    /// Work to do, in order.
    turns: VecDeque<Turn>,
    /// Queues whose moved messages are not settled yet.
    unfinished: Unfinished,
    /// Queues with dead letters to retry.
    retries: Retries,
    random: Random,
    /// There was nothing to do for a while, and moves are not on disk.
    must_sync: bool,
    /// The broker is stopping, and waits no longer than this.
    stop_at: Option<Instant>,
    /// Dropped dead letters, to be logged.
    losses: Losses,
}

/// The work of one turn.
enum Turn {
    /// Moves dead letters of a queue that were not tried yet.
    New(Arc<QueueHandle>),
    /// Moves dead letters of the first queue that waited for capacity in the second.
    Resume(Arc<QueueHandle>, QueueId),
    /// Retries dead letters that had no target.
    Retry(Retry),
}

impl Worker {
    pub(crate) fn new(inbox: Receiver<Request>) -> Self {
        Self {
            inbox,
            turns: VecDeque::new(),
            unfinished: Unfinished::default(),
            retries: Retries::default(),
            random: Random::seeded(),
            must_sync: false,
            stop_at: None,
            losses: Losses::new("dead letters dropped"),
        }
    }

    /// Takes the next turn. Returns false when the log has failed.
    pub(crate) fn work(&mut self, mover: Mover<'_>) -> bool {
        self.losses.log_due(Instant::now());
        while let Some(retry) = self.retries.pop_due(Instant::now()) {
            self.begin_retry(mover, retry);
        }
        match self.turns.pop_front() {
            Some(Turn::New(queue)) => self.turn(mover, queue),
            Some(Turn::Resume(queue, target)) => self.resume(mover, &queue, target),
            Some(Turn::Retry(retry)) => self.continue_retry(mover, retry),
            None => {}
        }
        self.unfinished.finish(mover.services, self.must_sync)
    }

    /// Logs the dropped dead letters that are not logged yet.
    pub(crate) fn end(mut self) {
        self.losses.log_all();
    }

    /// Takes requests, waiting for them when there is nothing to do. Returns false when the thread is to end.
    pub(crate) fn take_requests(&mut self) -> bool {
        loop {
            let idle = self.turns.is_empty() && self.unfinished.is_empty();
            if self.stop_at.is_some_and(|stop_at| idle || Instant::now() >= stop_at) {
                return false;
            }
            let next_at = self.retries.next_at().into_iter().chain(self.losses.next_at()).min();
            let received = match (idle, next_at) {
                (false, _) if !self.turns.is_empty() => self.inbox.recv_timeout(Duration::ZERO),
                (false, _) => self.inbox.recv_timeout(UNFINISHED_PAUSE),
                (true, None) => self.inbox.recv().map_err(|_| RecvTimeoutError::Disconnected),
                (true, Some(at)) => self.inbox.recv_timeout(at.saturating_duration_since(Instant::now())),
            };
            self.must_sync = received.is_err() && self.turns.is_empty();
            match received {
                Ok(Request::Move(queue)) => self.turns.push_back(Turn::New(queue)),
                Ok(Request::Resume(queue, target)) => self.turns.push_back(Turn::Resume(queue, target)),
                Ok(Request::Stop) => self.stop_at = Some(Instant::now() + STOP_PATIENCE),
                Err(RecvTimeoutError::Timeout) => return true,
                // The sender was dropped with the broker.
                Err(RecvTimeoutError::Disconnected) => return false,
            }
        }
    }

    /// Moves some dead letters of a queue that were not tried yet.
    fn turn(&mut self, mover: Mover<'_>, queue: Arc<QueueHandle>) {
        self.move_some(mover, &queue, Line::New);
        self.exchange_with_cycle(mover, &queue);
        let mut state = queue.lock();
        if state.machine.has_untried_dead_letters() {
            drop(state);
            self.turns.push_back(Turn::New(queue));
        } else {
            state.dead_lettering = false;
        }
    }

    /// Moves dead letters that wait for capacity in a queue, as far as it has some.
    fn resume(&mut self, mover: Mover<'_>, queue: &Arc<QueueHandle>, target: QueueId) {
        let line = Line::Behind(target);
        let full = self.move_some(mover, queue, line).full;
        let has_more = queue.lock().machine.queue().is_some_and(|machine| machine.has_in_line(line));
        if has_more && !full.iter().any(|&(queue, _)| queue == target) {
            // How much capacity the first one needs is known only after it was tried.
            self.await_target_capacity(mover, queue, target, 0);
        }
        self.exchange_with_cycle(mover, queue);
    }

    /// Moves dead letters of a queue that wait for a queue whose dead letters wait for this one.
    fn exchange_with_cycle(&mut self, mover: Mover<'_>, queue: &Arc<QueueHandle>) {
        let Ok(vhost) = mover.vhosts.get(&queue.definition.vhost) else { return };
        let Some(cycle) = Cycle::of(&vhost, queue) else { return };
        let messages = cycle.messages();
        for (queue, target) in cycle.pairs() {
            let batch = Batch { from: Line::Behind(target), bytes: TURN_BYTES, exchanged: Some(messages) };
            self.move_batch(mover, queue, batch);
        }
        for (queue, target) in cycle.pairs() {
            // The rest, where there are more than in the other queues or than one batch takes.
            let line = Line::Behind(target);
            if queue.lock().machine.queue().is_some_and(|machine| machine.has_in_line(line)) {
                self.turns.push_back(Turn::Resume(queue.clone(), target));
            }
        }
    }

    /// Begins another pass over a queue's dead letters without a target, if one is due.
    fn begin_retry(&mut self, mover: Mover<'_>, mut retry: Retry) {
        let vhost = mover.vhosts.get(&retry.queue.definition.vhost);
        match vhost.is_ok_and(|vhost| retry.begin(vhost.epoch(), Instant::now())) {
            true => self.turns.push_back(Turn::Retry(retry)),
            false => self.end_retry(retry),
        }
    }

    /// Retries a batch of a queue's dead letters without a target.
    fn continue_retry(&mut self, mover: Mover<'_>, mut retry: Retry) {
        let moved = self.move_some(mover, &retry.queue, Line::Apart);
        self.exchange_with_cycle(mover, &retry.queue);
        retry.note(&moved.done, moved.count, Instant::now());
        match retry.is_over() {
            true => self.end_retry(retry),
            false => self.turns.push_back(Turn::Retry(retry)),
        }
    }

    /// Plans the next pass, or ends the retries if no dead letters are left.
    fn end_retry(&mut self, retry: Retry) {
        let mut state = retry.queue.lock();
        let has_some = state.machine.queue().is_some_and(|machine| machine.has_in_line(Line::Apart));
        if has_some && !state.deleted {
            drop(state);
            self.retries.add(retry, Instant::now());
        } else {
            state.dead_lettering_apart = false;
        }
    }

    /// Requests a notification when a queue has capacity for dead letters of another.
    fn await_target_capacity(
        &self,
        mover: Mover<'_>,
        queue: &Arc<QueueHandle>,
        target: QueueId,
        body_bytes: u64,
    ) {
        let Ok(vhost) = mover.vhosts.get(&queue.definition.vhost) else { return };
        let waiting = mover.services.dead_letters().waiting(queue);
        transfer::await_capacity_of(mover, &vhost, target, body_bytes, waiting);
    }

    /// Moves some of the first dead letters in a line of a queue.
    fn move_some(&mut self, mover: Mover<'_>, queue: &Arc<QueueHandle>, from: Line) -> Moved {
        self.move_batch(mover, queue, Batch { from, bytes: TURN_BYTES, exchanged: None })
    }

    fn move_batch(&mut self, mover: Mover<'_>, queue: &Arc<QueueHandle>, batch: Batch) -> Moved {
        let Ok(vhost) = mover.vhosts.get(&queue.definition.vhost) else { return Moved::default() };
        let moved = letters::move_some(mover, &vhost, queue, batch, &mut self.random);
        let done = &moved.done;
        self.unfinished.add(done.until, queue);
        if let Some((exchange, dropped)) = &moved.dropped {
            let to = Destination { exchange: exchange.clone(), routing_key: None };
            self.losses.add(queue, to, *dropped, Instant::now());
        }
        for &(target, body_bytes) in &moved.full {
            self.await_target_capacity(mover, queue, target, body_bytes);
        }
        let mut state = queue.lock();
        let has_apart = state.machine.queue().is_some_and(|machine| machine.has_in_line(Line::Apart));
        if has_apart && !std::mem::replace(&mut state.dead_lettering_apart, true) {
            drop(state);
            self.retries.add(Retry::new(queue.clone(), Instant::now()), Instant::now());
        }
        moved
    }
}
