//! Keeps a pruning from deleting objects that a backup is about to name.
//!
//! Each writes a lock of its own and then looks for those of the other kind, so at least one of them sees the other. A
//! lock is written again while it is held, and counts for a minute by the clock of the store, so a kill blocks nothing
//! for long.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use posthouse_model::lasting;
use posthouse_model::sync::Mutex;

use crate::store::Store;
use crate::{Error, Result};

const FOLDER: &str = "locks";

pub(crate) const LIFETIME: Duration = Duration::from_secs(60);
const RENEWAL: Duration = Duration::from_secs(10);

/// What the name of a lock begins with.
pub(crate) const BACKUP: &str = "backup-";
pub(crate) const PRUNING: &str = "pruning-";

/// A lock that is held. Dropping it deletes it.
pub(crate) struct Lock {
    store: Arc<Store>,
    name: String,
    /// When the last write began; none if the lock has been out of date since it was taken.
    renewed: Arc<Mutex<Option<Instant>>>,
    renewing: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Lock {
    /// Writes a lock. It replaces one of the same name, which a killed process has left.
    pub(crate) fn take(store: &Arc<Store>, name: String) -> Result<Self> {
        let (path, renewed) = (format!("{FOLDER}/{name}"), Arc::new(Mutex::new(Some(Instant::now()))));
        store.put(&path, Vec::new())?;
        let mut lock = Self { store: store.clone(), name, renewed: renewed.clone(), renewing: None };
        let (store, (stop, stopped)) = (store.clone(), mpsc::channel());
        let renew = move || {
            while stopped.recv_timeout(RENEWAL) == Err(RecvTimeoutError::Timeout) {
                let began = Instant::now();
                if store.put(&path, Vec::new()).is_ok() {
                    let mut renewed = renewed.lock();
                    *renewed = renewed.filter(|before| before.elapsed() < LIFETIME).map(|_| began);
                }
            }
        };
        let thread =
            std::thread::Builder::new().name("backup".to_owned()).spawn(lasting::work("backup-lock", renew));
        lock.renewing =
            Some((stop, thread.map_err(|error| Error(format!("cannot start a thread: {error}")))?));
        Ok(lock)
    }

    /// Whether it has counted without a break, and will for a while.
    pub(crate) fn is_held(&self) -> bool {
        self.renewed.lock().is_some_and(|renewed| renewed.elapsed() < LIFETIME / 2)
    }

    /// Whether another lock of this kind counts. Deletes those that do not.
    pub(crate) fn sees(&self, kind: &str) -> Result<bool> {
        let mut locks = self.store.list(FOLDER)?;
        let now_ms = locks.iter().find(|lock| lock.name == self.name).map_or(0, |own| own.modified_ms);
        locks.retain(|lock| lock.name != self.name && lock.name.starts_with(kind));
        for outdated in locks.extract_if(.., |lock| now_ms - lock.modified_ms > LIFETIME.as_millis() as i64) {
            self.store.delete(&format!("{FOLDER}/{}", outdated.name))?;
        }
        Ok(!locks.is_empty())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.renewing.take() {
            drop(stop);
            // The panic hook has reported a panic.
            let _ = thread.join();
        }
        // Otherwise it ends by itself.
        let _ = self.store.delete(&format!("{FOLDER}/{}", self.name));
    }
}
