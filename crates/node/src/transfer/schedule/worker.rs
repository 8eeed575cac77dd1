//! The thread that moves due messages and splits crowded slots.

use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_queue::admission::limits::Capacity;
use posthouse_queue::chunks::times::NEVER_MS;
use posthouse_queue::removal::moves::stalled::Line;
use posthouse_queue::schedule::Step;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::random::Random;
use posthouse_vhosts::schedule::{Schedule, ScheduleWaker};

use crate::commit::courier::Courier;
use crate::transfer::Mover;
use crate::transfer::losses::Losses;
use crate::transfer::schedule::due::{self, Cache};
use crate::transfer::schedule::handover::{Handover, StepContext};
use crate::transfer::schedule::recurring::Owners;
use crate::transfer::unfinished::Unfinished;

/// Messages moved in one step.
const HANDED_OVER_MAX: usize = 4096;

/// Steps of one schedule before the others have their turn.
const STEPS: usize = 16;

/// Limit of one sleep, because the clock may be set meanwhile.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// The sleep limit while moves wait for the disk.
const UNFINISHED_SLEEP_MAX: Duration = Duration::from_millis(20);

/// The state of the thread, which `lifecycle/transfer_threads.rs` runs.
pub(crate) struct Worker {
    /// Schedules whose moved messages are not settled yet.
    unfinished: Unfinished,
    cache: Cache,
    courier: Courier,
    random: Random,
    /// Messages that were unroutable when they were due.
    losses: Losses,
}

impl Worker {
    pub(crate) fn new(services: &Services, courier: Courier) -> Self {
        Self {
            unfinished: Unfinished::default(),
            cache: Cache::new(services),
            courier,
            random: Random::seeded(),
            losses: Losses::new("scheduled messages dropped"),
        }
    }

    /// Gives each schedule a turn, and asks `may_step` before each step. Returns when the next turn is due; `None` when
    /// the log has failed.
    pub(crate) fn work(
        &mut self,
        mover: Mover<'_>,
        schedules: &[Arc<Schedule>],
        owners: &mut dyn Owners,
        may_step: impl Fn() -> bool,
    ) -> Option<u64> {
        let next_ms = schedules.iter().map(|schedule| self.turn(mover, schedule, owners, &may_step)).min();
        self.losses.log_due(Instant::now());
        self.unfinished.finish(mover.services, false).then_some(next_ms.unwrap_or(NEVER_MS))
    }

    /// Sleeps until the next turn is due, or less long.
    pub(crate) fn sleep(&mut self, waker: &ScheduleWaker, next_ms: u64) {
        if next_ms > now_ms() + SLEEP_MAX.as_millis() as u64 {
            // Until then it would take memory for nothing, and the chunks' virtual host may be deleted.
            self.cache.clear();
        }
        let most = if self.unfinished.is_empty() { SLEEP_MAX } else { UNFINISHED_SLEEP_MAX };
        waker.sleep(next_ms, most);
    }

    /// Logs the dropped messages that are not logged yet.
    pub(crate) fn end(mut self) {
        self.losses.log_all();
    }

    /// Runs one turn of a schedule: moves due messages and reads upcoming slots, for a bounded number of steps. Returns
    /// when the next turn is due.
    fn turn(
        &mut self,
        mover: Mover<'_>,
        schedule: &Arc<Schedule>,
        owners: &mut dyn Owners,
        may_step: impl Fn() -> bool,
    ) -> u64 {
        let Ok(vhost) = mover.vhosts.get(&schedule.queue.definition.vhost) else { return NEVER_MS };
        let Some(_turn) = schedule.turn.try_lock() else { return NEVER_MS };
        for _ in 0..STEPS {
            if !may_step() || !schedule.is_led_here() {
                return NEVER_MS;
            }
            let now_ms = now_ms();
            let parked = schedule.parking.lock().review(owners.generation(), vhost.epoch(), Instant::now());
            let step = {
                let mut agenda = schedule.agenda.lock();
                parked.into_iter().for_each(|waiting| agenda.again(waiting));
                agenda.review_lines(vhost.epoch(), now_ms);
                agenda.step(now_ms, HANDED_OVER_MAX)
            };
            let until = match step {
                Step::Wait(until_ms) => return until_ms,
                Step::Read(slot) => due::read_slot(mover, schedule, slot, now_ms, &mut self.cache),
                Step::HandOver(due) => {
                    let from = (Line::New, Capacity::UNLIMITED);
                    Handover::new(mover, &vhost, schedule, from, now_ms, self.lend(owners)).hand_over(&due)
                }
                Step::GoOn(queue) => {
                    let target = vhost.queue_by_id(queue);
                    let capacity = target.map_or(Capacity::UNLIMITED, |target| mover.capacity_of(&target));
                    let most = capacity.messages.clamp(1, HANDED_OVER_MAX as u64) as usize;
                    let first = schedule.agenda.lock().take_line(queue, most);
                    let from = (Line::Behind(queue), capacity);
                    Handover::new(mover, &vhost, schedule, from, now_ms, self.lend(owners)).hand_over(&first)
                }
            };
            self.unfinished.add(until, &schedule.queue);
            // A whole turn's moves would stay in memory twice, in their queues and in the log's buffers.
            if !self.unfinished.finish(mover.services, false) {
                break;
            }
        }
        0
    }

    fn lend<'a>(&'a mut self, owners: &'a mut dyn Owners) -> StepContext<'a> {
        let Self { cache, random, losses, courier, .. } = self;
        StepContext { cache, random, losses, owners, courier }
    }
}
