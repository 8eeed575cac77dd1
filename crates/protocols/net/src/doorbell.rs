//! Wakes connections from other threads, such as the log's, through one socket.
//!
//! A task that is woken from outside its runtime rouses two workers: one runs it, and one looks for more work. A socket
//! rouses only the worker that waits for input, and does so once for all connections that a sync has woken.

use std::cell::Cell;
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Wake, Waker};

use posthouse_model::lasting;
use posthouse_model::sync::Mutex;
use tokio::io::AsyncReadExt;

thread_local! {
    static IS_WORKER: Cell<bool> = const { Cell::new(false) };
}

/// Until it is [connected](Self::connect), it wakes tasks directly.
#[derive(Debug, Default)]
pub(super) struct Doorbell {
    /// Whoever adds the first one presses the button.
    waiting: Mutex<Vec<Waker>>,
    button: OnceLock<UnixStream>,
}

impl Doorbell {
    /// Begins to answer on the current runtime, unless it does already.
    pub(super) fn connect(self: &Arc<Self>) -> io::Result<()> {
        let (button, bell) = UnixStream::pair()?;
        bell.set_nonblocking(true)?;
        let bell = tokio::net::UnixStream::from_std(bell)?;
        if self.button.set(button).is_ok() {
            tokio::spawn(lasting::task("doorbell", answer(Arc::downgrade(self), bell)));
        }
        Ok(())
    }

    /// Returns a waker for a task, which rings if it is used on another thread than a [worker](note_worker).
    pub(super) fn waker(self: &Arc<Self>, task: Waker) -> Waker {
        Arc::new(Ringing { doorbell: self.clone(), task }).into()
    }

    fn ring(&self, task: &Waker) {
        let Some(mut button) = self.button.get().filter(|_| !IS_WORKER.get()) else {
            return task.wake_by_ref();
        };
        let mut waiting = self.waiting.lock();
        waiting.push(task.clone());
        let is_first = waiting.len() == 1;
        drop(waiting);
        // Never blocks, because the socket is read before the list is emptied.
        if is_first && button.write_all(&[0]).is_err() {
            self.wake_all(&mut Vec::new());
        }
    }

    /// `spare` is empty, and becomes the next list.
    fn wake_all(&self, spare: &mut Vec<Waker>) {
        std::mem::swap(spare, &mut self.waiting.lock());
        spare.drain(..).for_each(Waker::wake);
    }
}

/// Notes that this thread runs connections, and so wakes them best by itself.
#[inline]
pub(super) fn note_worker() {
    IS_WORKER.set(true);
}

async fn answer(doorbell: Weak<Doorbell>, mut bell: tokio::net::UnixStream) {
    let mut spare = Vec::new();
    while bell.read(&mut [0; 8]).await.is_ok_and(|bytes| bytes > 0)
        && let Some(doorbell) = doorbell.upgrade()
    {
        doorbell.wake_all(&mut spare);
    }
}

struct Ringing {
    doorbell: Arc<Doorbell>,
    task: Waker,
}

impl Wake for Ringing {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.doorbell.ring(&self.task);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};
    use std::thread::{self, ThreadId};
    use std::time::Duration;

    use super::*;

    /// Reports the thread that wakes it.
    struct Task(Sender<ThreadId>);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.send(thread::current().id()).unwrap();
        }
    }

    /// Whether a wake-up from this thread has gone through another one.
    fn is_relayed(doorbell: &Arc<Doorbell>) -> bool {
        let (sender, woken) = channel();
        doorbell.waker(Arc::new(Task(sender)).into()).wake();
        woken.recv_timeout(Duration::from_secs(60)).unwrap() != thread::current().id()
    }

    #[test]
    fn no_wake_up_is_lost_and_only_those_of_other_threads_are_relayed() {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_io().build().unwrap();
        let doorbell = Arc::<Doorbell>::default();
        assert!(!is_relayed(&doorbell));
        runtime.block_on(async { doorbell.connect().and_then(|()| doorbell.connect()) }).unwrap();
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    assert!((0..2_000).all(|_| is_relayed(&doorbell)));
                    note_worker();
                    assert!(!is_relayed(&doorbell));
                });
            }
        });
        drop(runtime);
        assert!(!is_relayed(&doorbell), "nobody answers any more");
    }
}
