//! Delayed wills, which wait until their delay ends or their client reconnects.

use std::collections::HashMap;
use std::sync::Arc;

use posthouse_auth::authorities::Identity;
use posthouse_model::sync::{Mutex, MutexGuard};
use posthouse_vhosts::limits::Share;
use tokio::sync::oneshot;

use crate::clients::ClientKey;
use crate::opening::connect_bytes::ConnectBytes;
use crate::wills::stored::StoredWill;

/// Wills that wait, by client.
#[derive(Debug, Default)]
pub(crate) struct DelayedWills(Mutex<HashMap<ClientKey, Waiting>>);

#[derive(Debug)]
struct Waiting {
    will: DelayedWill,
    _share: Option<Share>,
    _timer: oneshot::Sender<()>,
}

/// A will that is published unless its client returns in time.
#[derive(Debug)]
pub(crate) struct DelayedWill {
    pub(crate) key: ClientKey,
    /// The connection that it was sent on.
    pub(crate) connection: u64,
    pub(crate) connect: ConnectBytes,
    pub(crate) identity: Arc<Identity>,
    /// Its place on disk.
    pub(crate) stored: Option<StoredWill>,
    /// Whether it is published even if the client returns: it had no delay when the broker crashed.
    pub(crate) is_owed: bool,
    /// Whether it was adopted from a failed node. If that node returns, it handles the will itself.
    pub(crate) is_lost: bool,
}

impl DelayedWills {
    /// Adds a will, which `share` counts. The result resolves when the will is taken, so that its timer ends with it.
    pub(crate) fn add(&self, will: DelayedWill, share: Option<Share>) -> oneshot::Receiver<()> {
        let (timer, taken) = oneshot::channel();
        self.lock().insert(will.key.clone(), Waiting { will, _share: share, _timer: timer });
        taken
    }

    /// Whether a client's will waits.
    pub(crate) fn has(&self, key: &ClientKey) -> bool {
        self.lock().contains_key(key)
    }

    /// Takes the will of a client that has returned.
    pub(crate) fn take(&self, key: &ClientKey) -> Option<DelayedWill> {
        self.lock().remove(key).map(|waiting| waiting.will)
    }

    /// Takes all of them.
    pub(crate) fn take_all(&self) -> Vec<DelayedWill> {
        self.lock().drain().map(|(_, waiting)| waiting.will).collect()
    }

    /// Takes a will whose time has come, unless it was taken, or replaced by that of a later connection.
    pub(crate) fn take_due(&self, key: &ClientKey, connection: u64) -> Option<DelayedWill> {
        let mut wills = self.lock();
        let is_due = wills.get(key).is_some_and(|waiting| waiting.will.connection == connection);
        if is_due { wills.remove(key).map(|waiting| waiting.will) } else { None }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<ClientKey, Waiting>> {
        self.0.lock()
    }
}
