//! Makes the requests that streams plan for their readers, and shares one amount of memory among them. It waits for no
//! request, so a slow object delays only its own readers.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_model::ids::QueueId;
use posthouse_queue::stream::tier::{Failure, Fetch, Room};
use tracing::{error, warn};

use super::Answer;
use super::store::ReadError;
use crate::memory::{Charge, Purpose};
use crate::queue::handle::QueueHandle;
use crate::queue::services::Services;
use crate::queue::update::update;

/// How often all streams plan anew, which repeats failed requests and evicts what idle readers have.
pub const REVIEW_PERIOD: Duration = Duration::from_millis(100);

/// See [`Room::patience_ms`]. The shorter one holds while streams wait for room.
const PATIENCE_MS: u64 = 30_000;
const PATIENCE_MS_TIGHT: u64 = 200;

/// The failures of a stream are logged at most so often, because clients try again at once.
const LOG_PERIOD: Duration = Duration::from_secs(60);

/// A stream that must plan anew, with the answer that it has got, if that is the reason.
#[derive(Debug)]
pub struct Turn {
    pub(crate) queue: Arc<QueueHandle>,
    pub(crate) answered: Option<(Fetch, Answer)>,
}

/// A stream that has fetched something, or waits for room.
struct Active {
    queue: Arc<QueueHandle>,
    block_bytes: usize,
    _memory: Charge,
}

/// The state of the thread that fetches.
pub struct Fetcher {
    active: HashMap<QueueId, Active>,
    block_bytes: usize,
    /// Streams with a reader that waits for room. Only the first may request anything.
    line: VecDeque<QueueId>,
    /// By stream, and by whether the failure was lasting.
    logged: HashMap<(QueueId, bool), Instant>,
    started: Instant,
    reviewed: Instant,
}

impl Default for Fetcher {
    fn default() -> Self {
        let ((active, line, logged), now) = (Default::default(), Instant::now());
        Self { active, block_bytes: 0, line, logged, started: now, reviewed: now }
    }
}

impl Fetcher {
    /// Gives a stream its turn, and does what is due for the others.
    pub fn run(&mut self, services: &Services, turn: Option<Turn>) {
        if let Some(Turn { queue, answered }) = turn {
            answered.into_iter().for_each(|(fetch, answer)| self.deliver(services, &queue, &fetch, answer));
            self.plan(services, queue, self.line.is_empty());
        }
        if self.reviewed.elapsed() >= REVIEW_PERIOD {
            self.reviewed = Instant::now();
            self.logged.retain(|_, at| at.elapsed() < LOG_PERIOD);
            for queue in Vec::from_iter(self.active.values().map(|it| it.queue.clone())) {
                self.plan(services, queue, self.line.is_empty());
            }
        }
        for _ in 0..self.line.len() {
            let Some(id) = self.line.pop_front_if(|_| self.block_bytes < limit(services)) else { break };
            if let Some(active) = self.active.get(&id) {
                self.plan(services, active.queue.clone(), true);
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

    fn plan(&mut self, services: &Services, queue: Arc<QueueHandle>, may_request: bool) {
        let Some((objects, turns)) = services.objects().zip(services.pager().and_then(|it| it.fetching()))
        else {
            return;
        };
        self.block_bytes -= self.active.remove(&queue.id).map_or(0, |it| it.block_bytes);
        // Requests that hang keep their room. What is left beyond the shares lets other streams go on meanwhile.
        let left_of = |bytes: usize| if may_request { bytes.saturating_sub(self.block_bytes) } else { 0 };
        let room = Room {
            share: limit(services) / 2 / (self.active.len() + 1),
            ahead: left_of(limit(services) / 4 * 3),
            needed: left_of(limit(services)),
            patience_ms: if self.line.is_empty() { PATIENCE_MS } else { PATIENCE_MS_TIGHT },
        };
        let mut fetches = Vec::new();
        let planned = update(services, &queue, |state, _| {
            let stream = state.machine.stream()?;
            Some((stream.plan_fetches(room, self.now_ms(), &mut fetches), stream.fetched_bytes()))
        });
        let (lacks_room, (block_bytes, bytes)) = planned.flatten().unwrap_or_default();
        for fetch in fetches {
            let (queue, turns) = (queue.clone(), turns.clone());
            super::begin(objects, fetch, move |fetch, answer| {
                // Fails only when the broker is stopping.
                let _ = turns.send(Turn { queue, answered: Some((fetch, answer)) });
            });
        }
        if lacks_room && !self.line.contains(&queue.id) {
            self.line.push_back(queue.id);
        }
        if lacks_room || bytes > 0 {
            self.block_bytes += block_bytes;
            let _memory = services.memory().charge(Purpose::Tiering, bytes);
            self.active.insert(queue.id, Active { queue, block_bytes, _memory });
        }
    }
}

/// Bytes of blocks that all streams may have. They are not part of the cache, where they would hold up local readers.
fn limit(services: &Services) -> usize {
    let cache = services.stream_cache_bytes();
    (services.memory_budget_bytes() / 4).clamp(cache / 2, cache)
}
