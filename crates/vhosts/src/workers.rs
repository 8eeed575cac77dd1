//! A broker's background threads: an orderly stop signals them to end and joins them. A panic in one of them
//! [ends the process](lasting).

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use posthouse_model::lasting;
use posthouse_model::sync::{Condvar, Mutex};

use crate::memory::allocator::release_free_pages;

/// The threads. Dropping it does not end them: they end when they find their broker dropped.
#[derive(Debug, Default)]
pub struct Workers {
    stopping: Arc<Stopping>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

/// Signals the threads to end.
#[derive(Debug, Default)]
pub struct Stopping {
    requested: Mutex<bool>,
    changed: Condvar,
}

impl Workers {
    /// Starts a thread. It must end soon after a stop is requested.
    ///
    /// # Errors
    /// When the system cannot start another thread.
    pub fn spawn(
        &self,
        name: &'static str,
        work: impl FnOnce(&Stopping) + Send + 'static,
    ) -> std::io::Result<()> {
        let stopping = self.stopping.clone();
        let thread = Self::spawn_unmanaged(name, move || work(&stopping))?;
        let mut threads = self.threads.lock();
        threads.retain(|thread| !thread.is_finished());
        threads.push(thread);
        Ok(())
    }

    /// Starts a thread that `stop` does not wait for: it ends with what it serves, or its owner stops it later.
    ///
    /// # Errors
    /// When the system cannot start another thread.
    pub fn spawn_unmanaged(
        name: &'static str,
        work: impl FnOnce() + Send + 'static,
    ) -> std::io::Result<JoinHandle<()>> {
        // Boxed, so that the code that starts a thread is compiled once.
        let work: Box<dyn FnOnce() + Send> = Box::new(work);
        std::thread::Builder::new().name(name.to_owned()).spawn(lasting::work(name, work))
    }

    /// Whether a stop is requested.
    pub fn are_stopping(&self) -> bool {
        self.stopping.is_requested()
    }

    /// Requests the stop. `wake` must wake threads that wait for anything else than [`Stopping::pause`]. Returns when
    /// all have ended.
    pub fn stop(&self, wake: impl FnOnce()) {
        *self.stopping.requested.lock() = true;
        self.stopping.changed.notify_all();
        wake();
        // A thread may start another one until it has ended.
        for thread in std::iter::from_fn(|| self.threads.lock().pop()) {
            // The panic hook deals with a panic.
            let _ = thread.join();
        }
    }
}

impl Stopping {
    /// Whether a stop is requested.
    pub fn is_requested(&self) -> bool {
        *self.requested.lock()
    }

    /// Sleeps for this time, or until a stop is requested. Returns whether to continue.
    pub fn pause(&self, time: Duration) -> bool {
        let until = Instant::now() + time;
        release_free_pages();
        let mut requested = self.requested.lock();
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if *requested || left.is_zero() {
                return !*requested;
            }
            requested = self.changed.wait_timeout(requested, left);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use crate::workers::*;

    #[test]
    fn stop_ends_sleeping_and_woken_threads() {
        let workers = Workers::default();
        let (sender, receiver) = mpsc::channel::<()>();
        let (report, reports) = mpsc::channel();
        let from_sleeper = report.clone();
        workers
            .spawn("rests", move |stopping| {
                assert!(stopping.pause(Duration::ZERO), "no stop is requested yet");
                from_sleeper.send("began").unwrap();
                while stopping.pause(Duration::from_secs(3600)) {}
                from_sleeper.send("rests").unwrap();
            })
            .unwrap();
        assert_eq!(reports.recv(), Ok("began"));
        workers
            .spawn("listens", move |stopping| {
                while receiver.recv().is_ok() {}
                assert!(stopping.is_requested());
                report.send("listens").unwrap();
            })
            .unwrap();
        workers.stop(|| drop(sender));
        let mut ended: Vec<_> = reports.try_iter().collect();
        ended.sort_unstable();
        assert_eq!(ended, ["listens", "rests"], "both have ended by now");
    }
}
