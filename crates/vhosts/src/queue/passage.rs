//! The way from a queue that has moved to its successor.

use std::any::Any;
use std::sync::Arc;

use crate::queue::handle::QueueHandle;

/// Where a queue has moved.
#[derive(Clone, Debug)]
pub struct Passage {
    /// The queue in the new group.
    pub successor: Arc<QueueHandle>,
    /// The shard that serves the successor. Only `posthouse_node` knows its type.
    pub shard: Arc<dyn Any + Send + Sync>,
}
