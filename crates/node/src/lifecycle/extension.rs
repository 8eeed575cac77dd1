//! The points at which a starting broker calls the crates above it. `posthouse_runtime` connects the features there.

use std::sync::Arc;

use posthouse_vhosts::queue::tier::store::ObjectStore;

use super::start::StartError;
use crate::broker::Broker;

/// What features add to the start of a broker. `()` adds nothing.
pub trait Extension: Send + Sync {
    /// The store of tiered streams, if the node has one.
    fn object_store(&self) -> Option<Arc<dyn ObjectStore>> {
        None
    }

    /// Called when the queues are restored, before the first definitions are made and the broker's threads start.
    ///
    /// # Errors
    /// The broker must not start.
    fn queues_restored(&self, _broker: &Arc<Broker>, _is_standalone: bool) -> Result<(), StartError> {
        Ok(())
    }

    /// Registers commands between nodes. It is called when the broker joins its cluster or opens its first database: a
    /// standalone broker then sends commands to itself.
    fn serve_commands(&self, _broker: &Arc<Broker>) {}
}

impl Extension for () {}
