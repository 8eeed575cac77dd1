//! The thread that moves due messages and splits crowded slots.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use posthouse_model::ids::Lsn;
use posthouse_queue::admission::limits::Capacity;
use posthouse_queue::chunks::times::NEVER_MS;
use posthouse_queue::removal::leaving::stalled::Line;
use posthouse_queue::schedule::{Step, Waiting};

use crate::broker::Broker;
use crate::clock::now_ms;
use crate::draws::Draws;
use crate::transfer::losses::Losses;
use crate::transfer::schedule::due::{self, Cache};
use crate::transfer::schedule::handover::{Handover, StepContext};
use crate::transfer::schedule::{Schedule, ScheduleWaker};
use crate::transfer::unfinished::Unfinished;
use crate::vhost::VirtualHost;
use crate::workers::Stopping;

/// Messages moved in one step.
const HANDED_OVER_MAX: usize = 4096;

/// Steps of one schedule before the others have their turn.
const STEPS: usize = 16;

/// Limit of one sleep, because the clock may be set meanwhile.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// The sleep limit while moves wait for the disk.
const UNFINISHED_SLEEP_MAX: Duration = Duration::from_millis(20);

/// Pause while the log has too much to write.
const CONGESTED_PAUSE: Duration = Duration::from_millis(5);

/// Starts the thread; it ends when it is stopped, or with the broker.
pub(crate) fn start(broker: &Arc<Broker>) -> std::io::Result<()> {
    let waker = broker.schedule_waker().clone();
    let worker = Worker {
        broker: Arc::downgrade(broker),
        unfinished: Unfinished::default(),
        cache: Cache::new(broker.services()),
        draws: Draws::seeded(),
        losses: Losses::new("scheduled messages dropped"),
    };
    broker.workers().spawn("schedule", move |stopping| worker.run(&waker, stopping))
}

struct Worker {
    broker: Weak<Broker>,
    /// Schedules whose moved messages are not settled yet.
    unfinished: Unfinished,
    cache: Cache,
    draws: Draws,
    /// Messages that were unroutable when they were due.
    losses: Losses,
}

impl Worker {
    fn run(mut self, waker: &ScheduleWaker, stopping: &Stopping) {
        while let Some(schedules) = waker.schedules() {
            let Some(broker) = self.broker.upgrade() else { return };
            let mut next_ms = NEVER_MS;
            for schedule in &schedules {
                next_ms = next_ms.min(self.turn(&broker, schedule, stopping));
            }
            self.losses.log_due(Instant::now());
            if !self.unfinished.finish(broker.services(), false) {
                // The log has failed, and the process is about to end.
                return;
            }
            drop(schedules);
            drop(broker);
            if next_ms > now_ms() + SLEEP_MAX.as_millis() as u64 {
                // Until then it would take memory for nothing, and the chunks' virtual host may be deleted.
                self.cache.clear();
            }
            let most = if self.unfinished.is_empty() { SLEEP_MAX } else { UNFINISHED_SLEEP_MAX };
            waker.sleep(next_ms, most);
        }
        self.losses.log_all();
    }

    /// Runs one turn of a schedule: moves due messages and reads upcoming slots, for a bounded number of steps. Returns
    /// when the next turn is due.
    fn turn(&mut self, broker: &Arc<Broker>, schedule: &Arc<Schedule>, stopping: &Stopping) -> u64 {
        let Ok(vhost) = broker.vhost(&schedule.queue.definition.vhost) else { return NEVER_MS };
        for _ in 0..STEPS {
            while broker.is_congested() {
                if !stopping.pause(CONGESTED_PAUSE) {
                    return NEVER_MS;
                }
            }
            let now_ms = now_ms();
            let step = {
                let mut agenda = schedule.agenda.lock();
                agenda.review_lines(vhost.epoch(), now_ms);
                agenda.step(now_ms, HANDED_OVER_MAX)
            };
            let until = match step {
                Step::Wait(until_ms) => return until_ms,
                Step::Read(slot) => due::read_slot(broker, schedule, slot, now_ms, &mut self.cache),
                Step::HandOver(due) => {
                    let from = (Line::New, Capacity::UNLIMITED);
                    self.hand_over(broker, &vhost, schedule, from, now_ms, &due)
                }
                Step::GoOn(queue) => {
                    let target = vhost.queue_by_id(queue);
                    let capacity =
                        target.map_or(Capacity::UNLIMITED, |target| target.lock().machine.capacity());
                    let most = capacity.messages.clamp(1, HANDED_OVER_MAX as u64) as usize;
                    let first = schedule.agenda.lock().take_line(queue, most);
                    self.hand_over(broker, &vhost, schedule, (Line::Behind(queue), capacity), now_ms, &first)
                }
            };
            self.unfinished.add(until, &schedule.queue);
        }
        0
    }

    fn hand_over(
        &mut self,
        broker: &Broker,
        vhost: &VirtualHost,
        schedule: &Arc<Schedule>,
        from: (Line, Capacity),
        now_ms: u64,
        messages: &[Waiting],
    ) -> Lsn {
        let lent = StepContext { cache: &mut self.cache, draws: &mut self.draws, losses: &mut self.losses };
        Handover::new(broker, vhost, schedule, from, now_ms, lent).hand_over(messages)
    }
}
