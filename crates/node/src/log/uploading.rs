//! Uploads what the streams that this node leads have beyond their local limits.
//!
//! An object is packed, stored, verified and then noted. Whatever ends that early leaves at most an object that no
//! stream lists, which the store sweeps away.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use posthouse_model::fail_points;
use posthouse_model::ids::{QueueId, Seq};
use posthouse_model::message::chunk::Chunk;
use posthouse_model::sync::Mutex;
use posthouse_queue::stream::filter_bytes;
use posthouse_queue::stream::replication::Gathered;
use posthouse_queue::stream::tier::{Plan, TieredBlock, Uploaded};
use tracing::{info, warn};

use super::{Log, LogError};
use crate::broker::Broker;
use crate::clock;
use crate::memory::Purpose;
use crate::queue::handle::QueueHandle;
use crate::queue::paging::{Unread, read_chunk};
use crate::queue::{packing, streams};
use crate::tiering::{ObjectError, Objects};
use crate::workers::Stopping;

/// Bytes of an object, and the least to which a small memory budget lowers them.
const OBJECT_BYTES: usize = 64 << 20;
const OBJECT_BYTES_MIN: usize = 4 << 20;

/// Uploads at a time. Each has its object in memory.
const UPLOADS_MAX: usize = 4;

/// All of them may take the memory budget divided by this.
const BUDGET_PARTS: usize = 4;

/// How often streams are checked.
const PERIOD: Duration = Duration::from_millis(100);

/// The longest pause of a stream whose uploads fail.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// How often the commit of a note is looked for. A stop must not wait for a group without a majority.
const COMMIT_PERIOD: Duration = Duration::from_millis(2);

/// The numbers of a block, and its records.
type Block = (Range<Seq>, Arc<Chunk>);

/// Why an upload has ended early.
enum Ended {
    /// The stream has changed or is led elsewhere, or the broker is stopping.
    Obsolete,
    Failed(String),
}

impl From<LogError> for Ended {
    fn from(_: LogError) -> Self {
        Self::Obsolete
    }
}

impl From<ObjectError> for Ended {
    fn from(error: ObjectError) -> Self {
        Self::Failed(error.text)
    }
}

/// The streams with something to upload, which take turns.
#[derive(Default)]
struct Turns {
    line: VecDeque<Arc<QueueHandle>>,
    /// Those that are in line or have their turn. With failing uploads: the last pause, and its end.
    known: HashMap<QueueId, Option<(Duration, Instant)>>,
    searched: Option<Instant>,
}

impl Turns {
    fn next(&mut self, broker: &Broker) -> Option<Arc<QueueHandle>> {
        if self.searched.is_none_or(|at| at.elapsed() >= PERIOD) {
            self.searched = Some(Instant::now());
            for queue in broker.vhosts().streams_here() {
                if !self.known.contains_key(&queue.id) && plan(broker, &queue).is_some() {
                    self.known.insert(queue.id, None);
                    self.line.push_back(queue);
                }
            }
        }
        let now = Instant::now();
        let is_due = |id| self.known.get(&id).copied().flatten().is_none_or(|(_, end)| end <= now);
        self.line.remove(self.line.iter().position(|queue| is_due(queue.id))?)
    }

    fn end(&mut self, queue: Arc<QueueHandle>, result: Result<(), Ended>) {
        let (vhost, name) = (&queue.definition.vhost, &queue.definition.name);
        let pause = match (result, self.known.remove(&queue.id).flatten()) {
            (Err(Ended::Obsolete), _) => return,
            (Err(Ended::Failed(_)), Some((pause, _))) => Some(PAUSE_MAX.min(pause * 2)),
            (Err(Ended::Failed(problem)), None) => {
                warn!(%vhost, queue = %name, %problem, "cannot upload messages, will retry");
                Some(PERIOD)
            }
            (Ok(()), failed) => {
                failed.inspect(|_| info!(%vhost, queue = %name, "messages are uploaded again"));
                None
            }
        };
        self.known.insert(queue.id, pause.map(|pause| (pause, Instant::now() + pause)));
        self.line.push_back(queue);
    }
}

/// Starts the threads, on a broker with a store.
pub(crate) fn start(broker: &Arc<Broker>) -> std::io::Result<()> {
    let Some(objects) = broker.services().objects() else { return Ok(()) };
    let turns = Arc::<Mutex<Turns>>::default();
    for _ in 0..(memory_bytes(broker) / OBJECT_BYTES).clamp(1, UPLOADS_MAX) {
        let (weak, objects, turns) = (Arc::downgrade(broker), objects.clone(), turns.clone());
        broker.workers().spawn("upload", move |stopping| {
            while stopping.pause(PERIOD)
                && let Some(broker) = weak.upgrade()
            {
                let next = || turns.lock().next(&broker).filter(|_| !stopping.is_requested());
                while let Some(queue) = next() {
                    let result = upload(&broker, &objects, &queue, stopping);
                    turns.lock().end(queue, result);
                }
            }
        })?;
    }
    Ok(())
}

