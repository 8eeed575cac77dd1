//! Delayed wills, which wait until their delay ends or their client reconnects.

use std::collections::HashMap;
use std::sync::Arc;

use posthouse_auth::authorities::Identity;
use posthouse_model::sync::{Mutex, MutexGuard};

use crate::mqtt::clients::ClientKey;
use crate::mqtt::opening::connect_bytes::ConnectBytes;
use crate::mqtt::wills::stored::StoredWill;

/// Wills that wait, by client.
#[derive(Debug, Default)]
pub(in crate::mqtt) struct DelayedWills(Mutex<HashMap<ClientKey, DelayedWill>>);

/// A will that is published unless its client returns in time.
#[derive(Debug)]
pub(in crate::mqtt) struct DelayedWill {
    pub(in crate::mqtt) key: ClientKey,
    /// The connection that it was sent on.
    pub(in crate::mqtt) connection: u64,
    pub(in crate::mqtt) connect: ConnectBytes,
    pub(in crate::mqtt) identity: Arc<Identity>,
    /// Its place on disk.
    pub(in crate::mqtt) stored: Option<StoredWill>,
    /// Whether it is published even if the client returns: it had no delay when the broker crashed.
    pub(in crate::mqtt) is_owed: bool,
    /// Whether it was adopted from a failed node. If that node returns, it handles the will itself.
    pub(in crate::mqtt) is_lost: bool,
}

impl DelayedWills {
    /// Takes the will of a client that has returned.
    pub(in crate::mqtt) fn take(&self, key: &ClientKey) -> Option<DelayedWill> {
        self.lock().remove(key)
    }

    /// Takes all of them.
    pub(in crate::mqtt) fn take_all(&self) -> Vec<DelayedWill> {
        self.lock().drain().map(|(_, will)| will).collect()
    }

    /// Takes a will whose time has come, unless it was taken, or replaced by that of a later connection.
    pub(in crate::mqtt) fn take_due(&self, key: &ClientKey, connection: u64) -> Option<DelayedWill> {
        let mut wills = self.lock();
        let is_due = wills.get(key).is_some_and(|will| will.connection == connection);
        if is_due { wills.remove(key) } else { None }
    }

    pub(in crate::mqtt) fn lock(&self) -> MutexGuard<'_, HashMap<ClientKey, DelayedWill>> {
        self.0.lock()
    }
}
