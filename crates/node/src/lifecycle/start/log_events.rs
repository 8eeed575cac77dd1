//! Handles the write-ahead log's events for the broker.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock, Weak};

use posthouse_model::ids::Lsn;
use posthouse_model::sync::Mutex;
use posthouse_storage::StorageError;
use posthouse_storage::wal::{Shortage, WalEvents};
use tracing::warn;

use crate::broker::Broker;

pub(super) struct LogEvents {
    pub(super) broker: OnceLock<Weak<Broker>>,
    on_fatal: fn(&str),
    wanted: SyncSender<()>,
    work: Mutex<Option<Receiver<()>>>,
}

impl LogEvents {
    pub(super) fn new(on_fatal: fn(&str)) -> Self {
        // One pending request is enough: a checkpoint reads the position itself.
        let (wanted, work) = sync_channel(1);
        Self { broker: OnceLock::new(), on_fatal, wanted, work: Mutex::new(Some(work)) }
    }

    pub(super) fn take_work(&self) -> Option<Receiver<()>> {
        self.work.lock().take()
    }

    fn broker(&self) -> Option<Arc<Broker>> {
        self.broker.get()?.upgrade()
    }
}

impl WalEvents for LogEvents {
    fn fatal(&self, error: &StorageError) {
        (self.on_fatal)(&error.to_string());
    }

    fn shortage(&self, of: Option<Shortage>) {
        match of {
            Some(shortage) => warn!("log writes paused: {shortage}"),
            None => warn!("log writes resumed"),
        }
        if let Some(broker) = self.broker() {
            broker.watch();
        }
    }

    fn checkpoint_wanted(&self, _up_to: Lsn) {
        // A full channel means that a request is already pending.
        let _ = self.wanted.try_send(());
    }

    fn file_filled(&self) {
        if let Some(broker) = self.broker() {
            broker.watch();
        }
    }

    fn drained(&self) {
        if let Some(broker) = self.broker() {
            broker.notify_drained();
        }
    }
}