fn memory_bytes(broker: &Broker) -> usize {
    broker.services().memory_budget_bytes() / BUDGET_PARTS
}

fn plan(broker: &Broker, queue: &QueueHandle) -> Option<Plan> {
    let (most, durable) =
        (memory_bytes(broker).clamp(OBJECT_BYTES_MIN, OBJECT_BYTES), broker.services().durable());
    let mut state = queue.lock();
    let stream = state.machine.stream().filter(|stream| stream.settings().local_limits().is_some())?;
    stream.synced(durable);
    let plan = stream.plan_upload(most as u64, clock::now_ms());
    drop(state);
    // Release 0.3 would take the tiered part of a snapshot for a gap.
    plan.filter(|_| !broker.services().may_have_earlier_node())
}

/// Uploads and notes the next object of a stream.
fn upload(
    broker: &Arc<Broker>,
    objects: &Arc<Objects>,
    queue: &Arc<QueueHandle>,
    stopping: &Stopping,
) -> Result<(), Ended> {
    let vhost = broker.vhost(&queue.definition.vhost).ok();
    let log = vhost.and_then(|vhost| Log::of(broker, &vhost, queue.clone()));
    let (log, plan) = log.zip(plan(broker, queue)).ok_or(Ended::Obsolete)?;
    let uploaded = log.store(objects, plan, stopping)?;
    fail_points::reach("tiering.verified");
    let mut noted = log.change(|stream, wakes| Ok(stream.note_object(&uploaded, clock::now_ms(), wakes)));
    fail_points::reach("tiering.proposed");
    loop {
        match (&mut noted).now_or_never().transpose()? {
            Some(true) => break,
            None if stopping.pause(COMMIT_PERIOD) => {}
            _ => return Err(Ended::Obsolete),
        }
    }
    fail_points::reach("tiering.committed");
    objects.recorded(&uploaded.handle);
    Ok(())
}

impl Log {
    fn store(&self, objects: &Arc<Objects>, plan: Plan, stopping: &Stopping) -> Result<Uploaded, Ended> {
        let mut upload = objects.begin(&self.queue, plan.numbers.clone())?;
        let (covered, summary_bytes) =
            self.look(|stream| (stream.covered(), filter_bytes(stream.settings())))?;
        if let Some(storage) = self.broker.store().storage().filter(|_| covered < plan.numbers.end) {
            // Blocks are joined and compressed as they are written.
            streams::store_window(self.broker.services(), &self.queue, &storage.messages)
                .map_err(|problem| Ended::Failed(problem.to_string()))?;
        }
        let mut memory = self.broker.memory().charge(Purpose::Tiering, 0);
        let (mut blocks, mut bytes, mut next) = (Vec::new(), 0, plan.numbers.start);
        while let Some((numbers, chunk)) = self.block_from(&plan, next)? {
            (next, bytes) = (numbers.end, bytes + chunk.bytes().len());
            memory.set(bytes);
            let (place, summary) = (upload.push(chunk.bytes()), packing::summarize(&chunk, summary_bytes));
            blocks.push(TieredBlock { numbers, last_ms: chunk.received().last_ms, place, summary });
        }
        let index = self.look(|stream| stream.index_of(&plan, blocks))?;
        let place = upload.push(&index.write());
        fail_points::reach("tiering.packed");
        let is_wanted = || !stopping.is_requested() && self.look(|stream| stream.wants(&plan)) == Ok(true);
        match upload.finish(&is_wanted) {
            Err(_) if !is_wanted() => Err(Ended::Obsolete),
            handle => Ok(Uploaded { handle: handle?, plan, bytes: bytes as u64, index: (index, place) }),
        }
    }

    /// Reads what an object gets of the first block with messages from `next` on.
    fn block_from(&self, plan: &Plan, mut next: Seq) -> Result<Option<Block>, Ended> {
        while next < plan.numbers.end {
            // Under one lock, or messages that are elsewhere by now would look like a gap.
            let found = self.look(|stream| {
                (stream.wants(plan) && stream.covered() >= plan.numbers.end)
                    .then(|| (stream.stored_from(next), stream.settings().topic))
            });
            let (block, topic) = found?.ok_or(Ended::Obsolete)?;
            let Some((whole, location)) = block.filter(|(it, _)| it.start < plan.numbers.end) else { break };
            let numbers = whole.start.max(next)..whole.end.min(plan.numbers.end);
            let chunk = match read_chunk(self.broker.services(), &self.queue, whole.start, location) {
                Ok(chunk) if numbers == whole => return Ok(Some((numbers, chunk))),
                Ok(chunk) => chunk,
                Err(Unread::Moved) => continue,
                Err(Unread::Later) => {
                    return Err(Ended::Failed(format!("the block at offset {} cannot be read", whole.start)));
                }
            };
            let mut part = Gathered::new(numbers.start, (numbers.end - numbers.start) as u32);
            part.take((whole.start, whole.end), &chunk);
            match part.finish() {
                Some(part) => return Ok(Some((numbers, Arc::new(packing::shrink(part, &topic))))),
                None => next = numbers.end,
            }
        }
        Ok(None)
    }
}
