//! Delayed wills, which wait until their delay ends or their client reconnects.

use std::collections::HashMap;
use std::sync::Arc;

use posthouse_auth::authorities::Identity;
use posthouse_model::sync::{Mutex, MutexGuard};

use crate::clients::ClientKey;
use crate::opening::connect_bytes::ConnectBytes;
use crate::wills::stored::StoredWill;

/// Wills that wait, by client.
#[derive(Debug, Default)]
pub(crate) struct DelayedWills(Mutex<HashMap<ClientKey, DelayedWill>>);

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
    /// Takes the will of a client that has returned.
    pub(crate) fn take(&self, key: &ClientKey) -> Option<DelayedWill> {
        self.lock().remove(key)
    }

    /// Takes all of them.
    pub(crate) fn take_all(&self) -> Vec<DelayedWill> {
        self.lock().drain().map(|(_, will)| will).collect()
    }

    /// Takes a will whose time has come, unless it was taken, or replaced by that of a later connection.
    pub(crate) fn take_due(&self, key: &ClientKey, connection: u64) -> Option<DelayedWill> {
        let mut wills = self.lock();
        let is_due = wills.get(key).is_some_and(|will| will.connection == connection);
        if is_due { wills.remove(key) } else { None }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, HashMap<ClientKey, DelayedWill>> {
        self.0.lock()
    }
}
