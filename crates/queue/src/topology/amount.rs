//! Estimates the memory of queues, exchanges and bindings, from the sizes in `docs/reference/sizing.md`.

use super::arguments::EncodedArguments;
use super::{PREDECLARED, Topology};
use crate::kept::Amount;

/// About what an idle queue takes.
pub const QUEUE_BYTES: usize = 1400;

/// About what an exchange, or a binding without its arguments, takes.
pub const ROUTE_BYTES: usize = 500;

impl Topology {
    /// Returns the queues, exchanges and bindings that were declared, and their memory.
    pub fn amount(&self) -> Amount {
        let routes = self.exchange_count().saturating_sub(PREDECLARED.len()) + self.bound.count;
        let bytes = self.queues.len() * QUEUE_BYTES + routes * ROUTE_BYTES + self.bound.bytes;
        Amount { count: self.queues.len() + routes, bytes }
    }

    pub(super) fn count_binding(&mut self, arguments: &EncodedArguments) {
        self.bound.count += 1;
        self.bound.bytes += arguments.bytes();
    }

    pub(super) fn uncount_binding(&mut self, arguments: &EncodedArguments) {
        self.bound.count -= 1;
        self.bound.bytes -= arguments.bytes();
    }
}
