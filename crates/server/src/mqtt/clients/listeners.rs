//! Tracks which virtual hosts have clients with node-local queues.

use std::collections::HashMap;

use posthouse_model::name::Name;
use posthouse_model::sync::{Mutex, MutexGuard};

/// The number of such clients by virtual host.
#[derive(Debug, Default)]
pub(in crate::mqtt) struct Listeners(Mutex<HashMap<Name, usize>>);

impl Listeners {
    pub(in crate::mqtt) fn lock(&self) -> MutexGuard<'_, HashMap<Name, usize>> {
        self.0.lock()
    }
}
