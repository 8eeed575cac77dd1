//! Runs all tasks of a simulation on one thread, in an order that the seed decides. The clock is tokio's paused one,
//! which jumps to the next timer whenever no task can run.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use posthouse_model::sync::Mutex;
use tokio::runtime::Builder;
use tokio::task::coop::unconstrained;

use super::random::Random;

/// The number of a process, whose tasks are paused and killed together.
pub(super) type Owner = u64;

/// Owns the tasks of no process.
pub(super) const WORLD: Owner = 0;

/// Tasks that are polled more often than this at one instant wait for each other in a circle.
const POLLS_MAX: usize = 1_000_000;

thread_local! {
    static SCHEDULER: RefCell<Option<Scheduler>> = const { RefCell::new(None) };
}

struct Scheduler {
    random: Random,
    tasks: BTreeMap<u64, Task>,
    spawned: u64,
    woken: Arc<Mutex<Woken>>,
    /// The owner of the task that is running.
    current: Owner,
    /// The woken tasks of each paused process.
    paused: BTreeMap<Owner, Vec<u64>>,
}

struct Task {
    owner: Owner,
    future: Pin<Box<dyn Future<Output = ()>>>,
    waker: Waker,
}

#[derive(Default)]
struct Woken {
    /// A set, because tokio's channels wake their waiters in a random order.
    tasks: BTreeSet<u64>,
    /// Wakes the scheduler, while it is idle.
    scheduler: Option<Waker>,
}

struct TaskWaker {
    task: u64,
    woken: Arc<Mutex<Woken>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        let mut woken = self.woken.lock();
        woken.tasks.insert(self.task);
        woken.scheduler.take().into_iter().for_each(Waker::wake);
    }
}

/// Runs `main` and the tasks that it spawns, until `main` ends.
pub(super) fn run<T>(seed: u64, main: impl Future<Output = T>) -> T {
    /// Drops the tasks, also after a panic.
    struct End;
    impl Drop for End {
        fn drop(&mut self) {
            drop(SCHEDULER.take());
        }
    }
    let (woken, (tasks, paused)) = (Arc::<Mutex<Woken>>::default(), Default::default());
    let random = Random(!seed);
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    SCHEDULER.set(Some(Scheduler {
        random,
        tasks,
        spawned: 0,
        woken: woken.clone(),
        current: WORLD,
        paused,
    }));
    let _end = End;
    let mut main = pin!(main);
    runtime.block_on(unconstrained(poll_fn(|context| {
        woken.lock().scheduler = None;
        let poll = main.as_mut().poll(context);
        run_woken();
        woken.lock().scheduler = Some(context.waker().clone());
        poll
    })))
}

fn run_woken() {
    for _ in 0..POLLS_MAX {
        let Some((id, mut task)) = with(Scheduler::next) else { return };
        let poll = task.future.as_mut().poll(&mut Context::from_waker(&task.waker));
        if poll.is_pending() {
            with(|scheduler| scheduler.tasks.insert(id, task));
        }
    }
    panic!("tasks keep waking each other while no time passes");
}

impl Scheduler {
    /// Takes one of the woken tasks whose process runs.
    fn next(&mut self) -> Option<(u64, Task)> {
        self.current = WORLD;
        let woken = &mut self.woken.lock().tasks;
        loop {
            let id = *woken.iter().nth(self.random.below(woken.len().max(1)))?;
            woken.remove(&id);
            let Some(owner) = self.tasks.get(&id).map(|task| task.owner) else { continue };
            if let Some(waiting) = self.paused.get_mut(&owner) {
                waiting.push(id);
            } else {
                self.current = owner;
                return self.tasks.remove_entry(&id);
            }
        }
    }
}

fn with<T>(act: impl FnOnce(&mut Scheduler) -> T) -> T {
    SCHEDULER.with_borrow_mut(|scheduler| act(scheduler.as_mut().unwrap()))
}

/// The process of the running task; none outside a simulation.
pub(super) fn current() -> Option<Owner> {
    SCHEDULER.with_borrow(|scheduler| scheduler.as_ref().map(|scheduler| scheduler.current))
}

/// Draws from the scheduler's random numbers.
pub(super) fn draw<T>(draw: impl FnOnce(&mut Random) -> T) -> T {
    with(|scheduler| draw(&mut scheduler.random))
}

pub(super) fn spawn(owner: Owner, future: impl Future<Output = ()> + 'static) {
    with(|scheduler| {
        scheduler.spawned += 1;
        let (task, woken) = (scheduler.spawned, scheduler.woken.clone());
        let waker = Waker::from(Arc::new(TaskWaker { task, woken }));
        waker.wake_by_ref();
        scheduler.tasks.insert(task, Task { owner, future: Box::pin(future), waker });
    });
}

/// Drops all tasks of a process.
pub(super) fn kill(owner: Owner) {
    let _killed: Vec<_> =
        with(|scheduler| scheduler.tasks.extract_if(.., |_, task| task.owner == owner).collect());
}

/// Stops a process, as SIGSTOP does.
pub(super) fn pause(owner: Owner) {
    with(|scheduler| _ = scheduler.paused.entry(owner).or_default());
}

pub(super) fn resume(owner: Owner) {
    with(|scheduler| {
        let waiting = scheduler.paused.remove(&owner).unwrap_or_default();
        scheduler.woken.lock().tasks.extend(waiting);
    });
}
