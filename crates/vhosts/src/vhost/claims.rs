//! What routing needs from a cluster for exchanges that compare or record messages. `cluster/exchanges` provides it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

use posthouse_model::exchange::arguments::WindowLimits;
use posthouse_model::name::Name;
use posthouse_queue::topology::duplicate_marks::{DuplicateMark, Duplicates};
use tokio::runtime::Handle;

use crate::connection::positions::Positions;
use crate::connection::reply::Reply;
use crate::vhost::deduplication::AcceptedEntry;

/// A claim that is older holds up nobody: its message may never be decided, or its release was lost.
pub const CLAIM_TIME: Duration = Duration::from_secs(10);

/// The state of exchanges that some messages, or a binding, are about to use.
#[derive(Debug, Default)]
pub struct Uses {
    /// The values to be compared, by exchange. One claim at a time has a value.
    pub values: BTreeMap<Name, Vec<u128>>,
    /// The exchanges that record the messages. Any number of claims may add to a history.
    pub histories: BTreeSet<Name>,
    /// The exchange whose history a new binding gets. Nobody adds to it meanwhile.
    pub replayed: Option<Name>,
}

impl Uses {
    /// Whether no claim is needed.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty() && self.histories.is_empty() && self.replayed.is_none()
    }

    /// Adds those of another message.
    pub fn add(&mut self, other: Self) {
        for (exchange, values) in other.values {
            self.values.entry(exchange).or_default().extend(values);
        }
        self.histories.extend(other.histories);
    }
}

/// Collects the values of a message, and never drops it.
impl Duplicates for Uses {
    fn is_duplicate(&mut self, exchange: &Name, _: WindowLimits, message: DuplicateMark) -> bool {
        self.values.entry(exchange.clone()).or_default().push(message.value);
        false
    }
}

/// Grants claims for the whole cluster.
pub trait Claims: Send + Sync {
    /// Waits until earlier claims that conflict have ended. This node then knows what their holders have added.
    fn claim(&self, vhost: &Name, uses: Uses) -> Reply<Box<dyn Claim>>;

    /// A runtime for tasks of callers that have none.
    fn runtime(&self) -> &Handle;
}

/// The right to use some state of exchanges. Dropping it releases it.
pub trait Claim: Send + Debug {
    /// Once this node has passed `needs`: remembers the values, sends what is new to the other nodes, and releases the
    /// claim. That goes on if the reply is dropped.
    fn finish(self: Box<Self>, accepted: Vec<AcceptedEntry>, needs: Positions) -> Reply<()>;
}
