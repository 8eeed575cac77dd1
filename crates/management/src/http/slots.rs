//! Bounds the number of handlers that run at a time. Metrics and probes have slots of their own, so that slow calls
//! do not make a healthy broker look dead.

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::shared::blocking;

/// Maximum number of calls handled concurrently; further calls wait.
const CALLS_MAX: usize = 16;
/// The same for the calls of users whose permissions a server decides on, which may be slow.
const ASKING_MAX: usize = 8;
/// The same for metrics, and for health checks without a login.
const MONITORS_MAX: usize = 4;

/// The slots that a handler runs in.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Pool {
    Calls,
    /// Any call of a user of the HTTP backend.
    Asking,
    Metrics,
    /// Health checks without a login.
    Probes,
}

/// Permits for running a handler.
#[derive(Debug)]
pub(crate) struct Slots {
    calls: Arc<Semaphore>,
    asking: Arc<Semaphore>,
    metrics: Arc<Semaphore>,
    probes: Arc<Semaphore>,
}

impl Default for Slots {
    fn default() -> Self {
        let slots = |count| Arc::new(Semaphore::new(count));
        Self {
            calls: slots(CALLS_MAX),
            asking: slots(ASKING_MAX),
            metrics: slots(MONITORS_MAX),
            probes: slots(MONITORS_MAX),
        }
    }
}

impl Slots {
    /// Waits for a slot of the pool, and runs `work` in it on a blocking thread.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        pool: Pool,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let slots = match pool {
            Pool::Calls => &self.calls,
            Pool::Asking => &self.asking,
            Pool::Metrics => &self.metrics,
            Pool::Probes => &self.probes,
        };
        // The semaphores are never closed.
        let slot = slots.clone().acquire_owned().await;
        blocking(move || {
            let _slot = slot;
            work()
        })
        .await
    }

    /// Waits until no call that can change anything is running.
    pub(crate) async fn wait_until_idle(&self) {
        let _ = self.calls.acquire_many(CALLS_MAX as u32).await;
        let _ = self.asking.acquire_many(ASKING_MAX as u32).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::PATIENCE;

    #[tokio::test]
    async fn metrics_and_probes_run_while_calls_hold_all_slots() {
        let slots = Slots::default();
        let _all = slots.calls.acquire_many(CALLS_MAX as u32).await.unwrap();
        for pool in [Pool::Asking, Pool::Metrics, Pool::Probes] {
            tokio::time::timeout(PATIENCE, slots.run(pool, || ())).await.unwrap();
        }
    }
}
