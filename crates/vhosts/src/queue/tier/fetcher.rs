//! Makes the requests that streams plan for their readers, in the order that [`Sharing`] gives. It waits for no
//! request, so a slow object delays only its own readers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::ids::QueueId;
use posthouse_queue::stream::tier::{Failure, Fetch, Sharing, Task};
use tracing::{error, warn};

use super::Answer;
use super::store::ReadError;
use crate::connection::waker::ConsumerWaker;
use crate::memory::{Charge, Purpose};
use crate::queue::handle::QueueHandle;
use crate::queue::services::Services;
use crate::queue::update::update;

/// How often all streams plan anew, which repeats failed requests and notices idle readers.
pub const REVIEW_PERIOD: Duration = Duration::from_millis(100);

/// The failures of a stream are logged at most so often, because clients try again at once.
const LOG_PERIOD: Duration = Duration::from_secs(60);

/// A stream that must plan anew, with the answer that it has got, if that is the reason.
#[derive(Debug)]
pub struct Turn {
    pub(crate) queue: Arc<QueueHandle>,
    pub(crate) answered: Option<(Fetch, Answer)>,
}

/// A stream that has fetched something, or has readers in its tiered part.
struct Active {
    queue: Arc<QueueHandle>,
    _memory: Charge,
}

/// The state of the thread that fetches.
pub struct Fetcher {
    active: HashMap<QueueId, Active>,
    sharing: Sharing,
    /// By stream, and by whether the failure was lasting.
    logged: HashMap<(QueueId, bool), Instant>,
    started: Instant,
    reviewed: Instant,
}

impl Default for Fetcher {
    fn default() -> Self {
        let ((active, sharing, logged), now) = (Default::default(), Instant::now());
        Self { active, sharing, logged, started: now, reviewed: now }
    }
}

impl Fetcher {
    /// Gives a stream its turn, and does what is due for the others.
    pub fn run(&mut self, services: &Services, turn: Option<Turn>) {
        self.sharing.set_limit(limit(services));
        if let Some(Turn { queue, answered }) = turn {
            answered.into_iter().for_each(|(fetch, answer)| self.deliver(services, &queue, &fetch, answer));
            self.plan(services, queue, Task::Review);
        }
        if self.reviewed.elapsed() >= REVIEW_PERIOD {
            self.logged.retain(|_, at| at.elapsed() < LOG_PERIOD);
            for queue in Vec::from_iter(self.active.values().map(|it| it.queue.clone())) {
                self.plan(services, queue, Task::Review);
            }
            // From its end, or a review that takes the whole period would be repeated for each answer.
            self.reviewed = Instant::now();
        }
        while let Some((id, task)) = self.sharing.next_task(self.now_ms()) {
            match self.active.get(&id) {
                Some(active) => self.plan(services, active.queue.clone(), task),
                None => self.sharing.forget(id),
            }
        }
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn deliver(&mut self, services: &Services, queue: &Arc<QueueHandle>, fetch: &Fetch, answer: Answer) {
        let mut judge = |ReadError { text, is_lasting }| {
            self.logged.entry((queue.id, is_lasting)).or_insert_with(|| {
                let (vhost, queue) = (&queue.definition.vhost, &queue.definition.name);
                match is_lasting {
                    true => error!(%vhost, %queue, problem = %text, "tiered messages cannot be read"),
                    false => {
                        warn!(%vhost, %queue, problem = %text, "cannot fetch tiered messages, will retry")
                    }
                }
                Instant::now()
            });
            if is_lasting { Failure::Lasting(text) } else { Failure::Outage(text) }
        };
        let units = answer.into_iter().map(|unit| unit.map_err(&mut judge)).collect();
        update(services, queue, |state, effects| {
            state.machine.stream().map(|it| it.fetched(fetch, units, self.now_ms(), &mut effects.consumers))
        });
    }

    fn plan(&mut self, services: &Services, queue: Arc<QueueHandle>, task: Task) {
        let Some((objects, turns)) = services.objects().zip(services.pager().and_then(|it| it.fetching()))
        else {
            // The broker is stopping, and a task that stayed due would be tried for ever.
            return self.sharing.forget(queue.id);
        };
        let (mut fetches, now_ms) = (Vec::new(), self.now_ms());
        let client_of = |waker: &ConsumerWaker| Arc::as_ptr(waker.session()).addr();
        let planned = update(services, &queue, |state, _| {
            let stream = state.machine.stream()?;
            stream.plan_fetches(&mut self.sharing, (queue.id, task), client_of, now_ms, &mut fetches);
            Some(())
        });
        if planned.flatten().is_none() {
            self.sharing.forget(queue.id);
        }
        for fetch in fetches {
            let (queue, turns) = (queue.clone(), turns.clone());
            super::begin(objects, fetch, move |fetch, answer| {
                // Fails only when the broker is stopping.
                let _ = turns.send(Turn { queue, answered: Some((fetch, answer)) });
            });
        }
        self.active.remove(&queue.id);
        if let Some(bytes) = self.sharing.bytes_of(queue.id) {
            let _memory = services.memory().charge(Purpose::Tiering, bytes);
            self.active.insert(queue.id, Active { queue, _memory });
        }
    }
}

/// Bytes of blocks that all streams may have. They are not part of the cache, where they would hold up local readers.
fn limit(services: &Services) -> usize {
    let cache = services.stream_cache_bytes();
    (services.memory_budget_bytes() / 4).clamp(cache / 2, cache)
}
